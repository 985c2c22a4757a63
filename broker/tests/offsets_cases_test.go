//go:build integration

package tests

import (
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// few is config, which has few coordinators, with changes.
func few(t testing.TB, change ...func(*broker.Config)) broker.Config {
	cfg := config(t)
	for _, f := range change {
		f(&cfg)
	}
	return cfg
}

// coordinating starts a daemon that has loaded the offsets of group g, with topics.
func coordinating(t testing.TB, cfg broker.Config, topics map[string]int32) (*broker.Daemon, registry.Store, *socket) {
	t.Helper()
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	for name, partitions := range topics {
		create(t, st, name, partitions, cfg.ID)
		shown(t, d, name)
	}
	coordinated(t, d, "g")
	settled(t, d, "g")
	return d, st, dial(t, d)
}

// stopped is a daemon's data after it has stopped, where records can be put in.
type stopped struct {
	t   testing.TB
	cfg broker.Config
	id  uuid.UUID // of __consumer_offsets
}

// stop has a daemon make the topic of offsets, and stops it.
func stop(t testing.TB, cfg broker.Config, topics map[string]int32) *stopped {
	t.Helper()
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	for name, partitions := range topics {
		create(t, st, name, partitions, cfg.ID)
		shown(t, d, name)
	}
	coordinated(t, d, "g")
	settled(t, d, "g")
	kv := keys(t, st, "/brokers/topics/")[registry.Root("").Topic("__consumer_offsets")]
	_, rec, _, err := registry.Root("").ParseTopic(kv)
	must(t, err)
	must(t, d.Close())
	return &stopped{t: t, cfg: cfg, id: rec.ID()}
}

// write appends records to the partition of a group.
func (s *stopped) write(group string, records ...offsets.Record) {
	s.t.Helper()
	n := offsets.PartitionOf(group, s.cfg.OffsetsTopicPartitions)
	dirs, err := filepath.Glob(filepath.Join(s.cfg.DataDir, "*", fmt.Sprint("__consumer_offsets-", n)))
	must(s.t, err)
	if len(dirs) != 1 {
		s.t.Fatalf("directories of partition %d: %v", n, dirs)
	}
	p, _, err := partition.OpenLocal(partition.LocalOptions{Dir: dirs[0], TopicID: storage.TopicID(s.id)})
	must(s.t, err)
	for chunk := range slices.Chunk(records, 5000) {
		_, err = p.Append(recordBatch(chunk))
		must(s.t, err)
	}
	must(s.t, p.Close())
}

func recordBatch(list []offsets.Record) []byte {
	var all []byte
	for i, r := range list {
		k := kmsg.Record{OffsetDelta: int32(i), Key: r.Key, Value: r.Value}
		k.Length = int32(len(k.AppendTo(nil)) - 1)
		all = k.AppendTo(all)
	}
	b := kmsg.RecordBatch{Length: int32(49 + len(all)), Magic: 2, PartitionLeaderEpoch: -1, LastOffsetDelta: int32(len(list) - 1),
		ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, NumRecords: int32(len(list)), Records: all}
	out := b.AppendTo(nil)
	binary.BigEndian.PutUint32(out[17:], crc32.Checksum(out[21:], crc32.MakeTable(crc32.Castagnoli)))
	return out
}

func ms(t time.Time) int64 { return t.UnixMilli() }

// Field case 16: a timestamp of 0 is 1970, -1 is now; the time that an offset is kept
// counts from it.
func TestCase16CommitTimes(t *testing.T) {
	t.Parallel()
	cfg := few(t, func(c *broker.Config) {
		c.OffsetsRetention, c.OffsetsRetentionCheck = time.Hour, 100*time.Millisecond
	})
	_, _, s := coordinating(t, cfg, map[string]int32{"t": 4})
	now := time.Now()
	same(t, "commit", s.commit(1, "g", at{topic: "t", offset: 5, time: 1}, at{topic: "t", number: 1, offset: 6}, at{topic: "t", number: 2, offset: 7, time: ms(now.Add(-30 * time.Minute))},
		at{topic: "t", number: 3, offset: 8, time: ms(now.Add(-time.Hour + 2*time.Second))}), map[string]int16{"t-0": 0, "t-1": 0, "t-2": 0, "t-3": 0})
	req := commitRequest(1, "g", at{topic: "t", offset: 5})
	req.Topics[0].Partitions[0].Timestamp = 0
	s.ask(req)
	all := []at{{topic: "t"}, {topic: "t", number: 1}, {topic: "t", number: 2}, {topic: "t", number: 3}}
	for _, gone := range []string{"t-0", "t-3"} {
		wait.For(t, func() string {
			got, _ := s.fetch(1, "g", all...)
			if got[gone] != (value{-1, "", 0}) {
				return fmt.Sprintf("%s is %+v", gone, got[gone])
			}
			for name, want := range map[string]value{"t-1": {6, "", 0}, "t-2": {7, "", 0}} {
				if got[name] != want {
					t.Fatalf("%s is %+v", name, got[name])
				}
			}
			return ""
		})
	}
}

// Field case 18: a stored expiry of -1 means none, also after a restart.
func TestCase18NoExpiry(t *testing.T) {
	t.Parallel()
	cfg := few(t, func(c *broker.Config) {
		c.OffsetsRetention, c.OffsetsRetentionCheck = 24*time.Hour, 100*time.Millisecond
		c.OffsetsTopicPartitions = 1
	})
	data := stop(t, cfg, map[string]int32{"orders": 1})
	committed := ms(time.Now().Add(-time.Hour))
	key := offsets.AppendKey(nil, offsets.Key{Group: "g", Topic: "orders"})
	v1 := binary.BigEndian.AppendUint64([]byte{0, 1}, 900)
	v1 = binary.BigEndian.AppendUint64(append(v1, 0, 0), uint64(committed))
	v1 = binary.BigEndian.AppendUint64(v1, 1<<64-1)
	data.write("g", offsets.Record{Key: key, Value: v1}, offsets.Record{
		Key:   offsets.AppendKey(nil, offsets.Key{Group: "canary", Topic: "orders"}),
		Value: offsets.AppendValue(nil, offsets.Value{Offset: 1, Timestamp: committed - 24*3600*1000, Expiry: offsets.NoExpiry})})
	d := daemontest.Start(t, cfg)
	settled(t, d, "g")
	s := dial(t, d)
	wait.For(t, func() string {
		got, _ := s.fetch(2, "canary")
		if len(got) > 0 {
			return "not swept yet"
		}
		return ""
	})
	got, _ := s.fetch(1, "g", at{topic: "orders"})
	same(t, "after the sweep", got, map[string]value{"orders-0": {900, "", 0}})
}

// Field case 20: what was committed for a topic goes with it.
func TestCase20DeletedTopic(t *testing.T) {
	t.Parallel()
	d, st, s := coordinating(t, few(t), map[string]int32{"orders": 2, "pay": 1})
	s.commit(7, "g", at{topic: "orders", offset: 7000}, at{topic: "pay", offset: 5})
	kept := commitRequest(2, "g", at{topic: "orders", number: 1, offset: 8000}) // in a form that has no topic id
	kept.RetentionTimeMillis = 3600_000
	s.ask(kept)
	deleteTopic(t, st, "orders")
	wait.For(t, func() string {
		if code := s.commit(7, "g", at{topic: "orders", offset: 7000})["orders-0"]; code != 3 {
			return fmt.Sprintf("commit for the deleted topic: %d", code)
		}
		return ""
	})
	same(t, "mixed commit", s.commit(7, "g", at{topic: "orders", offset: 7001}, at{topic: "pay", offset: 6}), map[string]int16{"orders-0": 3, "pay-0": 0})
	create(t, st, "orders", 2, 1)
	shown(t, d, "orders")
	wait.For(t, func() string {
		got, _ := s.fetch(7, "g", at{topic: "orders"}, at{topic: "orders", number: 1}, at{topic: "pay"})
		if got["orders-1"].offset != -1 {
			return "the offset without a topic id is still there"
		}
		same(t, "of the new topic", got, map[string]value{"orders-0": {-1, "", 0}, "orders-1": {-1, "", 0}, "pay-0": {6, "", 0}})
		return ""
	})
	all, _ := s.fetch(5, "g")
	same(t, "all", all, map[string]value{"pay-0": {6, "", 0}})
}

// Field case 22: the limit of metadata is exact, and per partition.
func TestCase22Metadata(t *testing.T) {
	t.Parallel()
	_, _, s := coordinating(t, few(t), map[string]int32{"t": 4})
	s.commit(2, "g", at{topic: "t", number: 1, offset: 9, metadata: new("old")})
	long := strings.Repeat("m", 4096)
	same(t, "commit", s.commit(2, "g", at{topic: "t", offset: 1, metadata: &long}, at{topic: "t", number: 1, offset: 2, metadata: new(long + "m")},
		at{topic: "t", number: 2, offset: 3}, at{topic: "t", number: 3, offset: 4, metadata: new("")}), map[string]int16{"t-0": 0, "t-1": 12, "t-2": 0, "t-3": 0})
	got, _ := s.fetch(2, "g")
	same(t, "fetch", got, map[string]value{"t-0": {1, long, 0}, "t-1": {9, "old", 0}, "t-2": {3, "", 0}, "t-3": {4, "", 0}})
}

// The limit is a setting, and of version 0, too.
func TestMetadataLimitIsASetting(t *testing.T) {
	t.Parallel()
	_, _, s := coordinating(t, few(t, func(c *broker.Config) { c.OffsetMetadataMaxBytes = 3 }), map[string]int32{"t": 2})
	for _, version := range []int16{0, 1, 9} {
		same(t, fmt.Sprint("version ", version), s.commit(version, "g", at{topic: "t", metadata: new("€€€")}, at{topic: "t", number: 1, metadata: new("abcd")}), map[string]int16{"t-0": 0, "t-1": 12})
	}
}

// Field case 24, a, b, d and f: commits without membership, and the empty group.
func TestCase24WithoutMembership(t *testing.T) {
	t.Parallel()
	_, _, s := coordinating(t, few(t), map[string]int32{"t": 1})
	withInstance := commitRequest(7, "g", at{topic: "t", offset: 1})
	withInstance.InstanceID = new("i-1")
	for range 2 { // absent first, then Empty
		if code := s.ask(withInstance).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode; code != 0 {
			t.Errorf("error %d", code)
		}
	}
	got, _ := s.fetch(2, "g", at{topic: "t"})
	same(t, "with an instance id", got, map[string]value{"t-0": {1, "", 0}})
	settled(t, s.daemon(), "")
	same(t, "empty group", s.commit(2, "", at{topic: "t", offset: 3}), map[string]int16{"t-0": 0})
	got, _ = s.fetch(2, "", at{topic: "t"})
	same(t, "empty group", got, map[string]value{"t-0": {3, "", 0}})
	if g := s.describe(5, ""); g.State != "Empty" || g.ErrorCode != 0 {
		t.Errorf("empty group: %+v", g)
	}
	for group, want := range map[string]int16{"g": kerr.UnknownMemberID.Code, "absent": kerr.IllegalGeneration.Code} {
		req := commitRequest(7, group, at{topic: "t", offset: 4})
		req.Generation = 5
		settled(t, s.daemon(), group)
		if code := s.ask(req).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode; code != want {
			t.Errorf("generation 5 of group %q: %d", group, code)
		}
	}
}

// Field case 25: version 0 and version 1 look at different stores.
func TestCase25TwoStores(t *testing.T) {
	t.Parallel()
	_, st, s := coordinating(t, few(t), map[string]int32{"orders": 2})
	same(t, "commit v0", s.commit(0, "g", at{topic: "orders", offset: 42, metadata: new("m1")}), map[string]int16{"orders-0": 0})
	got, _ := s.fetch(0, "g", at{topic: "orders"})
	same(t, "fetch v0", got, map[string]value{"orders-0": {42, "", 0}})
	got, _ = s.fetch(1, "g", at{topic: "orders"})
	same(t, "fetch v1", got, map[string]value{"orders-0": {-1, "", 0}})
	same(t, "commit v1", s.commit(1, "g", at{topic: "orders", number: 1, offset: 99}), map[string]int16{"orders-1": 0})
	got, _ = s.fetch(0, "g", at{topic: "orders", number: 1}, at{topic: "nope"})
	same(t, "fetch v0", got, map[string]value{"orders-1": {-1, "", 3}, "nope-0": {-1, "", 3}})
	if v := string(keys(t, st, "/consumers/")["/consumers/g/offsets/orders/1-0"].Value); v != "42" {
		t.Errorf("the registry has %q", v)
	}
}

// Field case 31: topic ids in version 10, and the place of a group's error.
func TestCase31TopicIDsAndGroupErrors(t *testing.T) {
	t.Parallel()
	c := startThree(t)
	rec := create(t, c.st, "orders", 2, 1, 2, 3)
	for _, d := range c.live {
		shown(t, d, "orders")
	}
	id := coordinated(t, c.live[1], "g")
	settled(t, c.live[id], "g")
	s, other := dial(t, c.live[id]), dial(t, c.live[id%3+1])
	req := commitRequest(10, "g", at{offset: 5})
	req.Topics[0].TopicID = rec.ID()
	unknown := kmsg.NewOffsetCommitRequestTopic()
	unknown.TopicID, unknown.Partitions = uuid.New(), req.Topics[0].Partitions
	req.Topics = append(req.Topics, unknown)
	for i, topic := range s.ask(req).(*kmsg.OffsetCommitResponse).Topics {
		if want := []int16{0, 100}[i]; topic.TopicID != req.Topics[i].TopicID || topic.Partitions[0].ErrorCode != want {
			t.Errorf("%+v", topic)
		}
	}
	got, _ := s.fetch(9, "g", at{topic: "orders"})
	same(t, "by name", got, map[string]value{"orders-0": {5, "", 0}})
	both := []at{{topic: "orders"}, {topic: "orders", number: 1}}
	got, _ = other.fetch(1, "g", both...)
	same(t, "version 1 elsewhere", got, map[string]value{"orders-0": {-1, "", 16}, "orders-1": {-1, "", 16}})
	for _, version := range []int16{2, 7, 8, 9} {
		if got, code := other.fetch(version, "g", both...); code != 16 || len(got) != 0 {
			t.Errorf("version %d elsewhere: %d, %+v", version, code, got)
		}
	}
	same(t, "commit elsewhere", other.commit(6, "g", both...), map[string]int16{"orders-0": 16, "orders-1": 16})

	fetch := kmsg.NewPtrOffsetFetchRequest()
	fetch.Version = 10
	g := kmsg.NewOffsetFetchRequestGroup()
	g.Group = "g"
	for _, topic := range [][16]byte{rec.ID(), uuid.New()} {
		g.Topics = append(g.Topics, kmsg.OffsetFetchRequestGroupTopic{TopicID: topic, Partitions: []int32{0, 1}})
	}
	everything := kmsg.NewOffsetFetchRequestGroup()
	everything.Group = "g"
	fetch.Groups = append(fetch.Groups, g, everything)
	resp := s.ask(fetch).(*kmsg.OffsetFetchResponse)
	first := resp.Groups[0].Topics
	if p := first[0].Partitions; first[0].TopicID != rec.ID() || p[0].Offset != 5 || p[1].Offset != -1 || p[0].ErrorCode+p[1].ErrorCode != 0 {
		t.Errorf("by id: %+v", first[0])
	}
	if p := first[1].Partitions; first[1].TopicID != g.Topics[1].TopicID || p[0].ErrorCode != 100 || p[0].Offset != -1 {
		t.Errorf("by an id that is not known: %+v", first[1])
	}
	if all := resp.Groups[1].Topics; len(all) != 1 || all[0].TopicID != rec.ID() || len(all[0].Partitions) != 1 || all[0].Partitions[0].Offset != 5 {
		t.Errorf("all: %+v", all)
	}
}

// Field case 62, a and e, in the topic.
func TestCase62ManyPartitionsInTheTopic(t *testing.T) {
	t.Parallel()
	_, _, s := coordinating(t, few(t), map[string]int32{"orders": 200})
	var many []at
	codes, values := map[string]int16{}, map[string]value{}
	for i := range int32(200) {
		many = append(many, at{topic: "orders", number: i, offset: int64(i)})
		codes[fmt.Sprint("orders-", i)], values[fmt.Sprint("orders-", i)] = 0, value{int64(i), "", 0}
	}
	same(t, "200 partitions", s.commit(3, "g", many...), codes)
	got, _ := s.fetch(3, "g")
	same(t, "200 partitions", got, values)
	for _, version := range []int16{1, 2, 8} {
		same(t, "twice", s.commit(version, "g", at{topic: "orders", offset: 5}, at{topic: "orders", offset: 9}), map[string]int16{"orders-0": 0})
		got, _ = s.fetch(version, "g", at{topic: "orders"})
		same(t, "twice", got, map[string]value{"orders-0": {9, "", 0}})
	}
}

// What Kafka 0.8.2.2 and 4.4 wrote into their logs is served after a load.
func TestReadsTheOffsetsThatKafkaWrote(t *testing.T) {
	t.Parallel()
	cfg := few(t, func(c *broker.Config) { c.OffsetsTopicPartitions, c.OffsetsRetention = 1, 100*365*24*time.Hour })
	data := stop(t, cfg, map[string]int32{"topic1": 4, "pay.ments_x": 4})
	var old struct {
		Log []struct {
			Key   string  `json:"key_hex"`
			Value *string `json:"value_hex"`
		}
	}
	b, err := os.ReadFile("../../offsets/testdata/kafka-0.8.2.2.json")
	must(t, err)
	must(t, json.Unmarshal(b, &old))
	unhex := func(text string) []byte {
		b, err := hex.DecodeString(text)
		must(t, err)
		return b
	}
	var records []offsets.Record
	for _, r := range old.Log {
		rec := offsets.Record{Key: unhex(r.Key)}
		if r.Value != nil {
			rec.Value = unhex(*r.Value)
		}
		records = append(records, rec)
	}
	var recent []struct {
		Examples []struct {
			Key   string
			Value *string
		}
	}
	b, err = os.ReadFile("../../offsets/testdata/kafka-4.4.json")
	must(t, err)
	must(t, json.Unmarshal(b, &recent))
	for _, kind := range recent {
		for _, r := range kind.Examples {
			rec := offsets.Record{Key: unhex(r.Key)}
			if r.Value != nil {
				rec.Value = unhex(*r.Value)
			}
			records = append(records, rec)
		}
	}
	data.write("g", records...)
	d := daemontest.Start(t, cfg)
	settled(t, d, "golden")
	s := dial(t, d)
	var all []recording
	b, err = os.ReadFile("../testdata/wire-0.8.2.json")
	must(t, err)
	must(t, json.Unmarshal(b, &all))
	for _, r := range all {
		if r.Name == "offsetfetch-v1/golden-after-reload" {
			got, err := s.exchange(unfold(r.Request))
			must(t, err)
			if want := r.Response[8:]; hex.EncodeToString(got) != want {
				t.Errorf("0.8.2.2's log\n got %x\nwant %s", got, want)
			}
		}
	}
	got, _ := s.fetch(2, "golden", at{topic: "pay.ments_x", number: 2})
	same(t, "0.8.2.2's log", got, map[string]value{"pay.ments_x-2": {1099511627776, "é", 0}})
	onlyRecord := []string{"app-classic", "gsv", "gv", "perf-consumer-30255"} // Kafka's examples of group records
	for _, group := range s.groups() {
		if values, code := s.fetch(2, group); code != 0 || (len(values) == 0) != slices.Contains(onlyRecord, group) && group != "golden" {
			t.Errorf("group %s: %d %v", group, code, values)
		}
	}
	if groups := s.groups(); !slices.Contains(groups, "golden") || !slices.Contains(groups, "gre") || !slices.Contains(groups, "gsv") {
		t.Errorf("groups: %v", groups)
	}
}

// While a daemon loads, it says so: nobody is told "nothing is committed". Nor is that
// said by a daemon that has just started and knows nothing yet.
func TestNothingIsNoneDuringALoad(t *testing.T) {
	t.Parallel()
	cfg := few(t, func(c *broker.Config) { c.Listen, c.OffsetsTopicPartitions = daemontest.Address(t), 1 })
	data := stop(t, cfg, map[string]int32{"orders": 1})
	var records []offsets.Record
	for i := range 200_000 {
		records = append(records, offsets.Record{
			Key:   offsets.AppendKey(nil, offsets.Key{Group: fmt.Sprint("g", i%20_000), Topic: "orders"}),
			Value: offsets.AppendValue(nil, offsets.Value{Offset: int64(i), Timestamp: ms(time.Now()), Expiry: offsets.NoExpiry})})
	}
	records = append(records, offsets.Record{Key: offsets.AppendKey(nil, offsets.Key{Group: "g", Topic: "orders"}),
		Value: offsets.AppendValue(nil, offsets.Value{Offset: 77, Timestamp: ms(time.Now()), Expiry: offsets.NoExpiry})})
	data.write("g", records...)
	seen := map[int16]int{}
	starts := 0 // more than three only if each time the load was over before anybody was answered
	for deadline := time.Now().Add(patience); starts < 3 || seen[14] == 0 && time.Now().Before(deadline); starts++ {
		began := make(chan struct{})
		answers := make(chan value, 1<<20)
		go func() { // clients that hammer the port from before the start
			defer close(answers)
			for n := 0; ; n++ {
				if n == 1 {
					close(began)
				}
				for _, v := range hammer(t, cfg.Listen) {
					if answers <- v; v.code == 0 {
						return
					}
				}
			}
		}()
		<-began
		d := daemontest.Start(t, cfg)
		for v := range answers {
			seen[v.code]++
			switch {
			case v.code == 0 && v.offset == 77:
			case slices.Contains([]int16{14, 15, 16}, v.code) && v.offset == -1:
			default:
				t.Errorf("a client is told %+v", v)
			}
		}
		must(t, d.Close())
	}
	if seen[14] == 0 || seen[0] != starts {
		t.Errorf("answers by error code: %v", seen)
	}
}

// hammer asks for the offset of group g until it gets it, or the connection ends.
func hammer(t *testing.T, address string) (answers []value) {
	s, err := connect(t, address)
	if err != nil {
		time.Sleep(time.Millisecond) // the daemon is not there, and needs the processor
		return nil
	}
	defer s.nc.Close()
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Version, req.Group = 1, "g"
	req.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: "orders", Partitions: []int32{0}}}
	for {
		resp, err := s.try(req)
		if err != nil {
			return answers
		}
		p := resp.(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0]
		if answers = append(answers, value{p.Offset, text(p.Metadata), p.ErrorCode}); p.ErrorCode == 0 {
			return answers
		}
	}
}

