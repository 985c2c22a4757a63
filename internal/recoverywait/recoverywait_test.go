package recoverywait

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestLastCheckBeginsAfterTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, last := time.Now(), time.Time{}
		err := Await(With(t.Context(), Wait{For: time.Minute}), func(context.Context) error {
			last = time.Now()
			time.Sleep(7 * time.Second) // a peer is slow to answer
			return nil
		})
		if waited := last.Sub(began); err != nil || waited < time.Minute {
			t.Errorf("the last check began after %s; error %v", waited, err)
		}
	})
}

func TestWaitEndsWithItsCheckOrItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, runs := With(t.Context(), Wait{For: time.Minute}), errors.New("a member runs")
		began := time.Now()
		if err := Await(ctx, func(context.Context) error { return runs }); err != runs || time.Since(began) > checkPause {
			t.Errorf("after %s: %v", time.Since(began), err)
		}
		ctx, cancel := context.WithTimeout(ctx, 59*time.Second)
		defer cancel()
		if err := Await(ctx, func(context.Context) error { return nil }); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("an interrupted wait returns %v", err)
		}
	})
}
