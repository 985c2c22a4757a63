package offsets_test

import (
	"testing"

	"github.com/muster-io/muster/offsets"
)

func TestEpochZeroIsAnEpoch(t *testing.T) {
	if none, first := (offsets.Commit{}).Epoch, offsets.EpochOf(0); none.Number() != -1 || first.Number() != 0 || offsets.EpochOf(-1) != none {
		t.Errorf("a plain commit has the epoch %d, and the first epoch is %d", none.Number(), first.Number())
	}
}

func TestEpochStaysWithTheTopicsOffset(t *testing.T) {
	inTopic := offsets.Fetched{Position: offsets.Position{Offset: 5}, Epoch: offsets.EpochOf(0)}
	for inRegistry, want := range map[int64][2]int32{offsets.None: {0, -1}, 4: {0, -1}, 5: {0, -1}, 6: {-1, 0}} {
		f := offsets.Larger(offsets.Fetched{Position: offsets.Position{Offset: inRegistry}}, inTopic)
		if got := [2]int32{f.Epoch.Number(), f.SmallerEpoch.Number()}; got != want {
			t.Errorf("with %d in the registry, the larger and the smaller offset have the epochs %d, want %d", inRegistry, got, want)
		}
	}
}
