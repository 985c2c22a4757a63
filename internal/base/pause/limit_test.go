package pause

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLimitFollowsTheServersPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Limit
		for i, c := range []struct{ answer, ends time.Duration }{
			{3 * time.Second, time.Second}, // nothing has shown yet that the server is slow
			{3 * time.Second, 3 * time.Second},
			{9 * time.Second, 9 * time.Second},
			{time.Hour, maxLimit},
			{time.Millisecond, time.Millisecond},
			{time.Hour, time.Second},
		} {
			began := time.Now()
			ctx, done := l.Attempt(t.Context(), time.Second)
			Sleep(ctx, c.answer)
			done()
			if took := time.Since(began); took != c.ends {
				t.Errorf("attempt %d ended after %s, want %s", i, took, c.ends)
			}
		}
	})
}
