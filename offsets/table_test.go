package offsets_test

import (
	"fmt"
	"maps"
	"math"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// logged is a table with its log; everything that it returns is committed at once.
type logged struct {
	*testing.T
	*offsets.Table
	records []offsets.Record
}

func newLogged(t *testing.T) *logged {
	return &logged{T: t, Table: offsets.NewTable(offsets.DefaultMaxMetadata)}
}

func (l *logged) append(records ...offsets.Record) {
	for _, rec := range records {
		l.Apply(int64(len(l.records)), rec.Key, rec.Value)
		l.records = append(l.records, rec)
	}
	l.Committed(int64(len(l.records)))
}

// reload is what a restart makes of it.
func (l *logged) reload() *logged {
	again := newLogged(l.T)
	again.append(l.records...)
	return again
}

func (l *logged) commit(now time.Time, req offsets.CommitRequest) []offsets.Code {
	records, codes := l.Commit(&req, now)
	l.append(records...)
	return codes
}

func (l *logged) sweep(now time.Time, facts offsets.Facts) []offsets.Record {
	records, more := l.Sweep(now, facts)
	if more {
		l.Error("a sweep that is not done")
	}
	l.append(records...)
	return records
}

// at says what is served: offset and metadata, or "none".
func (l *logged) at(group, topic string, partition int32) string {
	v, found := l.Fetch(group, topic, uuid.UUID{}, partition)
	if !found {
		return "none"
	}
	return strings.TrimSpace(fmt.Sprint(v.Offset, " ", v.Metadata))
}

func (l *logged) want(what, group, topic string, partition int32, want string) {
	l.Helper()
	if got := l.at(group, topic, partition); got != want {
		l.Errorf("%s: %s %s-%d is %.40s, want %.40s", what, group, topic, partition, got, want)
	}
}

func at(topic string, partition int32, offset int64) offsets.CommitPartition {
	return offsets.CommitPartition{Topic: topic, Partition: partition, Offset: offset, LeaderEpoch: -1, Timestamp: -1}
}

func request(group string, partitions ...offsets.CommitPartition) offsets.CommitRequest {
	return offsets.CommitRequest{Group: group, Retention: -1, Partitions: partitions}
}

func nobody(string) offsets.Members { return offsets.Members{Known: true} }

func subscribers(topics ...string) func(string) offsets.Members {
	return func(string) offsets.Members {
		return offsets.Members{Known: true, Some: true, Subscribed: func(topic string) bool { return slices.Contains(topics, topic) }}
	}
}

var start = time.UnixMilli(1_796_009_000_000)

// unfold reads hex in which (6d*5000) is byte 6d 5000 times.
func unfold(t *testing.T, s string) []byte {
	s = regexp.MustCompile(`\(([0-9a-f]+)\*(\d+)\)`).ReplaceAllStringFunc(s, func(m string) string {
		unit, count, _ := strings.Cut(strings.Trim(m, "()"), "*")
		n, err := strconv.Atoi(count)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Repeat(unit, n)
	})
	return unhex(t, s)
}

// exchange is a request to a 0.8.2.2 and what it answered.
type exchange struct {
	Name        string
	RequestHex  string `json:"request_hex"`
	ResponseHex string `json:"response_hex"`
}

// replay gives a recorded commit to a table and compares the codes.
func (l *logged) replay(x exchange) {
	l.Helper()
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Version = 1
	const header = 4 + 2 + 2 + 4 + 2 + len("c1")
	if err := req.ReadFrom(unfold(l.T, x.RequestHex)[header:]); err != nil {
		l.Fatalf("%s: %v", x.Name, err)
	}
	ours := offsets.CommitRequest{Group: req.Group, Retention: -1}
	for _, topic := range req.Topics {
		for _, p := range topic.Partitions {
			part := offsets.CommitPartition{Topic: topic.Topic, Partition: p.Partition, Offset: p.Offset, LeaderEpoch: -1, Timestamp: p.Timestamp}
			if p.Metadata != nil {
				part.Metadata = *p.Metadata
			}
			ours.Partitions = append(ours.Partitions, part)
		}
	}
	got := map[string]offsets.Code{}
	for i, code := range l.commit(start, ours) {
		if p := ours.Partitions[i]; code != offsets.CodeSuperseded {
			name := fmt.Sprintf("%s-%d", p.Topic, p.Partition)
			if _, again := got[name]; again {
				l.Errorf("%s: %s is answered twice", x.Name, name)
			}
			got[name] = code
		}
	}
	resp := kmsg.NewPtrOffsetCommitResponse()
	resp.Version = 1
	if err := resp.ReadFrom(unfold(l.T, x.ResponseHex)[8:]); err != nil {
		l.Fatalf("%s: %v", x.Name, err)
	}
	want := map[string]offsets.Code{}
	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			want[fmt.Sprintf("%s-%d", topic.Topic, p.Partition)] = offsets.Code(p.ErrorCode)
		}
	}
	if !reflect.DeepEqual(got, want) {
		l.Errorf("%s: %v, and 0.8.2.2 answered %v", x.Name, got, want)
	}
}

