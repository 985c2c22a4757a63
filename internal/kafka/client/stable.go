package client

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ErrPending is UNSTABLE_OFFSET_COMMIT in plain words.
var ErrPending error = pendingError{}

type pendingError struct{}

func (pendingError) Error() string { return "an open transaction has yet to commit or abort it" }
func (pendingError) Unwrap() error { return kerr.UnstableOffsetCommit }

// Stable makes the OffsetFetch requests of r require stable offsets. A partition with a pending
// offset then has UNSTABLE_OFFSET_COMMIT. Kafka before 2.5 ignores it.
func Stable(r kmsg.Requestor) kmsg.Requestor { return stableRequestor{r} }

type stableRequestor struct{ kmsg.Requestor }

func (s stableRequestor) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	if fetch, ok := req.(*kmsg.OffsetFetchRequest); ok {
		fetch.RequireStable = true
	}
	return s.Requestor.Request(ctx, req)
}
