package client

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

func TestRetryWaitsLongerForACoordinatorThatAnswers(t *testing.T) {
	for _, c := range []struct {
		err           error
		timeout, want time.Duration
	}{
		{kerr.CoordinatorLoadInProgress, time.Hour, time.Minute},
		{kerr.CoordinatorNotAvailable, time.Hour, time.Minute},
		{kerr.NotCoordinator, time.Minute, 30 * time.Second},
		{kerr.LeaderNotAvailable, 10 * time.Second, 5 * time.Second},
		{kerr.UnknownTopicOrPartition, time.Hour, RetryLimit},
		{ErrUnreachable, time.Hour, RetryLimit},
		{kerr.NonEmptyGroup, time.Hour, 0},
	} {
		bubble.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
			defer cancel()
			began := time.Now()
			err := Retry(ctx, Transient, func() error { return c.err })
			if took := time.Since(began); !errors.Is(err, c.err) || took != c.want {
				t.Errorf("%v with a timeout of %v: %v after %v, want %v", c.err, c.timeout, err, took, c.want)
			}
		})
	}
}