// Commits get the codes that 0.8.2.2 gave, and leave the records that it left.
func TestCommitsOf082(t *testing.T) {
	var file struct {
		Requests []exchange
		Commits  []exchange
		Log      []record082
	}
	golden(t, "kafka-0.8.2.2.json", &file)
	l := newLogged(t)
	for _, x := range file.Requests {
		l.replay(x)
	}
	theirs := file.Log[:len(file.Log)-1] // the last is the tombstone of the expiry
	if len(l.records) != len(theirs) {
		t.Fatalf("%d records, of 0.8.2.2 %d", len(l.records), len(theirs))
	}
	// Inside one request the order is free: 0.8.2.2 had that of a hash.
	index := func(key offsets.Key, offset int64) int {
		return slices.IndexFunc(theirs, func(rec record082) bool {
			return rec.Key.Group == key.Group && rec.Key.Topic == key.Topic && rec.Key.Partition == key.Partition && rec.Value.Offset == offset
		})
	}
	for i, rec := range l.records {
		key, _ := offsets.ReadKey(rec.Key)
		value, err := offsets.ReadValue(rec.Value)
		at := index(key, value.Offset)
		if err != nil || at < 0 {
			t.Errorf("record %d: %v %v, %v: there is none such of 0.8.2.2", i, key, value, err)
			continue
		}
		want := theirs[at].Value
		if value.Metadata != want.Metadata || value.Timestamp != want.Timestamp || value.Expiry != offsets.NoExpiry {
			t.Errorf("record %d: %v %+v, of 0.8.2.2 %+v", i, key, value, *want)
		}
	}

	// Its expiry check deleted the one with timestamp 0, and no other.
	deleted := l.sweep(time.UnixMilli(1796009978839).Add(time.Minute), offsets.Facts{Retention: 24 * time.Hour, Members: nobody})
	last := file.Log[len(file.Log)-1]
	if len(deleted) != 1 || deleted[0].Value != nil {
		t.Fatalf("deleted: %s", show(deleted))
	}
	if key, err := offsets.ReadKey(deleted[0].Key); err != nil || key.Topic != last.Key.Topic || key.Partition != last.Key.Partition {
		t.Errorf("deleted: %v, %v", key, err)
	}

	// The log of 0.8.2.2 itself: what is served after it has loaded that.
	l = newLogged(t)
	for _, rec := range file.Log {
		r := offsets.Record{Key: unhex(t, rec.KeyHex)}
		if rec.ValueHex != nil {
			r.Value = unhex(t, *rec.ValueHex)
		}
		l.append(r)
	}
	for partition, want := range []string{"7 a", "10", "5", "none"} {
		l.want("log of 0.8.2.2", "golden", "topic1", int32(partition), want)
	}
	l.want("log of 0.8.2.2", "golden", "pay.ments_x", 2, "1099511627776 é")

	l = newLogged(t)
	for _, x := range file.Commits {
		l.replay(x)
	}
	l.want("duplicates", "group1", "topic1", 0, "72")
	l.want("metadata-5000", "group1", "topic1", 1, "61 ok")
	l.want("offset-minus-1", "group1", "topic1", 2, "-1")
	l.want("unknown-topic", "group1", "nosuch", 0, "9")
	l.want("partition-does-not-exist", "group1", "topic1", 77, "9")
}

