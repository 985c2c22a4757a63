package offsets_test

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// logRecord is a record in the log of a test.
type logRecord struct {
	at         int64
	key, value []byte
}

// model is what a table must be, in the plainest way: the log, and how much of it is
// committed.
type model struct {
	t         *testing.T
	rng       *rand.Rand
	log       []logRecord
	next      int64
	watermark int64
	ids       map[string]uuid.UUID // of the topics that exist
	now       time.Time
}

// fold reads the log up to an offset.
func (m *model) fold(end int64) map[offsets.Key]offsets.Value {
	state := map[offsets.Key]offsets.Value{}
	for _, rec := range m.log {
		if rec.at >= end {
			break
		}
		key, err := offsets.ReadKey(rec.key)
		if err != nil {
			continue
		}
		if rec.value == nil {
			delete(state, key)
			continue
		}
		value, err := offsets.ReadValue(rec.value)
		if err != nil {
			m.t.Fatal(err)
		}
		state[key] = value
	}
	return state
}

// append puts records into the log and the table.
func (m *model) append(table *offsets.Table, records []offsets.Record) {
	for _, rec := range records {
		m.log = append(m.log, logRecord{m.next, slices.Clone(rec.Key), slices.Clone(rec.Value)})
		if rec.Value == nil {
			m.log[len(m.log)-1].value = nil
		}
		key, value := slices.Clone(rec.Key), slices.Clone(rec.Value)
		table.Apply(m.next, key, value)
		clear(key) // what is given is not to be kept
		clear(value)
		m.next++
	}
}

// load makes a table of the log, in one of the ways in which it may be told what is
// committed.
func (m *model) load() *offsets.Table {
	table := offsets.NewTable(offsets.DefaultMaxMetadata)
	way := m.rng.IntN(3)
	if way == 0 {
		table.Committed(m.next)
	}
	for _, rec := range m.log {
		table.Apply(rec.at, rec.key, rec.value)
		if way == 1 {
			table.Committed(rec.at)
		}
	}
	table.Committed(m.next)
	m.watermark = m.next
	return table
}

// compact keeps the newest record of each key, and of the tombstones only some.
func (m *model) compact() {
	newest := map[string]int64{}
	for _, rec := range m.log {
		if rec.at < m.watermark {
			newest[string(rec.key)] = rec.at
		}
	}
	m.log = slices.DeleteFunc(m.log, func(rec logRecord) bool {
		return rec.at < m.watermark && (newest[string(rec.key)] != rec.at || rec.value == nil && m.rng.IntN(2) == 0)
	})
}

// check compares what a table serves with the log up to the high watermark.
func (m *model) check(table *offsets.Table, what string) {
	m.t.Helper()
	served := map[offsets.Key]offsets.Value{}
	for _, group := range table.Groups() {
		all := table.All(group)
		if len(all) == 0 || !slices.IsSortedFunc(all, func(a, b offsets.Committed) int {
			return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
		}) {
			m.t.Fatalf("%s: group %s has %v", what, group, all)
		}
		for _, c := range all {
			served[offsets.Key{Group: group, Topic: c.Topic, Partition: c.Partition}] = c.Value
		}
	}
	want := m.fold(m.watermark)
	if !maps.Equal(served, want) {
		m.t.Fatalf("%s: serves\n%v, the log says\n%v", what, served, want)
	}
	for key := range m.fold(m.next) {
		value, found := table.Fetch(key.Group, key.Topic, uuid.UUID{}, key.Partition)
		if there, ok := want[key]; ok != found || value != there {
			m.t.Fatalf("%s: fetch %v: %v, %t", what, key, value, found)
		}
	}
	newest := m.fold(m.next)
	groups := map[string]bool{}
	for key := range newest {
		groups[key.Group] = true
	}
	if s := table.Stats(); s.Offsets != len(newest) || s.Groups != len(groups) {
		m.t.Fatalf("%s: %+v, but there are %d offsets of %d groups", what, s, len(newest), len(groups))
	}
	for i := range 5 {
		if group := fmt.Sprint("g", i); table.Has(group) != groups[group] {
			m.t.Fatalf("%s: has group %s: %t", what, group, !groups[group])
		}
	}
}

