package process

import (
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestSignalsWithinHalfASecondAreOneRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signals, began := make(chan os.Signal, 2), time.Now()
		for _, ms := range []time.Duration{0, 1, 499, 501} {
			time.AfterFunc(ms*time.Millisecond, func() { signals <- os.Interrupt })
		}
		<-signals
		SkipRepeats(signals)
		<-signals
		if got := time.Since(began); got != 501*time.Millisecond {
			t.Errorf("the second request came after %s", got)
		}
	})
}