// What 4.4 wrote for groups of every protocol is loaded; what is not of offsets is
// counted.
func TestLoadOf44(t *testing.T) {
	var kinds []record44
	golden(t, "kafka-4.4.json", &kinds)
	l := newLogged(t)
	others := int64(0)
	for _, kind := range kinds {
		for _, ex := range kind.Examples {
			rec := offsets.Record{Key: unhex(t, ex.Key)}
			if ex.Value != nil {
				rec.Value = unhex(t, *ex.Value)
			}
			l.append(rec)
			if kind.KeyType > 2 {
				others++
			}
		}
	}
	if s := l.Stats(); s.Offsets != 2 || s.Groups != 2 || s.Skipped != others || s.Bad != 0 || others < 10 {
		t.Errorf("%+v, and %d records of other things", s, others)
	}
	l.want("4.4", "gre", "orders", 0, "27 LDa4ymY_cSJ06a-WAe71eA==")
	l.want("4.4, deleted", "gk", "jobs", 0, "none")
	if v, _ := l.Fetch("gtx", "orders", uuid.MustParse("bcfcbb33-f6b9-4f3a-aa94-dd713f3063f0"), 1); v.Offset != 10 || v.LeaderEpoch != -1 {
		t.Errorf("gtx: %+v", v)
	}
}

// Field case 22: the limit is exact, counts UTF-16 code units, and is that of each
// partition; what is refused leaves the old value. 0.8.2 served the refused one (F-29).
func TestCase22(t *testing.T) {
	l := newLogged(t)
	l.commit(start, request("g", at("t", 1, 5)))
	p := func(partition int32, metadata string) offsets.CommitPartition {
		c := at("t", partition, 7)
		c.Metadata = metadata
		return c
	}
	codes := l.commit(start, request("g", p(0, strings.Repeat("m", 4096)), p(1, strings.Repeat("m", 4097)), p(2, ""), p(3, strings.Repeat("é", 4096)),
		p(4, strings.Repeat("é", 4097)), p(5, strings.Repeat("😀", 2048)), p(6, strings.Repeat("😀", 2048)+"m")))
	if want := []offsets.Code{0, 12, 0, 0, 12, 0, 12}; !slices.Equal(codes, want) {
		t.Errorf("codes %v, want %v", codes, want)
	}
	for _, l := range []*logged{l, l.reload()} {
		l.want("at the limit", "g", "t", 0, "7 "+strings.Repeat("m", 4096))
		l.want("above it", "g", "t", 1, "5")
		l.want("without", "g", "t", 2, "7")
		l.want("two bytes each", "g", "t", 3, "7 "+strings.Repeat("é", 4096))
		l.want("two bytes each, above", "g", "t", 4, "none")
		l.want("two units each", "g", "t", 5, "7 "+strings.Repeat("😀", 2048))
		l.want("two units each, above", "g", "t", 6, "none")
	}
}

// Whatever the limit, nothing is written that could not be read again.
func TestStringsBeyondTheFormat(t *testing.T) {
	l := &logged{T: t, Table: offsets.NewTable(1 << 20)}
	long := strings.Repeat("m", offsets.MaxString+1)
	p := at("t", 0, 7)
	p.Metadata = long
	q := at("t", 1, 7)
	q.Metadata = long[1:]
	if codes := l.commit(start, request("g", p, q, at(long, 0, 1))); !slices.Equal(codes, []offsets.Code{12, 0, 17}) {
		t.Error(codes)
	}
	if codes := l.commit(start, request(long, at("t", 0, 1))); !slices.Equal(codes, []offsets.Code{24}) {
		t.Error(codes)
	}
	again := l.reload()
	if s := again.Stats(); s.Offsets != 1 || s.Bad != 0 {
		t.Errorf("%+v", s)
	}
	again.want("at the limit of the format", "g", "t", 1, "7 "+long[1:])
}

