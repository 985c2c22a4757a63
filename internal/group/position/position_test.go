package position

import "testing"

// The offsets of the cases. With low in one store and high in the other, and with either missing,
// the five rules give five different sets of answers.
const low, high = 10, 80

// TestWhichOffsetCounts states the whole rule, and fails if a row is never used by one of its readers.
func TestWhichOffsetCounts(t *testing.T) {
	// A case has the answers for these offsets in the registry and the topic.
	stores := [4][2]int64{{low, high}, {high, low}, {None, low}, {low, None}}
	var (
		registryOnly  = [4]int64{low, high, None, low}
		topicOnly     = [4]int64{high, low, low, None}
		registryFirst = [4]int64{low, high, low, low}
		topicFirst    = [4]int64{high, low, low, low}
		larger        = [4]int64{high, high, low, low}
	)
	const everybody = Member | ZooKeeper | FirstJoin | Version0 | Version1 | Version2 | Observer | Tool
	used := make([]Reader, len(rows))
	for _, c := range []struct {
		name    string
		readers Reader
		facts   Facts
		want    [4]int64
	}{
		{"no migration", ZooKeeper | Version0, Facts{}, registryOnly},
		{"no migration", Version1, Facts{}, topicOnly},
		{"no migration", Version2, Facts{}, topicFirst},
		{"no migration", Member | FirstJoin | Observer | Tool, Facts{}, larger},
		{"the key is the later commit", FirstJoin | Observer | Tool, Facts{TopicStale: true}, registryFirst},
		{"a key beside Kafka members", FirstJoin | Observer, Facts{KeyStale: true, TopicStale: true}, topicFirst},

		{"rolled back", ZooKeeper | Version0 | Tool, Facts{Phase: inRegistry}, registryOnly},
		{"rolled back", Version2, Facts{Phase: inRegistry}, topicFirst},
		{"rolled back", FirstJoin | Observer, Facts{Phase: inRegistry, TopicStale: true}, registryFirst},
		{"rolled back, and committed to the topic since", FirstJoin | Observer, Facts{Phase: inRegistry}, larger},
		{"dual", ZooKeeper | FirstJoin | Version0 | Observer | Tool, Facts{Phase: inBoth, TopicStale: true}, larger},
		{"dual", Version2, Facts{Phase: inBoth}, topicFirst},
		{"migrated", everybody &^ Member, Facts{Phase: inTopic, KeyAfterSwitch: true}, topicOnly},
		{"migrated, and expired", ZooKeeper | FirstJoin | Tool, Facts{Phase: inTopic, KeyAfterSwitch: true, KeyBehind: true}, topicFirst},
		{"migrated, and expired", Version0 | Version1 | Version2 | Observer, Facts{Phase: inTopic, KeyBehind: true}, topicOnly},
		{"migrated, and the owner has committed", ZooKeeper, Facts{Phase: inTopic, KeyAfterSwitch: true, KeyByOwner: true}, larger},

		{"first Kafka members", Version1 | Version2 | Observer | Tool, Facts{KafkaGroup: true}, topicOnly},
		{"first Kafka members", ZooKeeper | Version0, Facts{KafkaGroup: true}, larger},
		{"later Kafka members", ZooKeeper, Facts{Phase: inTopic, Automatic: true, KafkaGroup: true, KeyAfterSwitch: true}, topicOnly},
		{"after Kafka members", everybody &^ Member, Facts{Phase: inTopic, Automatic: true}, topicOnly},
		{"expired after Kafka members", ZooKeeper | FirstJoin | Tool, Facts{Phase: inTopic, Automatic: true, KeyBehind: true}, topicFirst},
		{"the key has moved since", ZooKeeper | FirstJoin | Tool, Facts{Phase: inTopic, Automatic: true, KeyAfterSwitch: true}, larger},
		{"only the key has moved since", FirstJoin, Facts{Phase: inTopic, Automatic: true, KeyAfterSwitch: true, TopicStale: true}, registryFirst},

		// A tool says what the running member would read.
		{"a member of the registry", Member | Tool, Facts{Own: inRegistry}, registryFirst},
		{"a member of the registry, rolled back", Member | Tool, Facts{Own: inRegistry, Phase: inRegistry}, registryOnly},
		{"a member that stays in the registry", Member | Tool, Facts{Own: inRegistry, Phase: inTopic}, registryFirst},
		{"a member of the topic", Member | Tool, Facts{Own: inTopic}, topicFirst},
		{"a member of the topic, migrated", Member | Tool, Facts{Own: inTopic, Phase: inTopic}, topicOnly},
		{"a member of the topic, migrated and expired", Member | Tool, Facts{Own: inTopic, Phase: inTopic, KeyBehind: true}, topicFirst},
		{"a member of the topic, expired after a rewind", Member, Facts{Own: inTopic, KeyAhead: true}, topicOnly},
		{"a member that stays in the topic", Member | Tool, Facts{Own: inTopic, Phase: inRegistry}, topicFirst},
		{"a member of both", Member | Tool, Facts{Own: inBoth, Phase: inTopic}, larger},
	} {
		for reader := Member; reader <= Tool; reader <<= 1 {
			if c.readers&reader == 0 {
				continue
			}
			used[find(reader, c.facts)] |= reader
			for i, s := range stores {
				got, store := Choose(reader, c.facts, s[0], s[1])
				if got != c.want[i] || got != map[string]int64{inRegistry: s[0], inTopic: s[1]}[store] {
					t.Errorf("%s: %s with %d in the registry and %d in the topic gets %d from the %s, want %d",
						c.name, readerNames[reader], s[0], s[1], got, store, c.want[i])
				}
			}
		}
	}
	for i, r := range rows {
		if used[i] != r.readers {
			t.Errorf("row %d (%s) is used by readers %b of %b", i, r.when, used[i], r.readers)
		}
	}
}

