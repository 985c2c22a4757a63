package pause

import (
	"context"
	"sync/atomic"
	"time"
)

// maxLimit is longer than the time after which etcd itself gives up on a request.
const maxLimit = 20 * time.Second

// A Limit bounds the attempts of a call that is repeated. A server that has been prompt has probably lost
// a late request. A slow one only has it in its queue, and a repetition would add to that queue. So an
// attempt gets eight times as long as the one before has taken. The zero value is ready for
// concurrent use.
type Limit struct{ took atomic.Int64 }

// Attempt returns the context of one attempt, which lasts for least or longer. Call done as soon as
// the attempt has ended.
func (l *Limit) Attempt(ctx context.Context, least time.Duration) (_ context.Context, done func()) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, max(least, min(8*time.Duration(l.took.Load()), maxLimit)))
	return ctx, func() {
		l.took.Store(int64(time.Since(began)))
		cancel()
	}
}