// Of a partition that comes more than once the last counts, also if that is refused.
func TestDuplicates(t *testing.T) {
	l := newLogged(t)
	bad := at("t", 0, 3)
	bad.Metadata = strings.Repeat("m", 5000)
	codes := l.commit(start, request("g", at("t", 0, 1), at("u", 0, 8), at("t", 1, 2), at("t", 0, 2), at("t", 1, 4), bad))
	if want := []offsets.Code{offsets.CodeSuperseded, 0, offsets.CodeSuperseded, offsets.CodeSuperseded, 0, 12}; !slices.Equal(codes, want) {
		t.Errorf("codes %v", codes)
	}
	l.want("last refused", "g", "t", 0, "none")
	l.want("last", "g", "t", 1, "4")
	l.want("once", "g", "u", 0, "8")
	if len(l.records) != 2 {
		t.Errorf("%d records", len(l.records))
	}
}

// What the caller refuses changes nothing, and the others are committed.
func TestRefusedByTheCaller(t *testing.T) {
	l := newLogged(t)
	p := at("orders", 0, 7001)
	p.Refused = offsets.CodeUnknownPartition
	if codes := l.commit(start, request("g", p, at("pay", 0, 6))); !slices.Equal(codes, []offsets.Code{3, 0}) {
		t.Errorf("codes %v", codes)
	}
	l.want("refused", "g", "orders", 0, "none")
	l.want("accepted", "g", "pay", 0, "6")
}

// Epoch, topic id and expiry come back as they were committed, as far as the record can
// hold them.
func TestWhatIsKept(t *testing.T) {
	l := newLogged(t)
	id := uuid.New()
	p := at("t", 0, 7)
	p.LeaderEpoch, p.TopicID, p.Metadata = 4, id, "m"
	l.commit(start, request("g", p))
	q := p
	q.Partition = 1
	l.commit(start, offsets.CommitRequest{Group: "g", Retention: 5000, Partitions: []offsets.CommitPartition{q}})
	for _, l := range []*logged{l, l.reload()} {
		want := []offsets.Committed{
			{Topic: "t", Partition: 0, Value: offsets.Value{Offset: 7, LeaderEpoch: 4, Metadata: "m", Timestamp: start.UnixMilli(), Expiry: -1, TopicID: id}},
			{Topic: "t", Partition: 1, Value: offsets.Value{Offset: 7, LeaderEpoch: -1, Metadata: "m", Timestamp: start.UnixMilli(), Expiry: start.UnixMilli() + 5000}},
		}
		if all := l.All("g"); !slices.Equal(all, want) {
			t.Errorf("%+v", all)
		}
	}
}