func TestEveryReaderHasARule(t *testing.T) {
	names := []string{"", inRegistry, inBoth, inTopic, "unknown"}
	for n := range len(names) * len(names) << 6 {
		bit := func(i int) bool { return n>>i&1 == 1 }
		f := Facts{Phase: names[n>>6%len(names)], Own: names[n>>6/len(names)], Automatic: bit(0), KafkaGroup: bit(1),
			KeyAfterSwitch: bit(2), KeyByOwner: bit(3), KeyStale: bit(4), TopicStale: bit(5)}
		for reader := Member; reader <= Tool; reader <<= 1 {
			if offset, _ := Choose(reader, f, low, high); offset != low && offset != high {
				t.Fatalf("%s gets %d for %+v", readerNames[reader], offset, f)
			}
		}
	}
}

func TestObserverReadsWhatAFirstJoinChooses(t *testing.T) {
	for _, phase := range []string{"", inRegistry, inBoth, inTopic} {
		for n := range 1 << 5 {
			bit := func(i int) bool { return n>>i&1 == 1 }
			f := Facts{Phase: phase, Automatic: bit(0), KafkaGroup: bit(1), KeyAfterSwitch: bit(2), KeyStale: bit(3), TopicStale: bit(4)}
			want := For(FirstJoin, f)
			if f.KafkaGroup || phase == inTopic {
				want = TopicOnly
			}
			if got := For(Observer, f); got != want {
				t.Errorf("with %+v, an observer has rule %d, want %d", f, got, want)
			}
		}
	}
}

var readerNames = map[Reader]string{Member: "member", ZooKeeper: "ZooKeeper", FirstJoin: "first join",
	Version0: "version 0", Version1: "version 1", Version2: "version 2", Observer: "observer", Tool: "tool"}

func TestWhereACommitGoes(t *testing.T) {
	registry, topic, both := Stores{Registry: true}, Stores{Topic: true}, Stores{Registry: true, Topic: true}
	oldKey := Stores{Topic: true, OldKey: true}
	for _, c := range []struct {
		facts Facts
		want  [5]Stores // by ZooKeeper, version 0, a member, an outsider and a tool
	}{
		{Facts{}, [5]Stores{registry, registry, topic, oldKey, topic}},
		{Facts{Phase: inRegistry}, [5]Stores{registry, registry, topic, oldKey, topic}},
		{Facts{Phase: inBoth}, [5]Stores{both, both, both, both, topic}},
		{Facts{DualCommit: true}, [5]Stores{both, both, both, both, topic}},
		{Facts{Phase: inTopic, DualCommit: true}, [5]Stores{both, topic, topic, topic, topic}},
		{Facts{Phase: inTopic, Automatic: true}, [5]Stores{both, oldKey, topic, oldKey, oldKey}},
		{Facts{Phase: inTopic, Automatic: true, DualCommit: true}, [5]Stores{both, both, both, both, oldKey}},
		{Facts{KafkaGroup: true}, [5]Stores{registry, topic, topic, oldKey, topic}},
	} {
		for by, want := range c.want {
			if got := Route(Writer(by), c.facts); got != want {
				t.Errorf("writer %d with %+v: got %+v, want %+v", by, c.facts, got, want)
			}
		}
	}
}
