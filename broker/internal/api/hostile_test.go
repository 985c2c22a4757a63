package api_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/clients"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/drops"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/internal/kafka/usage"
	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets"
)

// everything is a server on which every request of this package is served.
func everything(t testing.TB) *wire.Server {
	t.Helper()
	srv, _ := serveEverything(t)
	return srv
}

// closedCluster is a fakeCluster in which topics stay what they are.
type closedCluster struct{ *fakeCluster }

func (closedCluster) CreateTopic(context.Context, string) error { return kerr.PolicyViolation }

// closedAdmin says that it does what it is asked.
type closedAdmin struct{ fakeAdmin }

func (fakeAdmin) GroupSettings(context.Context, []string) (map[string][]api.Setting, error) {
	return nil, nil
}

func (fakeAdmin) AlterGroup(context.Context, string, []api.SettingChange, bool, bool) error {
	return nil
}
func (fakeAdmin) ConfiguredGroups() []string { return []string{"g"} }

func (a closedAdmin) CreateTopic(context.Context, api.NewTopic) (api.CreatedTopic, error) {
	return api.CreatedTopic{Partitions: 1, ReplicationFactor: 1, Settings: a.BrokerSettings()}, nil
}

func (a closedAdmin) DeleteTopic(_ context.Context, name string, _ uuid.UUID) (uuid.UUID, error) {
	return a.topic(name).ID, nil
}

func (tableGroups) Over(*wire.Request, group.Viewer) api.MemberConnection {
	return struct {
		tableGroups
		fixedShareGroups
	}{}
}

func (tableGroups) HoldHeartbeat(*wire.Request) (func(context.Context) error, bool) {
	return nil, false
}

type fullDisk struct{}

func (fullDisk) Report() checkup.Report { return checkup.Report{Disk: "full"} }

func serveEverything(t testing.TB, edits ...func(*api.Options)) (*wire.Server, *fakeCluster) {
	t.Helper()
	c := newCluster(t)
	c.addTopic("orders", 3)
	c.addTopic("payments", 1)
	c.change(func(s *api.Snapshot) { s.Brokers = []api.Broker{{ID: self, Host: "127.0.0.1", Port: 9092}} })
	o := api.Options{
		Logger:           slog.New(slog.DiscardHandler),
		AutoCreateTopics: true,
		FetchMaxWait:     time.Microsecond,
		ProduceMaxWait:   time.Microsecond,
		Offsets:          tableGroups{},
		Describer:        tableGroups{},
		Members:          tableGroups{},
		ShareGroups:      fixedShareGroups{},
		Admin:            closedAdmin{fakeAdmin{c}},
		Transactions:     fixedTransactions{},
		Shares:           fixedShares{},
		Locators:         api.Locators{Group: tableGroups{}, Transaction: tableGroups{}},
		Quorum:           fakeQuorum{},
		Checkup:          fullDisk{},
		Drops:            drops.New(prometheus.NewRegistry(), func(clients.Sender, cutover.Drop, time.Time) {}),
		Usage:            usage.New(time.Now),
	}
	for i, v := 0, reflect.ValueOf(o); i < v.NumField(); i++ {
		name := v.Type().Field(i).Name
		if f := v.Field(i); f.Kind() == reflect.Interface && f.IsNil() {
			t.Fatalf("Options.%s is not set: its requests would not be tried", name)
		}
	}
	for _, edit := range edits {
		edit(&o)
	}
	srv := wire.New(wire.Options{})
	api.Register(srv, closedCluster{c}, o)
	return srv, c
}

// tableGroups answers about any group what costs nothing.
type tableGroups struct{}

func (tableGroups) Coordinator(context.Context, string) (api.Broker, error) {
	return api.Broker{ID: self, Host: "127.0.0.1", Port: 9092}, nil
}

func (tableGroups) Partitions(_ context.Context, topics []string) (map[string]map[int32]bool, error) {
	return map[string]map[int32]bool{"orders": {0: true, 1: true, 2: true}}, nil
}

