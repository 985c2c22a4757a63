package consumer

import (
	"testing"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
)

func TestWhereACommittedOffsetStarts(t *testing.T) {
	const first, last, leader = 40, 100, 5
	// ends is the answer for an offset that was committed in an epoch.
	ends := func(offset int64, epoch int32, end int64) *epochCheck {
		return &epochCheck{offset: offset, asked: offsets.EpochOf(epoch), end: end, epoch: offsets.EpochOf(epoch)}
	}
	for what, c := range map[string]struct {
		committed int64
		smaller   *int64
		check     *epochCheck
		mark      *keys.LostLog
		want      int64
		why       startCause // Largest starts at the end if it is byReset, and otherwise at want too
	}{
		"far below the log":  {committed: 0, want: first, why: byReset},
		"just below the log": {committed: 39, want: first, why: byReset},
		"at its start":       {committed: 40, want: 40},
		"inside it":          {committed: 70, want: 70},
		"at its end":         {committed: 100, want: 100},
		"beyond it":          {committed: 101, want: first, why: byReset},

		"an epoch that has the offset":                {committed: 70, check: ends(70, 3, 70), want: 70},
		"a high watermark that lags":                  {committed: 105, check: ends(105, 3, 110), want: 105},
		"a lost end":                                  {committed: 70, check: ends(70, 3, 50), want: 50, why: atLoss},
		"a lost end, and a shorter log":               {committed: 170, check: ends(170, 3, 50), want: 50, why: atLoss},
		"a lost end that retention deleted":           {committed: 70, check: ends(70, 3, 20), want: first, why: atLoss},
		"an epoch that has the offset, below the log": {committed: 30, check: ends(30, 3, 50), want: first, why: byReset},

		"an older copy without a mark":        {committed: 170, check: ends(170, leader, last), want: first, why: byReset},
		"an older copy that has grown":        {committed: 170, check: ends(170, leader, last), mark: &keys.LostLog{End: 50}, want: 50, why: atLoss},
		"an older copy beyond the offset":     {committed: 70, check: ends(70, leader, last), mark: &keys.LostLog{End: 50}, want: 50, why: atLoss},
		"a mark before the end of the epoch":  {committed: 70, check: ends(70, 3, 60), mark: &keys.LostLog{End: 50}, want: 50, why: atLoss},
		"a mark behind the end of the epoch":  {committed: 70, check: ends(70, 3, 45), mark: &keys.LostLog{End: 50}, want: 45, why: atLoss},
		"a mark below the log":                {committed: 70, mark: &keys.LostLog{}, want: first, why: atLoss},
		"a mark that the offset has followed": {committed: 50, mark: &keys.LostLog{End: 50}, want: 50},
		"a mark beyond the log":               {committed: 170, mark: &keys.LostLog{End: 150}, want: first, why: byReset},

		"a half commit":                         {committed: 70, smaller: new(int64(60)), check: ends(60, leader, last), want: 70},
		"a half commit beyond the log":          {committed: 170, smaller: new(int64(60)), want: 60, why: atOtherStore},
		"a half commit, both offsets lost":      {committed: 70, smaller: new(int64(60)), check: ends(60, 3, 50), want: 50, why: atLoss},
		"a half commit, the larger offset lost": {committed: 70, smaller: new(int64(60)), check: ends(60, 3, 65), want: 60, why: atLoss},
		"a half commit to an older copy":        {committed: 170, smaller: new(int64(60)), check: ends(170, leader, last), want: first, why: byReset},
	} {
		for _, reset := range []Reset{"", Smallest, Largest} {
			f := startFacts{first: logOffset{offset: first}, last: logOffset{offset: last, epoch: leader}, stable: last, mark: c.mark, reset: reset,
				committed: offsets.Fetched{Position: offsets.Position{Offset: c.committed}, Smaller: c.smaller}, check: epochCheck{offset: c.committed, end: -1}}
			if c.check != nil {
				f.check = *c.check
			}
			want := c.want
			if reset == Largest && c.why == byReset {
				want = last
			}
			if at, why := f.choose(); at.from != want || why != c.why || at.outside != (why != atCommit) {
				t.Errorf("%s, Reset %q: got %+v for cause %d, want offset %d for cause %d", what, reset, at, why, want, c.why)
			}
		}
	}
}
