package copier

import (
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// second gives the group's topic a second partition without an offset, or changes that partition's log.
func second(start, end int64) fact {
	return func(f *facts) {
		f.rows = append(f.rows[:1:1], row{TopicPartition: registry.TopicPartition{Topic: "t", Number: 1}, here: none, log: bounds{start, end}})
	}
}

func after(d time.Duration) fact { return func(f *facts) { f.now = f.now.Add(d) } }

// compared says that this daemon has compared the preceding facts with Kafka, and has stored the result.
func compared(f *facts) {
	earlier := given{func(earlier *facts) { *earlier = *f; earlier.keys, earlier.Offsets = nil, nil }}
	state := earlier.plan().after
	seen(f)
	f.before = state
}

func TestWhichPartitionsAreFilled(t *testing.T) {
	empty, withRecords := second(10, 10), second(10, 20)
	stopped := func(f *facts) { f.members, f.Taken = false, false }
	former := func(f *facts) { f.before.Reading.Former = []string{"t"} }
	left := func(f *facts) { f.membersLeft = true }
	unreadableKey := func(f *facts) { f.rows[1].key = registry.KV{ModRevision: revKey, Value: []byte("x")} }
	keyWithoutValue := func(f *facts) { f.rows[1].key = registry.KV{ModRevision: revKey} }
	offsetInKafka := func(f *facts) { f.rows[1].inKafka = &holds.Offset{Offset: 15} }
	wasDeleted := func(f *facts) { f.before.Topics["t"] = cutover.KnownTopic{ID: "id", Deleted: true} }
	const inRegistry, inKafka = "registry", "Kafka"
	for _, c := range []struct {
		name  string
		given given
		want  string
	}{
		{"an empty partition", given{copied, empty}, inRegistry},
		{"an empty partition at the first pass", given{empty}, inRegistry},
		{"an empty partition whose key has no value", given{copied, empty, keyWithoutValue}, inRegistry},
		{"an added partition", given{copied, withRecords}, inRegistry},
		{"a partition that was added while no daemon ran", given{copied, forgotten, withRecords}, inRegistry},
		{"a partition that was empty until the last member left", given{copied, members, empty, compared, stopped, withRecords}, inRegistry},
		{"an added partition that the last members have not noticed", given{copied, members, withRecords, compared, compared, stopped}, inRegistry},

		{"older records", given{withRecords}, ""},
		{"older records at a later pass", given{withRecords, compared}, ""},
		{"records that are older than a commit", given{copied, members, withRecords, compared, committedHere(60), stopped}, ""},
		{"the group has committed while no daemon ran", given{copied, forgotten, withRecords, committedHere(60)}, ""},
		{"the group ran when the daemons stopped", given{copied, ran, forgotten, withRecords}, ""},
		{"the group has been back in ZooKeeper", given{copied, withdrawn, forgotten, withRecords}, ""},
		{"an expired offset", given{copied, topic, wasAtKafka, withRecords, offsetInKafka, compared, withRecords}, ""},
		{"the first offset in a topic that was created again", given{copied, wasDeleted, withRecords}, ""},
		{"an unknown log", given{copied, second(none, none)}, ""},

		{"Kafka has an offset", given{copied, withRecords, offsetInKafka}, ""},
		{"the key is unreadable", given{copied, empty, unreadableKey}, ""},
		{"the group has no offset in the topic", given{inspected, noKey, empty}, ""},
		{"an operator has deleted the topic's offsets", given{copied, noKey, empty}, ""},
		{"the offsets are those of a deleted topic", given{copied, recreated, empty}, ""},
		{"the group no longer reads the topic", given{copied, former, empty}, ""},
		{"the group is ignored", given{copied, ignored, empty}, ""},
		{"only a namesake may have an offset in the topic", given{inspected, joined, noKey, ordinary(50), empty}, ""},

		{"members at Muster", given{copied, members, empty}, ""},
		{"Kafka clients at Muster", given{copied, kafkaMembers, empty}, ""},
		{"members at Kafka", given{copied, taken, empty}, ""},
		{"a standalone consumer at Kafka", given{copied, wasAtKafka, ordinary(60), compared, after(time.Minute), empty}, ""},
		{"that consumer has stopped", given{copied, wasAtKafka, ordinary(60), compared, after(stallAfter), empty}, inKafka},
		{"members at Kafka have committed and left", given{copied, taken, compared, stopped, ordinary(60), empty}, inKafka},
		{"Kafka clients at Muster have left", given{copied, kafkaMembers, left, empty}, inKafka},

		{"phase dual", given{copied, dual, empty}, inKafka},
		{"phase topic", given{copied, topic, lastingAt(50), empty}, inKafka},
		{"offsets.storage=kafka", given{inspected, noKey, lastingAt(50), empty}, inKafka},
		{"Kafka has lost the topic's other offsets", given{copied, topic, noOffset, empty}, ""},
	} {
		got, planned := "", c.given.facts().planFilling()
		if len(planned.inRegistry) > 0 {
			got += inRegistry
		}
		if len(planned.inKafka) > 0 {
			got += inKafka
		}
		if got != c.want {
			t.Errorf("%s: the offset goes to %q, want %q", c.name, got, c.want)
		}
	}
}
