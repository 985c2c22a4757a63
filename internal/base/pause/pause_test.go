package pause

import (
	"context"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

func TestSleep(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if ok := Sleep(ctx, time.Second); !ok || time.Since(start) != time.Second {
			t.Errorf("Sleep = %v after %v, want true after 1s", ok, time.Since(start))
		}
		if ok := Sleep(ctx, time.Hour); ok || time.Since(start) != time.Minute {
			t.Errorf("Sleep = %v after %v, want false after 1m", ok, time.Since(start))
		}
	})
}

func TestWhileHeld(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct{ held, timeout, want time.Duration }{
		"free":     {0, time.Hour, 0},
		"released": {25 * ms, time.Hour, 30 * ms},
		"kept":     {time.Minute, time.Hour, time.Second},
		"canceled": {time.Minute, 15 * ms, 15 * ms},
	} {
		bubble.Test(t, func(t *testing.T) {
			start := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
			defer cancel()
			WhileHeld(ctx, func() bool { return time.Since(start) < c.held })
			if got := time.Since(start); got != c.want {
				t.Errorf("%s: returned after %v, want %v", name, got, c.want)
			}
		})
	}
}
