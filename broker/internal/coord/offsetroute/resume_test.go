package offsetroute

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const topicRecord = `{"version":1,"partitions":{"0":[9],"1":[9]}}`

// observerFetches are the ways in which a Kafka client asks for partition 0.
func observerFetches() map[string]*api.OffsetFetchRequest {
	list := make([]api.OffsetFetch, registry.MaxNested)
	for i := range list {
		list[i] = api.OffsetFetch{Topic: "t", Home: 9, Partition: int32(i), Offset: none}
	}
	return map[string]*api.OffsetFetchRequest{
		"one partition":   {Group: "g", Fallback: true, List: []api.OffsetFetch{list[0]}},
		"many partitions": {Group: "g", Fallback: true, List: list},
		"all":             {Group: "g", Fallback: true, All: true},
		"all, version 2":  {Group: "g", Fallback: true, All: true, OldConsumer: true},
	}
}

// answer returns the offset of the first partition of a fetch.
func (r *routed) answer(req *api.OffsetFetchRequest) (int64, error) {
	if err := r.Fetch(req)(r.Context()); err != nil || len(req.List) == 0 {
		return none, err
	}
	return req.List[0].Offset, req.List[0].Err
}

func (r *routed) supersede(inTopic int64) {
	op := paths.Supersede(first, inTopic, nil)
	r.put(op.Key, string(op.Value))
}

// Each case ends with a first join, which must put the same offset into the topic.
func TestObserverReadsWhereTheGroupResumes(t *testing.T) {
	key := func(r *routed, offset int64) { r.put(paths.Offset(first), fmt.Sprint(offset)) }
	reset := func(r *routed) { r.put(paths.Reset(first), `{"version":1,"offset":"3"}`) }
	recreateTopic := func(r *routed) {
		if _, err := r.st.Txn(r.Context(), registry.Txn{Then: []registry.Op{registry.Delete(registry.Root("").Topic("t"))}}); err != nil {
			r.Fatal(err)
		}
		r.put(registry.Root("").Topic("t"), topicRecord)
	}
	for name, c := range map[string]struct {
		inTopic int64
		prepare func(*routed)
		want    int64
	}{
		"no key":                      {20, func(*routed) {}, 20},
		"a larger key":                {20, func(r *routed) { key(r, 100) }, 100},
		"a smaller key":               {20, func(r *routed) { key(r, 10) }, 20},
		"a smaller key that is newer": {20, func(r *routed) { r.supersede(20); key(r, 10) }, 10},
		"a key that is a copy":        {20, func(r *routed) { key(r, 100); r.supersede(100) }, 20},
		"a key of a deleted topic":    {20, func(r *routed) { key(r, 100); recreateTopic(r) }, 20},
		"a larger key in phase dual":  {20, func(r *routed) { r.put(paths.Migration(), phaseDual); key(r, 100) }, 100},
		"a key in phase topic":        {20, func(r *routed) { r.put(paths.Migration(), phaseTopic); key(r, 100) }, 20},
		"a smaller key after a rollback": {20, func(r *routed) {
			r.put(paths.Migration(), `{"version":1,"phase":"registry","timestamp":"5"}`)
			key(r, 10)
		}, 10},
		"a key beside Kafka members":     {20, func(r *routed) { r.put(paths.Protocol(), "{}"); key(r, 100) }, 20},
		"a key before Kafka members":     {20, func(r *routed) { key(r, 100); r.put(paths.Protocol(), "{}") }, 100},
		"a pending reset":                {20, func(r *routed) { key(r, 100); reset(r) }, 3},
		"only a pending reset":           {none, reset, 3},
		"a reset of a deleted topic":     {20, func(r *routed) { reset(r); recreateTopic(r) }, 20},
		"an unreadable key of no weight": {20, func(r *routed) { r.put(paths.Offset(first), "x"); recreateTopic(r) }, 20},
	} {
		r := routeWith(t, "", stores{none, c.inTopic})
		r.put(registry.Root("").Topic("t"), topicRecord)
		c.prepare(r)
		for way, req := range observerFetches() {
			if got, err := r.answer(req); got != c.want || err != nil {
				t.Errorf("%s, %s: got %d, want %d; error %v", name, way, got, c.want, err)
			}
		}
		r.put(paths.Protocol(), "{}")
		if err := r.Settle(t.Context(), "g", false); err != nil || r.stores().topic != c.want {
			t.Errorf("%s: the first join leaves %v, want %d; error %v", name, r.stores(), c.want, err)
		}
	}
}

