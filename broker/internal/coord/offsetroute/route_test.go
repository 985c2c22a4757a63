package offsetroute

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

var (
	paths = registry.Root("").Group("g")
	first = registry.Partition{Topic: "t", Home: 9}
)

// The migration records of the tests. A group without one has the phase "".
const (
	phaseDual      = `{"version":1,"phase":"dual"}`
	phaseTopic     = `{"version":1,"phase":"topic"}`
	phaseAutomatic = `{"version":1,"phase":"topic","automatic":true}`
)

// stores are the offsets of partition 0 in the registry and in the topic.
type stores struct{ registry, topic int64 }

const none = offsets.None

// routeWith returns a running Router whose group has the given offsets, and then the given phase.
func routeWith(t *testing.T, phase string, s stores) *routed {
	r := route(t)
	if s.registry != none {
		r.put(paths.Offset(first), fmt.Sprint(s.registry))
	}
	if s.topic != none {
		r.topic.offsets[registry.TopicPartition{Topic: "t"}] = s.topic
	}
	if phase != "" {
		r.put(paths.Migration(), phase)
	}
	r.run()
	return r
}

func (r *routed) stores() stores {
	s := stores{none, none}
	if offset, err := strconv.ParseInt(r.inRegistry(0), 10, 64); err == nil {
		s.registry = offset
	}
	if offset, ok := r.topic.offsets[registry.TopicPartition{Topic: "t"}]; ok {
		s.topic = offset
	}
	return s
}

func TestWhichStoresACommitGoesTo(t *testing.T) {
	type request = api.OffsetCommitRequest
	type committer = offsetstore.Committer
	for name, c := range map[string]struct {
		phase string
		req   request
		by    committer
		want  stores
	}{
		"version 0":                         {"", request{}, committer{}, stores{5, 20}},
		"version 0 in phase dual":           {phaseDual, request{}, committer{}, stores{5, 5}},
		"version 0 in phase topic":          {phaseTopic, request{}, committer{}, stores{10, 5}},
		"version 1":                         {"", request{Version: 1}, committer{}, stores{5, 5}},
		"version 0 after an automatic move": {phaseAutomatic, request{}, committer{}, stores{5, 5}},
		"a registered member":               {"", request{Version: 1, Member: "c"}, committer{Registered: true}, stores{10, 5}},
		"version 1 in phase dual":           {phaseDual, request{Version: 1}, committer{}, stores{5, 5}},
		"a registered member in dual":       {phaseDual, request{Version: 1, Member: "c"}, committer{Registered: true}, stores{5, 5}},
		"fences in phase dual":              {phaseDual, request{Version: 8, Fenced: true}, committer{}, stores{10, 5}},
		"a daemon's echo in phase dual":     {phaseDual, request{Version: 8, Echo: true, Caller: api.CallerDaemon}, committer{}, stores{10, 5}},
		"a tool's echo in phase dual":       {phaseDual, request{Version: 8, Echo: true, Caller: api.CallerTool}, committer{}, stores{10, 5}},
		"an outsider":                       {"", request{Version: 8}, committer{}, stores{5, 5}},
		"an outsider in phase topic":        {phaseTopic, request{Version: 8}, committer{}, stores{10, 5}},
		"Muster's consumer":                 {"", request{Version: 8, Caller: api.CallerConsumer}, committer{}, stores{10, 5}},
		"Muster's tool":                     {"", request{Version: 8, Caller: api.CallerTool}, committer{}, stores{10, 5}},
		"a reset after an automatic move":   {phaseAutomatic, request{Version: 8, Echo: true, Caller: api.CallerTool}, committer{}, stores{5, 5}},
		"a member after an automatic move":  {phaseAutomatic, request{Version: 8, Member: "m", Joined: true}, committer{IsMember: true}, stores{10, 5}},
	} {
		r := routeWith(t, c.phase, stores{10, 20})
		r.topic.committer = c.by
		c.req.Group, c.req.Commits = "g", []api.OffsetCommit{{Topic: "t", Home: 9, Offset: 5}}
		var err error
		if c.req.Version == 0 {
			err = r.commitsV0(5)
		} else {
			err = r.Commit(&c.req)(t.Context())
		}
		if err = errors.Join(err, c.req.Commits[0].Err); err != nil || r.stores() != c.want {
			t.Errorf("%s: the stores have %v, want %v; error %v", name, r.stores(), c.want, err)
		}
	}
}

