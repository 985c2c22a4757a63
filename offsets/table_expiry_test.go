package offsets_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Field case 16: a timestamp of 0 is 1970, one of -1 is now; each counts from its own. That
// 0 is gone at the next sweep is what 0.8.2 did, too (F-25).
func TestCase16(t *testing.T) {
	l := newLogged(t)
	p := func(partition int32, offset, timestamp int64) offsets.CommitPartition {
		c := at("t", partition, offset)
		c.Timestamp = timestamp
		return c
	}
	l.commit(start, request("g", p(0, 5, 0), p(1, 6, -1), p(2, 7, start.Add(-9*time.Minute).UnixMilli())))
	for _, l := range []*logged{l, l.reload()} {
		if v, _ := l.Fetch("g", "t", [16]byte{}, 1); v.Timestamp != start.UnixMilli() {
			t.Errorf("stored time %d", v.Timestamp)
		}
		facts := offsets.Facts{Retention: 10 * time.Minute, Members: nobody}
		for _, c := range []struct {
			after time.Duration
			want  [3]string
		}{
			{time.Second, [3]string{"none", "6", "7"}},
			{59 * time.Second, [3]string{"none", "6", "7"}},
			{61 * time.Second, [3]string{"none", "6", "none"}},
			{599 * time.Second, [3]string{"none", "6", "none"}},
			{601 * time.Second, [3]string{"none", "none", "none"}},
		} {
			l.sweep(start.Add(c.after), facts)
			for p, want := range c.want {
				l.want(c.after.String(), "g", "t", int32(p), want)
			}
		}
	}
}

// Field case 18: a stored expiry of -1 is none.
func TestCase18(t *testing.T) {
	l := newLogged(t)
	value := offsets.Value{Offset: 900, Timestamp: start.Add(-time.Hour).UnixMilli(), Expiry: 1}
	raw := offsets.AppendValue(nil, value)
	copy(raw[len(raw)-8:], unhex(t, "ffffffffffffffff"))
	l.append(offsets.Record{Key: offsets.AppendKey(nil, offsets.Key{Group: "g", Topic: "orders"}), Value: raw})
	facts := offsets.Facts{Retention: 24 * time.Hour, Members: nobody}
	if records := l.sweep(start, facts); len(records) != 0 {
		t.Errorf("written: %s", show(records))
	}
	l.want("stored without expiry", "g", "orders", 0, "900")
	l.sweep(start.Add(23*time.Hour), facts)
	l.want("24 h after the commit", "g", "orders", 0, "none")
}

// Field case 19, in all three runs, and each with a restart before every sweep: a group with
// members keeps its offsets, and their clock starts when it has none. 0.8.2 went by the age
// of the commit alone (F-24).
func TestCase19(t *testing.T) {
	for _, restart := range []bool{false, true} {
		members := subscribers("orders")
		sweep := func(l *logged, after time.Duration, members func(string) offsets.Members) *logged {
			if restart {
				l = l.reload()
			}
			l.sweep(start.Add(after), offsets.Facts{Retention: 2 * time.Minute, Members: members})
			return l
		}
		l := newLogged(t)
		req := request("g", at("orders", 0, 50))
		req.Members = true
		l.commit(start, req)
		for after := time.Duration(0); after < 60*time.Minute; after += time.Minute {
			l = sweep(l, after, members)
			l.want("it has members", "g", "orders", 0, "50")
		}
		l = sweep(l, 60*time.Minute, nobody)
		l = sweep(l, 61*time.Minute, nobody)
		l.want("without members for 1 min", "g", "orders", 0, "50")
		l = sweep(l, 63*time.Minute, nobody)
		l.want("without members for 3 min", "g", "orders", 0, "none")
		if groups := l.Groups(); len(groups) != 0 {
			t.Errorf("there are groups %v", groups)
		}
		if l = l.reload(); l.Left() != 0 {
			t.Errorf("%d things are left of the group in its log", l.Left())
		}

		l = newLogged(t)
		l.commit(start, request("g", at("orders", 0, 50)))
		l = sweep(l, 10*time.Minute, func(string) offsets.Members { return offsets.Members{} })
		l.want("who is in it is not known", "g", "orders", 0, "50")
		l = sweep(l, 10*time.Minute, func(string) offsets.Members { return offsets.Members{Known: true, Some: true} })
		l.want("what they subscribe to is not known", "g", "orders", 0, "50")

		l = newLogged(t)
		l.commit(start, request("g", at("retired", 0, 40), at("orders", 0, 50)))
		l = sweep(l, 3*time.Minute, members)
		l.want("subscribed", "g", "orders", 0, "50")
		l.want("nobody subscribes to it", "g", "retired", 0, "none")
	}
}