// Offsets do not age while the group has a member that subscribes to their topic.
func TestF24MembersKeepOffsets(t *testing.T) {
	t.Parallel()
	cfg := few(t, func(c *broker.Config) {
		c.OffsetsTopicPartitions, c.OffsetsRetention, c.OffsetsRetentionCheck = 1, time.Second, 50*time.Millisecond
	})
	_, st, s := coordinating(t, cfg, map[string]int32{"t": 1, "retired": 1})
	member := registry.Root("").Group("g").ID("c")
	put(t, st, member, `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`)
	old := ms(time.Now().Add(-time.Hour))
	for _, group := range []string{"g", "canary"} {
		same(t, group, s.commit(1, group, at{topic: "t", offset: 5, time: old}, at{topic: "retired", offset: 6, time: old}), map[string]int16{"t-0": 0, "retired-0": 0})
	}
	gone := func(group, which string) {
		t.Helper()
		wait.For(t, func() string {
			got, _ := s.fetch(2, group)
			if _, there := got[which]; there {
				return fmt.Sprintf("%s of group %s is still there", which, group)
			}
			return ""
		})
	}
	gone("canary", "t-0")
	gone("g", "retired-0")
	got, _ := s.fetch(2, "g")
	same(t, "with a member", got, map[string]value{"t-0": {5, "", 0}})
	_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(member)}})
	must(t, err)
	gone("g", "t-0")
	if groups := s.groups(); len(groups) > 0 {
		t.Errorf("groups: %v", groups)
	}
}