func TestWhichOffsetAReaderGets(t *testing.T) {
	type readers struct{ version0, topicOnly, fallback, zooKeeper int64 }
	for _, c := range []struct {
		phase string
		has   stores
		want  readers
	}{
		{"", stores{10, 20}, readers{10, 20, 20, 10}},
		{"", stores{10, none}, readers{10, none, 10, 10}},
		{phaseDual, stores{10, 20}, readers{20, 20, 20, 20}},
		{phaseDual, stores{30, 20}, readers{30, 20, 30, 30}},
		{phaseTopic, stores{30, 20}, readers{20, 20, 20, 20}},
		{phaseTopic, stores{30, none}, readers{none, none, none, 30}},
	} {
		r := routeWith(t, c.phase, c.has)
		list := []api.OffsetFetch{{Topic: "t", Home: 9, Offset: none}}
		named := api.OffsetFetchRequest{Group: "g", Fallback: true, List: slices.Clone(list)}
		all := api.OffsetFetchRequest{Group: "g", Fallback: true, All: true}
		r.FetchFromRegistry(t.Context(), "g", list)
		topicOnly, errTopic := r.fetches(offsets.Fence{})
		zooKeeper, errZooKeeper := r.CurrentOffset(t.Context(), "g", first, true)
		err := errors.Join(list[0].Err, errTopic, errZooKeeper, r.Fetch(&named)(t.Context()), r.Fetch(&all)(t.Context()))
		if got := (readers{list[0].Offset, topicOnly, named.List[0].Offset, zooKeeper}); got != c.want || err != nil {
			t.Errorf("%v in phase %q: got %+v, want %+v; error %v", c.has, c.phase, got, c.want, err)
		}
		if want := c.want.fallback; len(all.List) == 0 && want != none || len(all.List) > 0 && all.List[0].Offset != want {
			t.Errorf("%v in phase %q: all offsets are %+v, want %d", c.has, c.phase, all.List, want)
		}
	}
}

func TestWhichDeletionsReachTheRegistry(t *testing.T) {
	for name, c := range map[string]struct {
		phase  string
		caller api.Caller
		want   int64
	}{
		"a registry group":        {"", api.CallerKafkaClient, none},
		"after a migration":       {phaseTopic, api.CallerKafkaClient, none},
		"after an automatic move": {phaseAutomatic, api.CallerKafkaClient, none},
		"by Muster's tool":        {phaseAutomatic, api.CallerTool, 10},
	} {
		for what, remove := range map[string]func(*routed) error{
			"group": func(r *routed) error { return r.DeleteGroup(t.Context(), c.caller, "g") },
			"offset": func(r *routed) error {
				return r.Delete(t.Context(), c.caller, "g", []api.OffsetFetch{{Topic: "t", Home: 9}})
			},
		} {
			r := routeWith(t, c.phase, stores{10, 20})
			if err := remove(r); err != nil || r.stores() != (stores{c.want, none}) {
				t.Errorf("%s, deleting the %s: the stores have %v; error %v", name, what, r.stores(), err)
			}
		}
	}
}