func (tableGroups) CommitToRegistry(string, []api.OffsetCommit) func(context.Context) {
	return func(context.Context) {}
}

func (tableGroups) FetchFromRegistry(_ context.Context, _ string, list []api.OffsetFetch) {
	for i := range list {
		list[i].Offset = offsets.None
	}
}

func (tableGroups) Commit(*api.OffsetCommitRequest) func(context.Context) error {
	return func(context.Context) error { return nil }
}

func (tableGroups) Fetch(req *api.OffsetFetchRequest) func(context.Context) error {
	if req.All {
		for n := range int32(100) {
			req.List = append(req.List, api.OffsetFetch{Topic: "orders", Partition: n, Metadata: strings.Repeat("m", 100)})
		}
	}
	return func(context.Context) error { return nil }
}

func (tableGroups) RefuseReset(context.Context, string, []api.OffsetCommit)             {}
func (tableGroups) Delete(context.Context, api.Caller, string, []api.OffsetFetch) error { return nil }
func (tableGroups) DeleteGroup(context.Context, api.Caller, string) error               { return nil }

func (tableGroups) ListGroups(context.Context, bool) ([]kmsg.ListGroupsResponseGroup, error) {
	return []kmsg.ListGroupsResponseGroup{{Group: "g", GroupState: "Empty", GroupType: "classic"}}, nil
}

func (tableGroups) DescribeGroups(_ context.Context, names []string, _ bool) ([]kmsg.DescribeGroupsResponseGroup, []error) {
	list := make([]kmsg.DescribeGroupsResponseGroup, len(names))
	for i, name := range names {
		if name == "g" {
			list[i].State = "Empty"
		}
	}
	return list, make([]error, len(names))
}

func (tableGroups) JoinGroup(req *kmsg.JoinGroupRequest, _, _ string) func(context.Context) (kmsg.Response, error) {
	return wire.Ready(req.ResponseKind())
}

func (tableGroups) SyncGroup(req *kmsg.SyncGroupRequest) func(context.Context) (kmsg.Response, error) {
	return wire.Ready(req.ResponseKind())
}

func (tableGroups) LeaveGroup(req *kmsg.LeaveGroupRequest) func(context.Context) (kmsg.Response, error) {
	return wire.Ready(req.ResponseKind())
}

func (tableGroups) ConsumerGroupHeartbeat(*kmsg.ConsumerGroupHeartbeatRequest, string, string, string, <-chan struct{}) func(context.Context) (kmsg.Response, error) {
	return wire.Ready(kmsg.NewPtrConsumerGroupHeartbeatResponse())
}

func (tableGroups) DescribeConsumerGroups(_ context.Context, names []string) ([]kmsg.ConsumerGroupDescribeResponseGroup, []error) {
	return make([]kmsg.ConsumerGroupDescribeResponseGroup, len(names)), make([]error, len(names))
}

func (tableGroups) TryHeartbeat(*kmsg.HeartbeatRequest) bool { return false }

func (tableGroups) Heartbeat(*kmsg.HeartbeatRequest) func(context.Context) error {
	return func(context.Context) error { return nil }
}

// served are the keys and versions of a server.
func servedVersions(srv *wire.Server) (all [][2]int16) {
	for _, v := range srv.Versions() {
		for version := v.Min; version <= v.Max; version++ {
			if _, err := srv.Do(context.Background(), anyreq.Frame(emptyRequest(v.Key, version), "test", 1), "test"); !errors.Is(err, wire.ErrUnsupported) {
				all = append(all, [2]int16{v.Key, version})
			}
		}
	}
	return all
}

func emptyRequest(key, version int16) kmsg.Request {
	req := kmsg.RequestForKey(key)
	req.SetVersion(version)
	return req
}