// Of a group whose members left while nobody looked, the clock starts when that is seen,
// however long ago they may have gone.
func TestMembersLeftWhileTheTableWasDown(t *testing.T) {
	for name, seen := range map[string]func(*logged){
		"a commit of a member": func(l *logged) {
			req := request("g", at("orders", 1, 1))
			req.Members = true
			l.commit(start, req)
		},
		"a commit with a fence": func(l *logged) {
			l.commit(start, request("g", fenced(at("orders", 1, 1), 10, 0, 10)))
		},
		"a sweep": func(l *logged) {
			l.sweep(start, offsets.Facts{Retention: 10 * time.Minute, Members: subscribers("orders")})
		},
		"a fetch": func(l *logged) { l.append(l.Seen("g")...) },
	} {
		l := newLogged(t)
		l.commit(start, request("g", at("orders", 0, 50)))
		if seen(l); len(l.Seen("g")) != 0 {
			t.Errorf("%s: the log does not say so", name)
		}
		l = l.reload()
		facts := offsets.Facts{Retention: 10 * time.Minute, Members: nobody}
		l.sweep(start.Add(time.Hour), facts)
		l = l.reload()
		l.sweep(start.Add(69*time.Minute), facts)
		l.want(name+", 9 min after they were found gone", "g", "orders", 0, "50")
		l.sweep(start.Add(70*time.Minute), facts)
		l.want(name+", 10 min after", "g", "orders", 0, "none")
	}
	l := newLogged(t)
	if len(l.Seen("g")) != 0 {
		t.Error("a group that is not there is written")
	}
	l.commit(start, request("g", at("t", 0, 1)))
	for i, rec := range l.Delete("g", []registry.TopicPartition{{Topic: "t", Number: 0}}) {
		l.Apply(int64(100+i), rec.Key, rec.Value)
	}
	if len(l.Seen("g")) != 0 {
		t.Error("a group without offsets is written")
	}
}

// A commit after the members have left counts from itself, and one of before from then.
func TestCommitAfterTheMembers(t *testing.T) {
	l := newLogged(t)
	facts := offsets.Facts{Retention: 10 * time.Minute, Members: subscribers("orders")}
	l.commit(start, request("g", at("orders", 0, 50)))
	l.sweep(start, facts)
	facts.Members = nobody
	l.sweep(start.Add(time.Minute), facts)
	l.commit(start.Add(5*time.Minute), request("g", at("orders", 1, 51)))
	l.sweep(start.Add(12*time.Minute), facts)
	l.want("before", "g", "orders", 0, "none")
	l.want("after", "g", "orders", 1, "51")
	l.sweep(start.Add(15*time.Minute), facts)
	l.want("after", "g", "orders", 1, "none")
}

// A commit may ask how long it is kept, longer or shorter than others; while the group has
// members, and from when they left, that counts like any retention.
func TestRetentionOfACommit(t *testing.T) {
	l := newLogged(t)
	short := offsets.CommitRequest{Group: "g", Retention: 60_000, Partitions: []offsets.CommitPartition{at("t", 0, 1)}}
	long := offsets.CommitRequest{Group: "g", Retention: 3_600_000, Partitions: []offsets.CommitPartition{at("t", 1, 2)}}
	forever := offsets.CommitRequest{Group: "g", Retention: 1<<63 - 1, Partitions: []offsets.CommitPartition{at("t", 2, 3)}}
	l.commit(start, short)
	l.commit(start, long)
	l.commit(start, forever)
	none := offsets.CommitRequest{Group: "h", Retention: 0, Partitions: []offsets.CommitPartition{at("t", 0, 1)}}
	l.commit(start, none)
	l = l.reload()
	l.want("not swept yet", "h", "t", 0, "1")
	l.sweep(start, offsets.Facts{Retention: 10 * time.Minute, Members: nobody})
	l.want("not to be kept", "h", "t", 0, "none")
	l.want("to be kept", "g", "t", 0, "1")
	sweep := func(after time.Duration, members func(string) offsets.Members) {
		l.sweep(start.Add(after), offsets.Facts{Retention: 10 * time.Minute, Members: members})
	}
	sweep(5*time.Minute, subscribers("t"))
	l.want("it has members", "g", "t", 0, "1")
	sweep(6*time.Minute, nobody)
	sweep(6*time.Minute+59*time.Second, nobody)
	l.want("59 s without", "g", "t", 0, "1")
	sweep(7*time.Minute, nobody)
	l.want("60 s without", "g", "t", 0, "none")
	sweep(65*time.Minute, nobody)
	l.want("59 min without", "g", "t", 1, "2")
	sweep(66*time.Minute, nobody)
	l.want("1 h without", "g", "t", 1, "none")
	sweep(1000*24*time.Hour, nobody)
	l.want("for ever", "g", "t", 2, "3")
}

