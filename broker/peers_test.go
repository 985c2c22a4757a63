package broker

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/locked"
)

func TestWaitForPeersHasALimit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var log locked.Buffer
		extended := 0
		d := newDaemon(configWith(func(c *Config) {
			c.Logger = slog.New(slog.NewTextHandler(&log, nil))
			c.Waiting = func(error) { extended++ }
		}))
		defer d.cancel()
		never, began := func() []string { return []string{"b"} }, time.Now()
		if err := d.awaitPeers(t.Context(), never); err != nil || time.Since(began) != time.Minute {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
		if extended < 2 || !log.HasLine("WARN", "do not reach this one", "members=b") {
			t.Errorf("the supervisor was told %d times, and the log has:\n%s", extended, &log)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := d.awaitPeers(ctx, never); err != nil {
			t.Errorf("the caller's deadline fails a daemon that serves: %v", err)
		}
		ctx, cancel = context.WithCancel(t.Context())
		cancel()
		if err := d.awaitPeers(ctx, never); !errors.Is(err, context.Canceled) {
			t.Errorf("a stop during the wait: %v", err)
		}
	})
}
