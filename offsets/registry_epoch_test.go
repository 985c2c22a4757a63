package offsets_test

import (
	"testing"

	"github.com/google/uuid"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

var ordersID = uuid.MustParse("6f1c0a52-8f0e-4d0b-9a53-3f5d1c7e2b44")

func TestEpochCountsWithItsOffsetAndTopic(t *testing.T) {
	p := partition(0)
	for name, c := range map[string]struct {
		then []registry.Op
		want int32
	}{
		"as committed":         {want: 3},
		"the offset repeated":  {[]registry.Op{registry.Put(group.Offset(p), []byte("70"), 0)}, 3},
		"another offset":       {[]registry.Op{registry.Put(group.Offset(p), []byte("71"), 0)}, -1},
		"no offset":            {[]registry.Op{registry.Delete(group.Offset(p))}, -1},
		"another topic":        {[]registry.Op{group.SetEpoch(p, 70, 3, uuid.Max)}, -1},
		"an unreadable key":    {[]registry.Op{registry.Put(group.Epoch(p), []byte("70 -3"), 0)}, -1},
		"a later format's key": {[]registry.Op{registry.Put(group.Epoch(p), []byte("70 4 "+ordersID.String()+" more"), 0)}, 4},
	} {
		st := memory.New()
		o := offsets.NewRegistry(st, group)
		commitOne(t, o, offsets.Commit{Partition: p, Offset: 70, Token: own(t, st, 0), Epoch: offsets.EpochOf(3), TopicID: ordersID})
		for _, op := range c.then {
			write(t, st, op)
		}
		got, err := o.Fetch(t.Context(), []offsets.Claim{{Partition: p, TopicID: ordersID}})
		if err != nil || got[0].Err != nil || got[0].Epoch.Number() != c.want {
			t.Errorf("%s: got %+v, %v; want the epoch %d", name, got, err, c.want)
		}
	}
}

func TestCommitWithoutAnEpochDropsTheStoredOne(t *testing.T) {
	st, p := memory.New(), partition(0)
	o := offsets.NewRegistry(st, group)
	commitOne(t, o, offsets.Commit{Partition: p, Offset: 70, Epoch: offsets.EpochOf(3), TopicID: ordersID})
	commitOne(t, o, offsets.Commit{Partition: p, Offset: 70, TopicID: ordersID})
	if kv, _, err := registry.GetKey(t.Context(), st, group.Epoch(p)); kv != nil || err != nil {
		t.Errorf("the epoch's key is %v, %v", kv, err)
	}
}

func TestLargerKeepsEachEpochWithItsOffset(t *testing.T) {
	at := func(offset int64, epoch int32) offsets.Fetched {
		return offsets.Fetched{Position: offsets.Position{Offset: offset}, Epoch: offsets.EpochOf(epoch)}
	}
	for _, c := range []struct {
		inRegistry, inTopic offsets.Fetched
		want, wantSmaller   int32
	}{
		{at(5, 2), at(4, 1), 2, 1},
		{at(4, 1), at(5, 2), 2, 1},
		{at(5, 1), at(5, 2), 1, -1},
		{at(5, 2), at(5, 1), 1, -1},
		{at(5, 2), at(5, -1), 2, -1},
		{at(5, -1), at(5, 2), 2, -1},
	} {
		if f := offsets.Larger(c.inRegistry, c.inTopic); f.Epoch.Number() != c.want || f.SmallerEpoch.Number() != c.wantSmaller {
			t.Errorf("%+v: got %+v", c, f)
		}
	}
}