// maker makes requests about what there is in c.
func maker(c *fakeCluster, seed, stream uint64) *anyreq.Maker {
	damaged := testBatch(2, 1000, "damaged")
	damaged[60]++
	return &anyreq.Maker{
		Rand:  rand.New(rand.NewPCG(seed, stream)),
		Names: []string{"orders", "payments", "g", "test-cluster", "retention.ms", "1", "new", ""},
		IDs:   [][16]byte{c.topic("orders").ID, c.topic("payments").ID, {}},
		Bytes: [][]byte{testBatch(1, 1000, "one"), testBatch(100, 2000, "hundred"), damaged, nil},
	}
}

// anyFrame makes a request of a key and version, in half of the cases damaged behind its
// first 8 bytes. The result belongs to the caller.
func anyFrame(m *anyreq.Maker, key, version int16) []byte {
	frame := anyreq.Frame(m.Request(key, version), "test", m.Rand.Int32())
	if m.Rand.IntN(2) == 0 {
		return frame
	}
	return m.Mutate(frame, 8)
}

// Whatever clients send, nothing panics, nothing takes memory without bound, and no
// request keeps its connection for long. Every version of every request gets as far as its
// handler.
func TestMutatedRequestsDoNoHarm(t *testing.T) {
	srv, c := serveEverything(t)
	frames := 1_000_000
	if race.Enabled || !soak.Enabled() {
		frames = 100_000
	}
	all := servedVersions(srv)
	entered := make([]atomic.Int64, len(all))
	seed := soak.Seed(t)
	t.Logf("seed %d, %d versions of requests", seed, len(all))
	heap := watchHeap(t)
	before := heap.reset()
	began := time.Now()
	var work sync.WaitGroup
	workers := runtime.GOMAXPROCS(0)
	for worker := range workers {
		work.Go(func() {
			m := maker(c, seed, uint64(worker))
			for i := worker; i < frames; i += workers {
				at := i / workers % len(all)
				frame := anyFrame(m, all[at][0], all[at][1])
				sent := time.Now()
				_, err := srv.Do(context.Background(), frame, "test")
				if took := time.Since(sent); took > patience {
					t.Errorf("%v took %s", all[at], took)
				}
				if refused := (*wire.FrameError)(nil); !errors.As(err, &refused) {
					entered[at].Add(1)
				}
			}
		})
	}
	work.Wait()
	t.Logf("%d frames in %s, heap at most %d MiB", frames, time.Since(began), (heap.largest.Load()-before)>>20)
	for i := range entered {
		if n := entered[i].Load(); n < 100 {
			t.Errorf("%s version %d was entered %d times", kmsg.NameForKey(all[i][0]), all[i][1], n)
		}
	}
	if most := heap.largest.Load() - before; most > 256<<20 {
		t.Errorf("the heap grew to %d MiB", most>>20)
	}
	req := kmsg.NewPtrMetadataRequest()
	resp, err := srv.Do(context.Background(), anyreq.Frame(req, "test", 1), "test")
	if err != nil || len(resp.(*kmsg.MetadataResponse).Brokers) != 1 {
		t.Errorf("afterwards: %+v, %v", resp, err)
	}
}

// heapWatch samples the heap, garbage included.
type heapWatch struct{ largest atomic.Int64 }

func watchHeap(t *testing.T) *heapWatch {
	w := &heapWatch{}
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	work.Go(func() {
		for ctx.Err() == nil {
			w.largest.Store(max(w.largest.Load(), heapNow()))
			time.Sleep(time.Millisecond)
		}
	})
	t.Cleanup(func() { cancel(); work.Wait() })
	w.reset()
	return w
}

func heapNow() int64 {
	sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}

// reset begins anew, and returns what there is without garbage.
func (w *heapWatch) reset() int64 {
	runtime.GC()
	w.largest.Store(heapNow())
	return heapNow()
}