func TestOthersThanObserversReadTheTopic(t *testing.T) {
	r := routeWith(t, "", stores{100, 20})
	named := func() []api.OffsetFetch { return []api.OffsetFetch{{Topic: "t", Home: 9, Offset: none}} }
	for who, req := range map[string]*api.OffsetFetchRequest{
		"an old consumer":        {Group: "g", Fallback: true, OldConsumer: true, List: named()},
		"Muster's own":           {Group: "g", List: named()},
		"Muster's own, with all": {Group: "g", All: true},
	} {
		if got, err := r.answer(req); got != 20 || err != nil {
			t.Errorf("%s gets %d; error %v", who, got, err)
		}
	}
	r.topic.members.Active = true
	for way, req := range observerFetches() {
		if got, err := r.answer(req); got != 20 || err != nil {
			t.Errorf("%s, beside Kafka members: got %d; error %v", way, got, err)
		}
	}
}

// The topic's offset may be old, so it is no answer while the key is unknown.
func TestObserverAsksAgainWhileTheKeyIsUnknown(t *testing.T) {
	for name, damage := range map[string]func(*routed){
		"an unreadable key": func(r *routed) { r.put(paths.Offset(first), "x") },
		"no registry": func(r *routed) {
			r.st.SetHooks(memory.Hooks{Before: func(context.Context, string) error { return errors.New("etcd is down") }})
		},
	} {
		r := routeWith(t, "", stores{100, 20})
		damage(r)
		for way, req := range observerFetches() {
			if got, err := r.answer(req); !errors.Is(err, kerr.CoordinatorLoadInProgress) {
				t.Errorf("%s, %s: got %d; error %v", name, way, got, err)
			}
		}
	}
}

func TestObserverNeedsNoRegistryIfNoKeyCounts(t *testing.T) {
	for name, r := range map[string]*routed{"no keys": routeWith(t, "", stores{none, 20}), "phase topic": routeWith(t, phaseTopic, stores{100, 20})} {
		for range 2 {
			if got, err := r.answer(observerFetches()["one partition"]); got != 20 || err != nil {
				t.Errorf("%s: got %d; error %v", name, got, err)
			}
			r.st.SetHooks(memory.Hooks{Before: func(context.Context, string) error { return errors.New("etcd is down") }})
		}
	}
}

// The topic changes after a fetch has read it, and before the fetch looks at the group.
func TestObserverIsOvertaken(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*routed) error
		want   int64
	}{
		"by a commit": {func(r *routed) error { return r.commits("", 50, offsets.Fence{}) }, 50},
		"by a first join": {func(r *routed) error {
			r.put(paths.Protocol(), "{}")
			err := r.Settle(r.Context(), "g", false)
			r.topic.members.Active = true
			return err
		}, 100},
	} {
		r := routeWith(t, "", stores{none, 20})
		r.put(registry.Root("").Topic("t"), topicRecord)
		r.put(paths.Offset(first), "100")
		req := observerFetches()["one partition"]
		wait := r.Fetch(req)
		if err := errors.Join(c.change(r), wait(t.Context())); err != nil || req.List[0].Offset != c.want {
			t.Errorf("%s: got %d, want %d; error %v", name, req.List[0].Offset, c.want, err)
		}
	}
}
