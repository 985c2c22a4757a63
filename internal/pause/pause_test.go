package pause

import (
	"context"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/bubble"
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