// Field case 20: the offsets of a deleted topic go, in all groups, and are not those of
// the next topic of that name even before they have gone. 0.8.2 kept and applied them
// (F-16).
func TestCase20(t *testing.T) {
	l := newLogged(t)
	old, next := uuid.New(), uuid.New()
	of := func(id uuid.UUID, p offsets.CommitPartition) offsets.CommitPartition {
		p.TopicID = id
		return p
	}
	l.commit(start, request("g", of(old, at("orders", 0, 7000)), at("pay", 0, 5)))
	l.commit(start, request("h", of(old, at("orders", 3, 12)), at("orders", 4, 13)))
	l.Raise("h", "orders", 3, offsets.Fence{Token: 5})
	l.Raise("h", "pay", 3, offsets.Fence{Token: 5})
	if v, found := l.Fetch("g", "orders", next, 0); found {
		t.Errorf("the next topic has %+v", v)
	}
	l.commit(start, request("h", of(next, at("orders", 5, 1))))
	if v, found := l.Fetch("h", "orders", next, 4); !found || v.Offset != 13 {
		t.Errorf("committed for no topic in particular: %+v, %t", v, found)
	}
	records, more := l.DropTopic("orders", old)
	l.append(records...)
	if more || len(records) != 3 {
		t.Errorf("%d records, %t", len(records), more)
	}
	for _, l := range []*logged{l, l.reload()} {
		l.want("deleted", "g", "orders", 0, "none")
		l.want("other topic", "g", "pay", 0, "5")
		l.want("deleted", "h", "orders", 3, "none")
		l.want("deleted, without id", "h", "orders", 4, "none")
		l.want("committed to the next", "h", "orders", 5, "1")
	}
	if _, known := l.Floor("h", "orders", 3); known {
		t.Error("a floor of a deleted topic")
	}
	if _, known := l.Floor("h", "pay", 3); !known {
		t.Error("the floor of another topic is forgotten")
	}
	// A deletion that was missed is made up for, whoever subscribes; but a topic that the
	// sweep has not asked about is left alone.
	pay, unseen := uuid.New(), uuid.New()
	l.commit(start, request("h", of(pay, at("pay", 0, 9))))
	l.Raise("k", "pay", 3, offsets.Fence{Token: 5})
	groups, topics := l.Contents()
	slices.Sort(groups)
	if want := map[offsets.TopicID]bool{{Topic: "pay", ID: pay}: true, {Topic: "orders", ID: next}: true}; !maps.Equal(topics, want) || !slices.Equal(groups, []string{"g", "h", "k"}) {
		t.Errorf("contents: %v, %v", groups, topics)
	}
	l.commit(start, request("h", of(unseen, at("orders", 6, 9))))
	l.sweep(start, offsets.Facts{Retention: time.Hour, Members: subscribers("orders", "pay"),
		Former: func(topic string, id uuid.UUID) bool {
			return topics[offsets.TopicID{Topic: topic, ID: id}] && id != pay
		}})
	l.want("gone meanwhile", "h", "orders", 5, "none")
	l.want("there", "h", "pay", 0, "9")
	l.want("made since", "h", "orders", 6, "9")
	l.want("without an id", "g", "pay", 0, "5")
}

// Field case 21, the table's part: whatever the log holds, the rest is loaded. 0.8.2
// stopped at the first record that it could not read (F-27).
func TestF27LoadingPassesOverWhatItCannotRead(t *testing.T) {
	l := newLogged(t)
	group := offsets.Record{Key: unhex(t, "00020001"+"67"), Value: unhex(t, "0003"+"0008636f6e73756d6572"+"00000003"+"ffffffff"+"000001a22a847fcc"+"00000000")}
	good, _ := l.Commit(ptr(request("g", at("orders", 0, 77))), start)
	for _, rec := range []offsets.Record{
		group, {Key: group.Key}, good[0], {Key: nil, Value: good[0].Value}, {Key: []byte{0}, Value: nil}, {Key: good[0].Key, Value: []byte{}},
		{Key: good[0].Key, Value: unhex(t, "0009ffff")}, {Key: unhex(t, "7fff00"), Value: good[0].Value}, {Key: group.Key, Value: []byte{0, 3, 0}},
		{Key: group.Key, Value: []byte{0, 9}}, {Key: unhex(t, "0001000167000174"+"00000003"), Value: nil},
	} {
		l.append(rec)
	}
	l.want("the good one", "g", "orders", 0, "77")
	if s := l.Stats(); s.Offsets != 1 || s.Bad != 4 || s.Skipped != 3 {
		t.Errorf("%+v", s)
	}
}