func (m *model) commit(table *offsets.Table) {
	req := offsets.CommitRequest{Group: fmt.Sprint("g", m.rng.IntN(5)), Members: m.rng.IntN(3) == 0, Retention: -1}
	if m.rng.IntN(5) == 0 {
		req.Retention = m.rng.Int64N(100_000)
	}
	for range m.rng.IntN(6) {
		topic := fmt.Sprint("t", m.rng.IntN(4))
		p := offsets.CommitPartition{
			Topic: topic, TopicID: m.ids[topic], Partition: m.rng.Int32N(5) * m.rng.Int32N(3), Offset: m.rng.Int64N(1000) - 2, LeaderEpoch: m.rng.Int32N(4) - 1, Timestamp: -1,
		}
		switch m.rng.IntN(5) {
		case 0:
			p.Metadata = fmt.Sprint("m", m.rng.IntN(3))
		case 1:
			p.Timestamp = m.now.UnixMilli() - m.rng.Int64N(200_000)
		case 2:
			p.TopicID = uuid.UUID{}
		}
		req.Partitions = append(req.Partitions, p)
	}
	records, codes := table.Commit(&req, m.now)
	counted := map[registry.TopicPartition]offsets.CommitPartition{}
	for i, p := range req.Partitions {
		if codes[i] == offsets.CodeNone {
			counted[registry.TopicPartition{Topic: p.Topic, Number: p.Partition}] = p
		}
	}
	m.append(table, records)
	newest := m.fold(m.next)
	for _, p := range req.Partitions {
		last, found := counted[registry.TopicPartition{Topic: p.Topic, Number: p.Partition}]
		if got := newest[offsets.Key{Group: req.Group, Topic: p.Topic, Partition: p.Partition}]; !found || got.Offset != last.Offset || got.Metadata != last.Metadata {
			m.t.Fatalf("commit of %+v left %+v", last, got)
		}
	}
}

func (m *model) members(group string) offsets.Members {
	switch seed := (m.now.Unix()/100 + int64(group[1])) % 4; seed {
	case 0:
		return offsets.Members{Known: true, Some: true, Subscribed: func(topic string) bool { return topic != "t1" }}
	case 1:
		return offsets.Members{}
	}
	return offsets.Members{Known: true, Subscribed: func(string) bool { return false }}
}

// sorted puts records into an order that does not depend on that of maps.
func sorted(records []offsets.Record) []offsets.Record {
	slices.SortFunc(records, func(a, b offsets.Record) int { return bytes.Compare(a.Key, b.Key) })
	return records
}

const retention = 100 * time.Second

func (m *model) former(topic string, id uuid.UUID) bool { return topic != "t2" && m.ids[topic] != id }

func (m *model) sweep(table *offsets.Table) []offsets.Record {
	records, more := table.Sweep(m.now, offsets.Facts{Retention: retention, Members: m.members, Former: m.former})
	if more {
		m.t.Fatal("a sweep that is not done")
	}
	sorted(records)
	if want := m.expired(); !slices.EqualFunc(records, want, equalRecords) {
		m.t.Fatalf("a sweep gives\n%s, not\n%s", show(records), show(want))
	}
	return records
}

// since reads off the log since when groups have no members: -1 if they have some; a group
// that is not in it never had any.
func (m *model) since() map[string]int64 {
	state := map[string]int64{}
	for _, rec := range m.log {
		if len(rec.key) < 4 || rec.key[1] != 2 {
			continue
		}
		group := string(rec.key[4:])
		if rec.value == nil {
			delete(state, group)
			continue
		}
		state[group] = int64(binary.BigEndian.Uint64(rec.value[len(rec.value)-12:]))
	}
	return state
}