// While the topic store cannot serve a group, no request changes the registry or reads from it alone.
func TestErrorsOfTheTopicStore(t *testing.T) {
	r := routeWith(t, phaseAutomatic, stores{10, none})
	r.topic.err = offsetstore.ErrLoading
	list := []api.OffsetFetch{{Topic: "t", Home: 9, Offset: none}}
	for what, err := range map[string]error{
		"commit":       r.commits("", 5, offsets.Fence{}),
		"fetch":        r.Fetch(&api.OffsetFetchRequest{Group: "g", Fallback: true, List: list})(t.Context()),
		"fetch of all": r.Fetch(&api.OffsetFetchRequest{Group: "g", Fallback: true, All: true})(t.Context()),
		"delete":       r.Delete(t.Context(), api.CallerKafkaClient, "g", list),
		"delete group": r.DeleteGroup(t.Context(), api.CallerKafkaClient, "g"),
	} {
		if !errors.Is(err, offsetstore.ErrLoading) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if r.inRegistry(0) != "10" {
		t.Errorf("the registry has %q", r.inRegistry(0))
	}
}

func TestZooKeeperOwnerReachesTheTopicWithFences(t *testing.T) {
	r := routeWith(t, phaseTopic, stores{none, 20})
	token := r.put(paths.Owner(first), "c-0")
	if err := r.ClaimOffset(t.Context(), "g", first, token); err != nil || r.stores() != (stores{20, 20}) {
		t.Fatalf("after the claim the stores have %v; error %v", r.stores(), err)
	}
	revision := r.put(paths.Offset(first), "15")
	err := r.CarryOffset(t.Context(), "g", first, 15, revision, true, func(ops []registry.Op) registry.TxnResult {
		res, _ := r.st.Txn(t.Context(), registry.Txn{Then: ops})
		return res
	})
	if want := []offsets.Fence{{Token: token}, {Token: token, Sequence: revision}}; err != nil || r.stores() != (stores{15, 15}) || !slices.Equal(r.topic.fences, want) {
		t.Errorf("the stores have %v, and the fences were %v; error %v", r.stores(), r.topic.fences, err)
	}
}

// A commit for a lost partition reaches neither store. Only a ZooKeeper member is told of no error.
func TestCommitForALostPartition(t *testing.T) {
	r := routeWith(t, phaseDual, stores{10, 20})
	r.topic.committer.Registered, r.topic.refusal = true, kerr.IllegalGeneration
	r.put(paths.ID("c"), "{}")
	if err := r.commits("c", 5, offsets.Fence{}); !errors.Is(err, kerr.IllegalGeneration) {
		t.Errorf("a member gets %v", err)
	}
	r.put(keys.ZooKeeperSession("", 0), "{}")
	if err := r.commits("c", 5, offsets.Fence{}); !errors.Is(err, offsetstore.ErrIgnored) {
		t.Errorf("a ZooKeeper member gets %v", err)
	}
	if r.stores() != (stores{10, 20}) {
		t.Errorf("the stores have %v", r.stores())
	}
}

func TestFirstJoinCarriesOffsetsToTheTopic(t *testing.T) {
	r := routeWith(t, "", stores{10, none})
	r.put(registry.Root("").Topic("t"), `{"version":1,"partitions":{"0":[9],"1":[9]}}`)
	if has, err := r.HasRegistryOffsets(t.Context(), "g"); !has || err != nil {
		t.Errorf("before the join the registry's offsets do not count; error %v", err)
	}
	r.put(paths.Protocol(), "{}")
	if err := r.Settle(t.Context(), "g", false); err != nil || r.stores().topic != 10 {
		t.Errorf("the stores have %v; error %v", r.stores(), err)
	}
	if has, err := r.HasRegistryOffsets(t.Context(), "g"); has || err != nil {
		t.Errorf("after the join the registry's offsets still count; error %v", err)
	}
}

// A client with an old connection is served from the cache, which the watch keeps true.
func TestCommitReplacesAKeyThatHasAppeared(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := routeWith(t, "", stores{none, none})
		for _, want := range []stores{{none, 5}, {4, 4}} {
			if err := r.commits("", want.topic, offsets.Fence{}); err != nil || r.stores() != want {
				t.Fatalf("the stores have %v, want %v; error %v", r.stores(), want, err)
			}
			synctest.Wait()
			r.put(paths.Offset(first), "80")
			synctest.Wait()
		}
	})
}