// A sweep decides by the newest state: a fresh commit is not deleted for the old one, also
// if it is not committed yet. In 0.8.2 the two could meet (F-28).
func TestF28ExpiryMeetsAFreshCommit(t *testing.T) {
	l := newLogged(t)
	l.commit(start, request("g", at("t", 0, 1), at("t", 1, 1)))
	records, _ := l.Commit(ptr(request("g", at("t", 0, 2))), start.Add(time.Hour))
	l.Apply(100, records[0].Key, records[0].Value)
	records, _ = l.Sweep(start.Add(time.Hour), offsets.Facts{Retention: time.Minute, Members: nobody})
	if len(records) != 1 {
		t.Fatalf("deleted: %s", show(records))
	}
	if key, err := offsets.ReadKey(records[0].Key); err != nil || key.Partition != 1 {
		t.Errorf("deleted: %v, %v", key, err)
	}
}

// The record of a group is understood in every version that Kafka has written: with members
// its offsets are kept, without from when they left, and without a protocol it is one that
// only commits.
func TestGroupRecords(t *testing.T) {
	var kinds []record44
	golden(t, "kafka-4.4.json", &kinds)
	i := slices.IndexFunc(kinds, func(kind record44) bool { return kind.Record == "GroupMetadata" })
	key, left := unhex(t, "0002000167"), fmt.Sprintf("%016x", start.Add(50*time.Minute).UnixMilli())
	consumer, tail := "0008"+"636f6e73756d6572"+"00000003", "ffffffff"
	for _, c := range []struct {
		name, value string
		kept        bool
	}{
		{"4.4, members", *kinds[i].Examples[1].Value, true},
		{"4.4, only commits", *kinds[i].Examples[0].Value, false},
		{"0", "0000" + consumer + tail + "00000000", true},
		{"1", "0001" + consumer + tail + "00000000", true},
		{"1, a member", "0001" + consumer + tail + "00000001" + "0001", true},
		{"2, left 50 min ago", "0002" + consumer + tail + left + "00000000", true},
		{"2, left at once", "0002" + consumer + tail + fmt.Sprintf("%016x", start.UnixMilli()) + "00000000", false},
		{"3, left 50 min ago", "0003" + consumer + tail + left + "00000000", true},
		{"3, left at once", "0003" + consumer + tail + fmt.Sprintf("%016x", start.UnixMilli()) + "00000000", false},
		{"3, of a time not known", "0003" + consumer + tail + "fffffffffffffffe" + "00000000", true},
		{"4, left 50 min ago", "0004" + "09" + "636f6e73756d6572" + "00000003" + "0000" + left + "01" + "00", true},
		{"4, a member", "0004" + "09" + "636f6e73756d6572" + "00000003" + "0000" + left + "02" + "0001", true},
		{"4, only commits", "0004" + "01" + "00000003" + "0000" + left + "01" + "00", false},
		{"5", "0005" + consumer, false},
		{"cut off", "0003" + consumer + tail + left, false},
		{"cut off", "0003" + "7fff" + "636f", false},
		{"cut off", "0004" + "ffffff0f", false},
	} {
		l := newLogged(t)
		l.commit(start, request("g", at("t", 0, 1)))
		l.append(offsets.Record{Key: key, Value: unhex(t, c.value)})
		l.sweep(start.Add(time.Hour), offsets.Facts{Retention: 30 * time.Minute, Members: nobody})
		want := "none"
		if c.kept {
			want = "1"
		}
		l.want("version "+c.name, "g", "t", 0, want)
	}
}

// Times that cannot be are never taken for a reason to delete too early, or to fail.
func TestOddTimes(t *testing.T) {
	l := newLogged(t)
	p := func(partition int32, timestamp int64) offsets.CommitPartition {
		c := at("t", partition, 1)
		c.Timestamp = timestamp
		return c
	}
	l.commit(start, request("g", p(0, start.Add(time.Hour).UnixMilli()), p(1, 1<<63-1), p(2, -1<<63), p(3, -2)))
	l.sweep(start.Add(30*time.Minute), offsets.Facts{Retention: 10 * time.Minute, Members: nobody})
	for partition, want := range []string{"1", "1", "none", "none"} {
		l.want("odd time", "g", "t", int32(partition), want)
	}
}