// expired is what a sweep must return, worked out from the log alone.
func (m *model) expired() []offsets.Record {
	since, left := m.since(), map[string]int{}
	had := maps.Clone(since)
	now := m.now.UnixMilli()
	for i := range 5 {
		group := fmt.Sprint("g", i)
		at, ever := since[group]
		switch members := m.members(group); {
		case !members.Known:
		case members.Some:
			since[group] = -1
		case ever && at == -1:
			since[group] = now
		}
	}
	var records []offsets.Record
	for key, v := range m.fold(m.next) {
		members := m.members(key.Group)
		from, keep := v.Timestamp, retention.Milliseconds()
		if v.Expiry != -1 {
			keep = v.Expiry - v.Timestamp
		}
		if at, ever := since[key.Group]; ever && !members.Some {
			from = max(from, at)
		}
		ages := members.Known && (!members.Some || !members.Subscribed(key.Topic))
		if ages && now-from >= keep || v.TopicID != (uuid.UUID{}) && m.former(key.Topic, v.TopicID) {
			records = append(records, offsets.Record{Key: offsets.AppendKey(nil, key)})
			continue
		}
		left[key.Group]++
	}
	for i := range 5 {
		group := fmt.Sprint("g", i)
		at, ever := had[group]
		now, will := since[group]
		key := append([]byte{0, 2, 0, byte(len(group))}, group...)
		switch members := m.members(group); {
		case left[group] == 0:
			if had := m.has(group); ever && (had || members.Known && !members.Some) {
				records = append(records, offsets.Record{Key: key})
			}
		case will && (!ever || at != now):
			value := append([]byte{0, 3, 0, 8}, "consumer\x00\x00\x00\x00\xff\xff\xff\xff"...)
			value = binary.BigEndian.AppendUint64(value, uint64(now))
			records = append(records, offsets.Record{Key: key, Value: binary.BigEndian.AppendUint32(value, 0)})
		}
	}
	return sorted(records)
}

func (m *model) has(group string) bool {
	for key := range m.fold(m.next) {
		if key.Group == group {
			return true
		}
	}
	return false
}

func (m *model) step(table *offsets.Table) (*offsets.Table, string) {
	switch n := m.rng.IntN(100); {
	case n < 40:
		m.commit(table)
		return table, "commit"
	case n < 65:
		m.watermark += m.rng.Int64N(m.next - m.watermark + 1)
		table.Committed(m.watermark)
		return table, "committed"
	case n < 73:
		from := m.watermark + m.rng.Int64N(m.next-m.watermark+1)
		m.log = slices.DeleteFunc(m.log, func(rec logRecord) bool { return rec.at >= from })
		m.next = from
		table.Revert(from)
		return table, "revert"
	case n < 78:
		m.append(table, table.Delete(fmt.Sprint("g", m.rng.IntN(5)), []registry.TopicPartition{
			{Topic: "t1", Number: m.rng.Int32N(4)}, {Topic: fmt.Sprint("t", m.rng.IntN(5)), Number: m.rng.Int32N(3)},
		}))
		return table, "delete"
	case n < 80:
		records, _ := table.DeleteGroup(fmt.Sprint("g", m.rng.IntN(5)))
		m.append(table, records)
		return table, "delete group"
	case n < 83:
		topic := fmt.Sprint("t", m.rng.IntN(4))
		records, _ := table.DropTopic(topic, m.ids[topic])
		m.append(table, sorted(records))
		m.ids[topic] = testID(m.rng)
		return table, "drop topic " + topic
	case n < 88:
		m.append(table, m.sweep(table))
		return table, "sweep"
	case n < 92:
		m.now = m.now.Add(time.Duration(m.rng.IntN(120)) * time.Second)
		return table, "time"
	case n < 96:
		m.compact()
		return table, "compact"
	default:
		// The process dies: what is not committed may be in the log, or not.
		if m.rng.IntN(2) == 0 {
			m.log = slices.DeleteFunc(m.log, func(rec logRecord) bool { return rec.at >= m.watermark })
			m.next = m.watermark
		}
		// What expires next is as much state as what is served.
		if table.Committed(m.next); m.next == m.watermark {
			table.Revert(m.next)
		}
		again := m.load()
		if a, b := m.sweep(table), m.sweep(again); !slices.EqualFunc(a, b, equalRecords) {
			m.t.Fatalf("a sweep of the old table gives\n%s, of the one loaded anew\n%s", show(a), show(b))
		}
		return again, "crash"
	}
}

