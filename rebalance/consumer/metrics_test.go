package consumer

import "testing"

func TestLagOmitsTheGapOfAReplacedLog(t *testing.T) {
	var o delivery
	o.next.Store(100)
	o.logEnd.Store(2_000_000_050)
	if lag, known := o.lag(); known {
		t.Errorf("a fetch alone gives the lag %d", lag)
	}
	for gapEnd, want := range map[int64]int64{2_000_000_000: 50, 0: 1_999_999_950} {
		o.listed.Store(&logOffset{offset: 2_000_000_040, gapEnd: gapEnd})
		if lag, known := o.lag(); !known || lag != want {
			t.Errorf("with a gap up to %d, the lag is %d, and known is %t", gapEnd, lag, known)
		}
	}
}