// A request of few bytes does not ask for an answer of gigabytes, by naming the same thing
// thousands of times.
func TestAnswersAreInProportion(t *testing.T) {
	srv, c := serveEverything(t)
	c.change(func(s *api.Snapshot) {
		wide := api.Topic{Name: "wide", ID: [16]byte{1}}
		for n := range int32(10_000) {
			wide.Partitions = append(wide.Partitions, api.PartitionInfo{Number: n, Leader: self, Replicas: []int32{self}, ISR: []int32{self}})
		}
		s.Topics = s.Topics.Change([]api.Topic{wide}, nil)
	})
	times := 2000
	if race.Enabled || !soak.Enabled() {
		times = 100
	}
	for _, v := range servedVersions(srv) {
		for _, inner := range []int{0, 1} { // without any, some requests ask for all
			req := emptyRequest(v[0], v[1])
			repeat(reflect.ValueOf(req).Elem(), times, inner)
			frame := anyreq.Frame(req, "test", 1)
			resp, err := srv.Do(t.Context(), frame, "test")
			if refused := (*wire.FrameError)(nil); errors.As(err, &refused) {
				t.Errorf("%s version %d: %v", kmsg.NameForKey(v[0]), v[1], err)
			}
			if resp == nil {
				continue
			}
			if answer := len(resp.AppendTo(nil)); answer > 4<<20+100*len(frame) {
				t.Errorf("%s version %d: %d bytes are answered with %d", kmsg.NameForKey(v[0]), v[1], len(frame), answer)
			}
		}
	}
}

// repeat fills the arrays of v with n elements that all name the widest topic, or group g,
// and the arrays in those with inner.
func repeat(v reflect.Value, n, inner int) {
	for i := range v.NumField() {
		f, topic := v.Field(i), strings.HasPrefix(v.Type().Field(i).Name, "Topic")
		switch {
		case topic && f.Kind() == reflect.String:
			f.SetString("wide")
		case topic && f.Type() == reflect.TypeFor[*string]():
			f.Set(reflect.ValueOf(kmsg.StringPtr("wide")))
		case f.Type() == reflect.TypeFor[[]string]():
			f.Set(reflect.ValueOf(slices.Repeat([]string{"g"}, n)))
		case f.Kind() == reflect.String:
			f.SetString("g")
		case f.Kind() == reflect.Slice && f.Type().Elem().Kind() == reflect.Struct && n > 0:
			f.Set(reflect.MakeSlice(f.Type(), n, n))
			for i := range n {
				if d, ok := f.Index(i).Addr().Interface().(interface{ Default() }); ok {
					d.Default()
				}
				repeat(f.Index(i), inner, inner)
			}
		}
	}
}

// FuzzRequests feeds handlers what a client could send.
func FuzzRequests(f *testing.F) {
	srv, c := serveEverything(f)
	m := maker(c, 1, 1)
	m.Tame = true
	for _, v := range servedVersions(srv) {
		f.Add(anyreq.Frame(m.Request(v[0], v[1]), "test", 1))
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		resp, err := srv.Do(context.Background(), append([]byte(nil), frame...), "test")
		if refused := (*wire.FrameError)(nil); errors.As(err, &refused) && resp != nil {
			t.Fatalf("an answer and %v", err)
		}
	})
}

// A client of tomorrow opens with a version that nobody here knows, is told which there
// are in the oldest form, and goes on: on the same connection, byte for byte.
func TestCase29(t *testing.T) {
	c := start(t, api.Options{}).dial(t)
	// api 18, version 99, correlation id 42, client "x"
	if _, err := c.nc.Write([]byte("\x00\x00\x00\x11\x00\x12\x00\x63\x00\x00\x00\x2a\x00\x01x\x00\x02a\x021\x00")); err != nil {
		t.Fatal(err)
	}
	_ = c.nc.SetReadDeadline(time.Now().Add(patience))
	var size [4]byte
	if _, err := io.ReadFull(c.nc, size[:]); err != nil {
		t.Fatal(err)
	}
	answer := make([]byte, binary.BigEndian.Uint32(size[:]))
	if _, err := io.ReadFull(c.nc, answer); err != nil {
		t.Fatal(err)
	}
	count := int(binary.BigEndian.Uint32(answer[6:]))
	if got := fmt.Sprintf("%x", answer[:6]); got != "0000002a0023" || count < 1 || len(answer) != 4+2+4+count*6 {
		t.Fatalf("answer %x: want correlation id 42, error 35, entries of 6 bytes and nothing more", answer)
	}
	own := []byte{0, 18, 0, 0, 0, byte(kmsg.NewPtrApiVersionsRequest().MaxVersion())}
	found := false
	for entry := answer[10:]; len(entry) > 0; entry = entry[6:] {
		found = found || string(entry[:6]) == string(own)
	}
	if !found {
		t.Errorf("answer %x does not name %x", answer, own)
	}
	again := kmsg.NewPtrApiVersionsRequest()
	again.Version, again.ClientSoftwareName, again.ClientSoftwareVersion = 3, "a", "1"
	if resp := ask[*kmsg.ApiVersionsResponse](c, again); resp.ErrorCode != 0 || len(resp.ApiKeys) == 0 {
		t.Errorf("%+v", resp)
	}
}