// Readers see what is committed, deciders all of it.
func TestServedIsCommitted(t *testing.T) {
	l := &logged{T: t, Table: offsets.NewTable(offsets.DefaultMaxMetadata)}
	apply := func(at int64, records []offsets.Record) {
		for i, rec := range records {
			l.Apply(at+int64(i), rec.Key, rec.Value)
		}
	}
	first, _ := l.Commit(ptr(request("g", at("t", 0, 1))), start)
	apply(10, first)
	l.want("not committed", "g", "t", 0, "none")
	if groups := l.Groups(); len(groups) != 0 || len(l.All("g")) != 0 || !l.Has("g") {
		t.Errorf("groups %v", groups)
	}
	l.Committed(10)
	l.want("the watermark is at it", "g", "t", 0, "none")
	second, _ := l.Commit(ptr(request("g", at("t", 0, 2))), start)
	apply(11, second)
	l.Committed(11)
	l.want("the first is committed", "g", "t", 0, "1")
	apply(12, l.Delete("g", []registry.TopicPartition{{Topic: "t", Number: 0}}))
	if l.Has("g") || len(l.Delete("g", []registry.TopicPartition{{Topic: "t", Number: 0}})) != 0 {
		t.Error("deleted, and still there")
	}
	l.want("the deletion is not committed", "g", "t", 0, "1")
	l.Revert(12)
	l.Committed(12)
	l.want("the deletion is taken back", "g", "t", 0, "2")
	l.Revert(0)
	l.want("what is committed stays", "g", "t", 0, "2")
}

func ptr[T any](v T) *T { return &v }

// Each offset is deleted once, and the record of the group with the last.
func TestDelete(t *testing.T) {
	l := newLogged(t)
	req := request("g", at("t", 0, 1), at("t", 1, 1), at("u", 0, 1))
	req.Members = true
	l.commit(start, req)
	l.Raise("g", "t", 0, offsets.Fence{Token: 1})
	zero := registry.TopicPartition{Topic: "t", Number: 0}
	records := l.Delete("g", []registry.TopicPartition{zero, zero, zero, {Topic: "t", Number: 7}, {Topic: "v", Number: 0}})
	if len(records) != 1 || len(l.Delete("h", []registry.TopicPartition{zero})) != 0 {
		t.Errorf("deleted: %s", show(records))
	}
	l.append(records...)
	records, more := l.DeleteGroup("g")
	if len(records) != 3 || more || l.Floors() != 0 {
		t.Errorf("deleted: %s, %t, %d floors", show(records), more, l.Floors())
	}
	l.append(records...)
	if records, _ := l.DeleteGroup("g"); len(records) != 0 || l.Has("g") || l.reload().Left() != 0 {
		t.Errorf("deleted again: %s", show(records))
	}
}

// A deletion or a sweep comes in pieces that fit a batch.
func TestDeletionInPieces(t *testing.T) {
	for name, step := range map[string]func(*logged) ([]offsets.Record, bool){
		"group": func(l *logged) ([]offsets.Record, bool) { return l.DeleteGroup("g") },
		"topic": func(l *logged) ([]offsets.Record, bool) { return l.DropTopic("t", uuid.UUID{}) },
		"sweep": func(l *logged) ([]offsets.Record, bool) {
			return l.Sweep(start.Add(time.Hour), offsets.Facts{Retention: time.Minute, Members: nobody})
		},
	} {
		l := newLogged(t)
		req := request("g")
		for p := range int32(offsets.MaxTombstones + 5) {
			req.Partitions = append(req.Partitions, at("t", p, 1))
		}
		l.commit(start, req)
		calls := 0
		for more := true; more; calls++ {
			var records []offsets.Record
			records, more = step(l)
			if len(records) > offsets.MaxTombstones+1 {
				t.Errorf("%s: %d records", name, len(records))
			}
			l.append(records...)
		}
		if s := l.Stats(); s.Offsets != 0 || calls != 2 {
			t.Errorf("%s: %+v after %d calls", name, s, calls)
		}
	}
}