// A group stays where it is when the setting changes: the topic's own number of
// partitions counts.
func TestF34AnotherNumberOfPartitions(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d, _, s := coordinating(t, cfg, map[string]int32{"t": 1})
	groups := []string{"g", "group1", "my-group", "mirror", "polygenelubricants", "a"}
	for i, group := range groups {
		settled(t, d, group)
		same(t, group, s.commit(2, group, at{topic: "t", offset: int64(i)}), map[string]int16{"t-0": 0})
	}
	must(t, d.Close())
	cfg.OffsetsTopicPartitions = 7
	d = daemontest.Start(t, cfg)
	s = dial(t, d)
	for i, group := range groups {
		settled(t, d, group)
		got, _ := s.fetch(2, group, at{topic: "t"})
		same(t, group, got, map[string]value{"t-0": {int64(i), "", 0}})
	}
}

// A topic that a tool of 0.8.2 has taken the id from gets it back, and is not taken for
// a deleted one.
func TestAdoptedTopicKeepsItsOffsets(t *testing.T) {
	t.Parallel()
	outer := daemontest.Start(t, elsewhere(t))
	cfg := few(t, func(c *broker.Config) { c.Etcd.Endpoints, c.OffsetsTopicPartitions = outer.EtcdEndpoints(), 1 })
	cfg.ExplicitRoot = true
	d, st, s := coordinating(t, cfg, map[string]int32{"t": 1})
	same(t, "commit", s.commit(2, "g", at{topic: "t", offset: 5}), map[string]int16{"t-0": 0})
	must(t, d.Close())
	key := registry.Root("").Topic("t")
	_, rec, _, err := registry.Root("").ParseTopic(keys(t, st, "/brokers/topics/")[key])
	must(t, err)
	id := rec.TopicID
	rec.TopicID = ""
	b, err := registry.Encode(rec)
	must(t, err)
	put(t, st, key, string(b))
	d = daemontest.Start(t, cfg)
	settled(t, d, "g")
	s = dial(t, d)
	wait.For(t, func() string {
		if !strings.Contains(string(keys(t, st, "/brokers/topics/")[key].Value), id) {
			return "the topic has no id"
		}
		return ""
	})
	shows(t, d, "t", uuid.MustParse(id), 1)
	// A removal that met the load would be tried again after a second.
	for end := time.Now().Add(1500 * time.Millisecond); time.Now().Before(end) && !t.Failed(); time.Sleep(10 * time.Millisecond) {
		got, _ := s.fetch(2, "g")
		same(t, "adopted", got, map[string]value{"t-0": {5, "", 0}})
	}
	same(t, "another commit", s.commit(2, "g", at{topic: "t", offset: 6}), map[string]int16{"t-0": 0})
	got, _ := s.fetch(2, "g")
	same(t, "adopted", got, map[string]value{"t-0": {6, "", 0}})
}
