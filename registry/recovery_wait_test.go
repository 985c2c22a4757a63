package registry

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestLastCheckBeginsAfterARecoveryWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, last := time.Now(), time.Time{}
		err := RecoveryWait{For: time.Minute}.Await(t.Context(), func(context.Context) error {
			last = time.Now()
			time.Sleep(7 * time.Second) // a peer is slow to answer
			return nil
		})
		if waited := last.Sub(began); err != nil || waited < time.Minute {
			t.Errorf("the last check began after %s; error %v", waited, err)
		}
	})
}

func TestRecoveryWaitEndsWithItsCheckOrItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, runs := RecoveryWait{For: time.Minute}, errors.New("a member runs")
		began := time.Now()
		if err := w.Await(t.Context(), func(context.Context) error { return runs }); err != runs || time.Since(began) > recoveryCheckPause {
			t.Errorf("after %s: %v", time.Since(began), err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 59*time.Second)
		defer cancel()
		if err := w.Await(ctx, func(context.Context) error { return nil }); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("an interrupted wait returns %v", err)
		}
	})
}