func equalRecords(a, b offsets.Record) bool {
	return bytes.Equal(a.Key, b.Key) && bytes.Equal(a.Value, b.Value) && (a.Value == nil) == (b.Value == nil)
}

func show(records []offsets.Record) string {
	var b bytes.Buffer
	for _, rec := range records {
		fmt.Fprintf(&b, "%q=%x\n", rec.Key, rec.Value)
	}
	return b.String()
}

func testID(rng *rand.Rand) (id uuid.UUID) {
	for i := range id {
		id[i] = byte(rng.Uint32())
	}
	return id
}

// Whatever is committed, deleted, expired, compacted, reverted and loaded anew, a table
// serves what its log says up to the high watermark, and decides by all of it.
func TestTableIsItsLog(t *testing.T) {
	runs := 100
	if testing.Short() || !soak.Enabled() {
		runs = soak.Size(1, 30, 30)
	}
	for seed := range uint64(runs) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 6))
			m := &model{t: t, rng: rng, ids: map[string]uuid.UUID{}, now: time.UnixMilli(1_796_000_000_000)}
			for i := range 4 {
				m.ids[fmt.Sprint("t", i)] = testID(rng)
			}
			table := offsets.NewTable(offsets.DefaultMaxMetadata)
			for i := range 200 {
				var what string
				table, what = m.step(table)
				m.check(table, fmt.Sprintf("seed %d, step %d, %s", seed, i, what))
			}
			// An empty log is an empty table: nothing is kept for what is gone.
			m.watermark = m.next
			table.Committed(m.next)
			for i := range 5 {
				records, _ := table.DeleteGroup(fmt.Sprint("g", i))
				m.append(table, records)
			}
			table.Committed(m.next)
			if n := table.Left(); n != 0 {
				t.Fatalf("seed %d: %d things are left of nothing", seed, n)
			}
		})
	}
}

// The names of changes are used again, and none that was left behind is taken for a later
// change.
func TestNamesOfChangesComeAgain(t *testing.T) {
	runs := 50
	if testing.Short() || !soak.Enabled() {
		runs = soak.Size(1, 15, 15)
	}
	for seed := range uint64(runs) {
		rng := rand.New(rand.NewPCG(seed, 8))
		m := &model{t: t, rng: rng, now: time.UnixMilli(1_796_000_000_000)}
		table := offsets.NewTable(offsets.DefaultMaxMetadata)
		table.NameChanges(29)
		for i := range 400 {
			what := "commit"
			switch rng.IntN(5) {
			case 0:
				m.watermark += rng.Int64N(m.next - m.watermark + 1)
				table.Committed(m.watermark)
				what = "committed"
			case 1:
				from := m.watermark + rng.Int64N(m.next-m.watermark+1)
				m.log = slices.DeleteFunc(m.log, func(rec logRecord) bool { return rec.at >= from })
				m.next = from
				table.Revert(from)
				what = "revert"
			case 2:
				if m.next-m.watermark < 12 {
					m.append(table, table.Delete("g0", []registry.TopicPartition{{Topic: "t", Number: rng.Int32N(60)}}))
				}
				what = "delete"
			default:
				if m.next-m.watermark < 11 {
					records, _ := table.Commit(&offsets.CommitRequest{Group: "g0", Retention: -1, Members: rng.IntN(2) == 0, Partitions: []offsets.CommitPartition{
						at("t", rng.Int32N(60), int64(i)),
					}}, m.now)
					m.append(table, records)
				}
			}
			m.check(table, fmt.Sprintf("seed %d, step %d, %s", seed, i, what))
		}
	}
}
