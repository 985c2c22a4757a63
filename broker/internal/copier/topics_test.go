package copier

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func filtersOf(texts ...string) fact {
	return func(f *facts) {
		for _, text := range texts {
			f.filters = append(f.filters, cutover.TopicFilter{Pattern: registry.PatternWhiteList, Text: text})
		}
	}
}

func numbered(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("u%05d", i))
	}
	return names
}

func TestAGroupBeyondTheLimitsIsMarked(t *testing.T) {
	moreTopics := func(n int) fact {
		return func(f *facts) {
			for _, topic := range numbered(n) {
				f.rows = append(f.rows, row{TopicPartition: registry.TopicPartition{Topic: topic}, here: none})
			}
		}
	}
	for _, c := range []struct {
		name  string
		given given
		want  bool
	}{
		{"the most topics", given{copied, moreTopics(cutover.MaxTopics - 1)}, false},
		{"one more topic", given{copied, moreTopics(cutover.MaxTopics)}, true},
		{"the most filters", given{copied, filtersOf(numbered(cutover.MaxFilters)...)}, false},
		{"one more filter", given{copied, filtersOf(numbered(cutover.MaxFilters + 1)...)}, true},
		{"an earlier excess", given{copied, func(f *facts) { f.before.Untracked = true }}, true},
	} {
		if after := c.given.plan().after; after.Untracked != c.want || len(after.Filters) > cutover.MaxFilters || len(after.Topics) > cutover.MaxTopics {
			t.Errorf("%s: Untracked is %v with %d filters and %d topics, want %v", c.name, after.Untracked, len(after.Filters), len(after.Topics), c.want)
		}
	}
}

func TestADeletedTopicIsRememberedWhileItMayBeRead(t *testing.T) {
	deleted := func(f *facts) {
		f.before.Topics["gone"] = cutover.KnownTopic{Deleted: true}
		f.idOf = func(topic string) string { return map[string]string{"t": "id"}[topic] }
	}
	// pass returns the fact that an earlier comparison with Kafka has left its state.
	pass := func(earlier ...fact) fact {
		return func(f *facts) {
			f.before = planWithTopics(append(given{copied, deleted}, earlier...)).after
			f.now = f.now.Add(time.Minute)
		}
	}
	for _, c := range []struct {
		name  string
		given given
		want  bool
	}{
		{"the group rests", nil, true},
		{"the first members of a run read other topics", given{membersOf("t")}, true},
		{"a run has ended without the topic", given{pass(membersOf("t"))}, false},
		{"a run has ended with the topic", given{pass(membersOf("t", "gone"))}, true},
		{"a run has ended whose topics are unknown", given{pass(members)}, true},
		{"a filter will select the topic again", given{filtersOf("go.*")}, false},
	} {
		after := planWithTopics(append(given{copied, deleted}, c.given...)).after
		if _, got := after.Topics["gone"]; got != c.want || len(after.Reading.Former) > 0 {
			t.Errorf("%s: remembered is %v, want %v; the former topics are %q", c.name, got, c.want, after.Reading.Former)
		}
	}
}

func planWithTopics(g given) plan {
	f := g.facts()
	f.deleted = f.deletedTopics()
	return f.decide(f.observe())
}