// From version 5 on a client may say whom it means to have reached.
func TestApiVersionsOfAnotherNode(t *testing.T) {
	c := start(t, api.Options{}).dial(t)
	for _, test := range []struct {
		cluster *string
		node    int32
		want    int16
	}{
		{nil, -1, 0}, {kmsg.StringPtr("test-cluster"), self, 0},
		{kmsg.StringPtr("test-cluster"), self + 1, kerr.RebootstrapRequired.Code}, {kmsg.StringPtr("other"), self, kerr.RebootstrapRequired.Code},
		{nil, self, kerr.InvalidRequest.Code}, {kmsg.StringPtr("test-cluster"), -1, kerr.InvalidRequest.Code},
	} {
		req := kmsg.NewPtrApiVersionsRequest()
		req.Version, req.ClientSoftwareName, req.ClientSoftwareVersion, req.ClusterID, req.NodeID = 5, "a", "1", test.cluster, test.node
		if resp := ask[*kmsg.ApiVersionsResponse](c, req); resp.ErrorCode != test.want {
			t.Errorf("%+v: error %d", test, resp.ErrorCode)
		}
	}
}

func containsAll(text string, parts ...string) bool {
	for _, part := range parts {
		if !strings.Contains(text, part) {
			return false
		}
	}
	return true
}

// The largest requests that are let through stay below 64 MiB and four times the frame,
// with what their handlers and answers take.
func TestLargestRequestsAreBounded(t *testing.T) {
	soak.Only(t, "measures the heap under the largest form of every request")
	if race.Enabled {
		t.Skip("memory is measured without the race detector")
	}
	srv, _ := serveEverything(t)
	defer debug.SetGCPercent(debug.SetGCPercent(10)) // garbage is not what is looked at
	heap := watchHeap(t)
	var latest int16 = -1
	worst, of := int64(0), ""
	for _, v := range slices.Backward(servedVersions(srv)) {
		if v[0] == latest {
			continue // the newest version of each has the most fields
		}
		latest = v[0]
		for _, inner := range []int{0, 1} {
			req := emptyRequest(v[0], v[1])
			repeat(reflect.ValueOf(req).Elem(), 60_000, inner)
			frame := anyreq.Frame(req, "test", 1)
			before := heap.reset()
			_, _ = srv.Do(t.Context(), frame, "test")
			most := heap.largest.Load() - before
			if most > int64(64<<20+4*len(frame)) {
				t.Errorf("%s version %d: %d MiB for a frame of %d bytes", kmsg.NameForKey(v[0]), v[1], most>>20, len(frame))
			}
			if most > worst {
				worst, of = most, fmt.Sprintf("%s version %d, a frame of %d bytes", kmsg.NameForKey(v[0]), v[1], len(frame))
			}
		}
	}
	if t.Logf("at most %d MiB: %s", worst>>20, of); worst < 1<<20 {
		t.Error("the requests are not as large as they are meant to be")
	}
}

func (tableGroups) Starting(context.Context, string) bool { return false }

func (tableGroups) CutOff(string) bool { return false }