// Nothing in a log brings a table down, and what it made of one it makes of it again.
func FuzzApply(f *testing.F) {
	rec := offsets.AppendKey(nil, offsets.Key{Group: "g", Topic: "t", Partition: 1})
	f.Add(rec, offsets.AppendValue(nil, offsets.Value{Offset: 1, Metadata: "m", Timestamp: 5, Expiry: 7}), uint8(3))
	f.Add(rec, []byte(nil), uint8(1))
	f.Add([]byte{0, 2, 0, 1, 'g'}, []byte("\x00\x03\x00\x08consumer\x00\x00\x00\x01\xff\xff\xff\xff\x00\x00\x00\x00\x00\x00\x00\x05\x00\x00\x00\x00"), uint8(2))
	f.Fuzz(func(t *testing.T, key, value []byte, how uint8) {
		table := offsets.NewTable(offsets.DefaultMaxMetadata)
		if how&1 > 0 {
			table.Committed(2)
		}
		table.Apply(1, key, value)
		if how&2 > 0 {
			table.Apply(2, key, nil)
			table.Revert(2)
		}
		table.Committed(3)
		again := offsets.NewTable(offsets.DefaultMaxMetadata)
		again.Apply(1, key, value)
		again.Committed(2)
		groups := table.Groups()
		if !slices.Equal(groups, again.Groups()) {
			t.Errorf("groups %q and %q", groups, again.Groups())
		}
		for _, group := range groups {
			if !slices.Equal(table.All(group), again.All(group)) {
				t.Errorf("%v and %v", table.All(group), again.All(group))
			}
		}
		table.Sweep(start, offsets.Facts{Retention: time.Minute, Members: nobody})
	})
}

// What a commit takes is bound by what it stores: one request names a long group and the
// same partition, or partitions that are not there, very often.
func TestRefusedPartitionsTakeNoRoom(t *testing.T) {
	const n = 10_000
	same, unknown := make([]offsets.CommitPartition, n), make([]offsets.CommitPartition, n)
	for i := range n {
		same[i], unknown[i] = at("t", 0, int64(i)), at("t", int32(i), 1)
		unknown[i].Refused = offsets.CodeUnknownPartition
	}
	wide := make([]offsets.CommitPartition, n)
	for i := range n {
		wide[i] = at("t", int32(i), 1)
	}
	for what, req := range map[string]offsets.CommitRequest{
		"one partition, often": request(strings.Repeat("g", offsets.MaxString), same...),
		"unknown partitions":   request(strings.Repeat("g", offsets.MaxString), unknown...),
		"no name of a group":   request(strings.Repeat("g", 2*offsets.MaxString), wide...),
	} {
		l := newLogged(t)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		l.Commit(&req, start)
		runtime.ReadMemStats(&after)
		if took := after.TotalAlloc - before.TotalAlloc; took > 16<<20 {
			t.Errorf("%s: %d bytes", what, took)
		}
	}
}

// A record of a group that has bytes too many changes nothing.
func TestMalformedGroupRecordChangesNothing(t *testing.T) {
	l := newLogged(t)
	p := fenced(at("t", 0, 1), 10, 1, 10)
	req := request("g", p)
	records, _ := l.Commit(&req, start)
	l.append(records...)
	group := records[len(records)-1]
	l.append(offsets.Record{Key: append(slices.Clone(group.Key), 0)}) // the group never had members
	if s := l.Stats(); s.Bad != 1 || len(l.Seen("g")) != 0 {
		t.Errorf("%+v, %d records", s, len(l.Seen("g")))
	}
}

// A time below 0 stays what the client has sent; only -1 means now.
func TestTimesBefore1970(t *testing.T) {
	l := newLogged(t)
	for sent, want := range map[int64]int64{-2: -2, -1: start.UnixMilli(), 0: 0, math.MinInt64: math.MinInt64} {
		p := at("t", 0, 1)
		p.Timestamp = sent
		l.commit(start, request("g", p))
		if v, _ := l.Fetch("g", "t", uuid.UUID{}, 0); v.Timestamp != want {
			t.Errorf("%d became %d, want %d", sent, v.Timestamp, want)
		}
	}
}