func TestOnlyVanishedOffsetsRenewTheMetadata(t *testing.T) {
	selected := given{inspected, neverKeyed, noKey, filtersOf("t")}
	for _, c := range []struct {
		name  string
		given given
		want  string
	}{
		{"the group has its offsets", given{copied}, "[]"},
		{"its offsets are gone", given{copied, noKey, noOffset}, "[t]"},
		{"a filter selects a topic without offsets", append(selected, func(f *facts) { f.before = selected.plan().after }), "[]"},
	} {
		if got := fmt.Sprint(c.given.facts().topicsThatLostOffsets()); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestEachDangerHasItsOwnWarning(t *testing.T) {
	const earlier = revTake
	warned := func(f *facts) {
		span := f.rows[0].span(0, none, cutover.NoOffset)
		span.Warning = earlier
		f.before.Doubts.Add(span)
	}
	for _, c := range []struct {
		name        string
		given       given
		doubt, move int64
	}{
		{"a danger begins", given{inspected, noKey}, revNow, 0},
		{"a danger lasts", given{inspected, noKey, warned}, earlier, 0},
		{"another danger follows", given{inspected, warned}, revNow, 0},
		{"a danger comes true at Kafka", given{inspected, noKey, warned, taken}, 0, earlier},
		{"a danger comes true at Muster, and may do so again", given{inspected, noKey, warned, members}, revNow, earlier},
		{"a loss comes without a warning", given{inspected, noKey, taken}, 0, 0},
		{"another loss follows the warning", given{inspected, warned, taken}, 0, 0},
	} {
		var doubt, move int64
		after := c.given.plan().after
		for _, r := range after.Doubts.Ranges {
			doubt = r.Warning
		}
		for _, h := range after.Moves {
			move = h.Ranges[0].Warning
		}
		if doubt != c.doubt || move != c.move {
			t.Errorf("%s: the doubt has the warning %d and the move %d, want %d and %d", c.name, doubt, move, c.doubt, c.move)
		}
	}
}

func TestATopicWhoseOnlyOffsetsKafkaLosesIsRemembered(t *testing.T) {
	onlyInKafka := given{inspected, neverKeyed, wasAtKafka, noKey, ordinary(70), passed}
	lost := func(f *facts) { f.rows = nil }
	for _, c := range []struct {
		name  string
		given given
		want  string
	}{
		{"Kafka has the offset", onlyInKafka, "[]"},
		{"the offset vanishes before the topic's id changes", append(onlyInKafka, lost), "[t]"},
		{"the topic's id has changed too", append(onlyInKafka, lost, recreated), "[t]"},
		{"an operator deletes the offset key", given{copied, passed, lost}, "[]"},
	} {
		if got := fmt.Sprint(c.given.facts().deletedTopics()); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestADangerThatGrowsGetsANewWarning(t *testing.T) {
	later := func(f *facts) { f.revision++ }
	ahead, offsetless := given{ordinary(70), passed, later}, given{inspected, neverKeyed, noKey, filtersOf("t"), passed, later}
	for _, c := range []struct {
		name  string
		given given
		want  int64
	}{
		{"Kafka's larger offset stays", ahead, revNow},
		{"Kafka's larger offset rises", append(ahead, ordinary(80)), revNow + 1},
		{"a partition stays without an offset", offsetless, revNow},
		{"its topic is created again", append(offsetless, recreated), revNow + 1},
	} {
		if got := c.given.plan().after.Doubts.Ranges[0].Warning; got != c.want {
			t.Errorf("%s: got the warning %d, want %d", c.name, got, c.want)
		}
	}
}

func TestATopicThatMembersNameIsRemembered(t *testing.T) {
	naming := func(topics ...string) fact {
		return func(f *facts) {
			membersOf(topics...)(f)
			f.named = topics
		}
	}
	namedBefore := func(f *facts) { f.before.Named = []string{"u"} }
	kafkaClientsName := func(f *facts) { f.named = []string{"u"} }
	wasFormer := func(f *facts) { f.before.Reading.Former = []string{"u"} }
	for _, c := range []struct {
		name  string
		given given
		want  string
	}{
		{"members at Muster name it", given{naming("t", "u")}, "[u]"},
		{"members at Kafka name it", given{takenFor("t", "u")}, "[u]"},
		{"Kafka clients at Muster name it", given{kafkaMembers, kafkaClientsName}, "[u]"},
		{"they name a topic that the group had given up", given{wasFormer, kafkaMembers, kafkaClientsName}, "[u]"},
		{"another application at Kafka names it", given{takenFor("u")}, "[]"},
		{"the group rests", given{namedBefore}, "[u]"},
		{"the members' topics are unknown", given{namedBefore, members}, "[u]"},
		{"the group runs without it", given{namedBefore, naming("t")}, "[]"},
		{"the group has an offset in it at Kafka", given{namedBefore, func(f *facts) { f.atKafka = []string{"u"} }}, "[]"},
		{"old consumers commit to Kafka alone", given{noKey, naming("t"), held, ordinary(70)}, "[]"},
		{"Kafka clients at Muster commit to Kafka alone", given{noKey, naming("t"), kafkaMembers, held, ordinary(70)}, "[t]"},
		{"a migrated group commits to Kafka alone", given{noKey, topic, naming("t"), held, ordinary(70)}, "[t]"},
		{"Kafka's offset may be another client's", given{noKey, naming("t"), ordinary(70)}, "[t]"},
		{"an operator deletes the group", given{namedBefore, noKey}, "[]"},
	} {
		if got := fmt.Sprint(append(given{copied}, c.given...).plan().after.Named); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
	after := given{copied, naming(numbered(cutover.MaxTopics + 1)...)}.plan().after
	if !after.Untracked || len(after.Named) > cutover.MaxTopics {
		t.Errorf("too many names: Untracked is %v with %d names", after.Untracked, len(after.Named))
	}
}

func TestCheckpointsAreNotCopied(t *testing.T) {
	var root registry.Root
	store := memory.New()
	_, err := store.Txn(t.Context(), registry.Txn{Then: []registry.Op{
		registry.Put(root.Topic("shards"), []byte(`{"version":1,"partitions":{"0":[]},"no_log":true}`), 0),
		registry.Put(root.Group("g").Offset(registry.Partition{Topic: "shards"}), []byte("7"), 0),
		registry.Put(root.Group("g").Offset(registry.Partition{Topic: "t"}), []byte("7"), 0),
	}})
	if err != nil {
		t.Fatal(err)
	}
	c := &Copier{opts: Options{Store: store, Kafka: upstream.New(upstream.Options{Metrics: prometheus.NewRegistry()})}}
	defer c.opts.Kafka.Close()
	f := &facts{name: "g"}
	err = c.readKeys(t.Context(), []*facts{f})
	if err != nil || len(f.rows) != 1 || f.rows[0].Topic != "t" {
		t.Errorf("rows %+v, want only that of t; %v", f.rows, err)
	}
}
