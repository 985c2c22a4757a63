package groupapi_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// kafka is broker 1 of two. It leads partition 0 of each topic and coordinates the group
// "near". Broker 2 has partition 1 and the group "far", and is down unless it is frozen.
type kafka struct {
	versions     *kversion.Versions
	self, frozen net.Listener
	// takeover, if not nil, counts down the lookups until broker 1 takes over from broker 2.
	takeover *atomic.Int32
	// learns is the time before which the leader does not know its partition.
	learns time.Time
	// listings, if not nil, counts down the metadata that has the topics before that time.
	listings *atomic.Int32
	// fetch, if not nil, answers a fetch, and the broker says that its logs are in Kafka. If it returns nil, the broker hangs up.
	fetch func(offset int64) []byte
}

func listen(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func port(l net.Listener) int32 { return int32(l.Addr().(*net.TCPAddr).Port) }

func (k kafka) start(t *testing.T, open func(groupapi.Dialer, ...string) (*groupapi.Client, error)) *groupapi.Client {
	k.self = listen(t)
	go func() {
		for {
			conn, err := k.self.Accept()
			if err != nil {
				return
			}
			go k.serve(conn)
		}
	}()
	seeds := []string{k.self.Addr().String()}
	if k.frozen != nil {
		seeds = []string{k.frozen.Addr().String(), seeds[0]}
	}
	c, err := open(groupapi.Dialer{}, seeds...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func (k kafka) serve(conn net.Conn) {
	defer conn.Close()
	for {
		var size int32
		if binary.Read(conn, binary.BigEndian, &size) != nil {
			return
		}
		r := kbin.Reader{Src: make([]byte, size)}
		if _, err := io.ReadFull(conn, r.Src); err != nil {
			return
		}
		key, version, id, _ := r.Int16(), r.Int16(), r.Int32(), r.NullableString()
		req := kmsg.RequestForKey(key)
		if req.SetVersion(version); req.IsFlexible() {
			kmsg.SkipTags(&r)
		}
		handshake := key == kmsg.ApiVersions.Int16()
		if newest, ok := k.versions.LookupMaxKeyVersion(key); !ok || version > newest && !handshake || req.ReadFrom(r.Src) != nil {
			return
		}
		out := kbin.AppendInt32(nil, id)
		if req.IsFlexible() && !handshake {
			out = append(out, 0)
		}
		res := k.respond(req)
		if res == nil {
			return
		}
		conn.Write(kbin.AppendBytes(nil, res.AppendTo(out)))
	}
}

func (k kafka) coordinator(group string) kmsg.FindCoordinatorResponseCoordinator {
	c := kmsg.FindCoordinatorResponseCoordinator{Key: group, NodeID: 1, Host: "127.0.0.1", Port: port(k.self)}
	if group == "far" && k.frozen != nil {
		c.NodeID, c.Port = 2, port(k.frozen)
	} else if group == "far" {
		c.ErrorCode = kerr.CoordinatorNotAvailable.Code
	}
	return c
}

func (k kafka) respond(req kmsg.Request) kmsg.Response {
	res := req.ResponseKind()
	takenOver := false
	if key := kmsg.Key(req.Key()); k.takeover != nil && (key == kmsg.Metadata || key == kmsg.FindCoordinator) {
		takenOver = k.takeover.Add(-1) < 0
	}
	switch res := res.(type) {
	case *kmsg.ApiVersionsResponse:
		k.versions.EachMaxKeyVersion(func(key, v int16) {
			res.ApiKeys = append(res.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MaxVersion: v})
		})
	case *kmsg.MetadataResponse:
		res.Brokers = []kmsg.MetadataResponseBroker{{NodeID: 1, Host: "127.0.0.1", Port: port(k.self)}}
		partitions := []kmsg.MetadataResponseTopicPartition{{Leader: 1}, {Partition: 1, Leader: -1, Replicas: []int32{2}}}
		if k.frozen != nil {
			res.Brokers = append(res.Brokers, kmsg.MetadataResponseBroker{NodeID: 2, Host: "127.0.0.1", Port: port(k.frozen)})
			partitions[1].Leader = 2
		}
		if takenOver {
			partitions[1].Leader = 1
		}
		res.Topics = []kmsg.MetadataResponseTopic{{Topic: new("t"), Partitions: partitions}, {Topic: new("__consumer_offsets"), Partitions: partitions}}
		if k.listings != nil && k.listings.Add(-1) < 0 && time.Now().Before(k.learns) {
			res.Topics = nil
		}
	case *kmsg.FindCoordinatorResponse:
		req := req.(*kmsg.FindCoordinatorRequest)
		c := k.coordinator(req.CoordinatorKey)
		res.ErrorCode, res.NodeID, res.Host, res.Port = c.ErrorCode, c.NodeID, c.Host, c.Port
		for _, group := range req.CoordinatorKeys {
			c := k.coordinator(group)
			if takenOver {
				c.NodeID, c.Port = 1, port(k.self)
			}
			res.Coordinators = append(res.Coordinators, c)
		}
	case *kmsg.OffsetFetchResponse:
		res.Groups = []kmsg.OffsetFetchResponseGroup{{Group: "near", Topics: []kmsg.OffsetFetchResponseGroupTopic{
			{Topic: "t", Partitions: []kmsg.OffsetFetchResponseGroupTopicPartition{{Offset: 7}}}}}}
		if res.Version >= 2 || len(req.(*kmsg.OffsetFetchRequest).Topics) > 0 {
			res.Topics = []kmsg.OffsetFetchResponseTopic{{Topic: "t", Partitions: []kmsg.OffsetFetchResponseTopicPartition{
				{Offset: 7}, {Partition: 1, Offset: -1, ErrorCode: kerr.UnknownTopicOrPartition.Code}}}}
		}
	case *kmsg.OffsetCommitResponse:
		res.Topics = []kmsg.OffsetCommitResponseTopic{{Topic: "t", Partitions: []kmsg.OffsetCommitResponseTopicPartition{{}}}}
	case *kmsg.ListOffsetsResponse:
		res.Topics = []kmsg.ListOffsetsResponseTopic{{Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: 9, OldStyleOffsets: []int64{9}}}}}
		if time.Now().Before(k.learns) {
			res.Topics[0].Partitions[0].ErrorCode = kerr.UnknownTopicOrPartition.Code
		}
		if k.fetch != nil {
			res.UnknownTags.Set(private.TagTail, nil)
		}
	case *kmsg.FetchResponse:
		batches := k.fetch(req.(*kmsg.FetchRequest).Topics[0].Partitions[0].FetchOffset)
		if batches == nil {
			return nil
		}
		res.Topics = []kmsg.FetchResponseTopic{{Topic: "t", Partitions: []kmsg.FetchResponseTopicPartition{{RecordBatches: batches}}}}
	case *kmsg.ListGroupsResponse:
		res.Groups = []kmsg.ListGroupsResponseGroup{{Group: "near", GroupState: "Empty"}, {Group: "streams", GroupState: "Stable"}}
	case *kmsg.DescribeGroupsResponse:
		res.Groups = []kmsg.DescribeGroupsResponseGroup{{Group: req.(*kmsg.DescribeGroupsRequest).Groups[0], State: "Dead"}}
		if res.Version >= 6 {
			res.Groups[0].ErrorCode = kerr.GroupIDNotFound.Code
		}
	case *kmsg.StreamsGroupDescribeResponse: // only the list has the group "streams", as it would have one of a newer type
		res.Groups = []kmsg.StreamsGroupDescribeResponseGroup{{ErrorCode: kerr.GroupIDNotFound.Code}}
	case *kmsg.ConsumerGroupDescribeResponse:
		res.Groups = []kmsg.ConsumerGroupDescribeResponseGroup{{ErrorCode: kerr.GroupIDNotFound.Code}}
		if req.(*kmsg.ConsumerGroupDescribeRequest).Groups[0] == "kip848" {
			res.Groups[0] = kmsg.ConsumerGroupDescribeResponseGroup{Group: "kip848", State: "Stable"}
		}
	}
	return res
}

var t0, t1 = registry.TopicPartition{Topic: "t"}, registry.TopicPartition{Topic: "t", Number: 1}

func TestOneBrokerDoesNotHideTheOthers(t *testing.T) {
	t.Parallel()
	for name, frozen := range map[string]net.Listener{"down": nil, "frozen": listen(t)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := kafka{versions: kversion.Stable(), frozen: frozen}.start(t, groupapi.Open)
			for range 5 { // a client that asks the brokers in turn would get to the frozen one
				if _, err := c.Fetch(t.Context(), "near"); err != nil {
					t.Fatal(err)
				}
			}
			if frozen != nil && soak.Choose(true, false) {
				return // the rest waits until the client gives up
			}
			named := func(err error) bool { return strings.Contains(fmt.Sprint(err), "broker 2 ") }
			found, err := c.Fetch(t.Context(), "far", "near")
			if partial, ok := errors.AsType[*groupapi.PartialError](err); !ok || fmt.Sprint(partial.Groups) != "[far]" || !named(err) || found["near"][t0].Offset != 7 {
				t.Errorf("Fetch: %v, %v", found, err)
			}
			if list, err := c.Groups(t.Context()); len(list) != 2 || !named(err) {
				t.Errorf("Groups: %v, %v", list, err)
			}
			if ends, err := c.ListOffsets(t.Context(), []registry.TopicPartition{t0, t1}, groupapi.Latest); len(ends) != 1 || ends[t0] != 9 || !named(err) {
				t.Errorf("ListOffsets: %v, %v", ends, err)
			}
		})
	}
}

func TestReadsFindTheSuccessorOfAKilledCoordinator(t *testing.T) {
	k := kafka{versions: kversion.Stable(), frozen: listen(t), takeover: new(atomic.Int32)}
	lister, describer := k.start(t, groupapi.Open), k.start(t, groupapi.Open)
	k.frozen.Close()
	k.takeover.Store(1)
	if _, err := lister.Groups(t.Context()); err != nil {
		t.Error(err)
	}
	k.takeover.Store(1)
	if err := describer.DescribeClassic(t.Context(), "far")["far"].Err; errors.Is(err, client.ErrUnreachable) {
		t.Error(err)
	}
}

func TestListOffsetsWaitsForALeaderThatLearnsLateOfItsTopic(t *testing.T) {
	t.Parallel()
	c := kafka{versions: kversion.Stable(), learns: time.Now().Add(700 * time.Millisecond)}.start(t, groupapi.Open)
	ends, err := c.ListOffsets(t.Context(), []registry.TopicPartition{t0, {Topic: "missing"}}, groupapi.Latest)
	if len(ends) != 1 || ends[t0] != 9 || !errors.Is(err, kerr.UnknownTopicOrPartition) {
		t.Errorf("%v, %v; want the end of t, and an error for the missing topic", ends, err)
	}
}

// One daemon has listed the topic, and the next metadata comes from one that is behind.
func TestListOffsetsRemembersThatATopicWasListed(t *testing.T) {
	t.Parallel()
	k := kafka{versions: kversion.Stable(), learns: time.Now().Add(900 * time.Millisecond), listings: new(atomic.Int32)}
	k.listings.Store(1)
	if ends, err := k.start(t, groupapi.Open).ListOffsets(t.Context(), []registry.TopicPartition{t0}, groupapi.Latest); ends[t0] != 9 || err != nil {
		t.Errorf("%v, %v; want the end of t", ends, err)
	}
}

func TestGroupsOfNewerProtocolsAreInUse(t *testing.T) {
	t.Parallel()
	for _, versions := range []*kversion.Versions{kversion.V3_9_0(), kversion.Stable()} {
		c := kafka{versions: versions}.start(t, groupapi.OpenKafka)
		for group, want := range map[string]error{"kip848": groupapi.ErrInUse, "streams": groupapi.ErrInUse, "near": nil, "unknown": nil} {
			if err := c.CheckUnused(t.Context(), group); !errors.Is(err, want) {
				t.Errorf("group %s: got %v, want %v", group, err, want)
			}
		}
	}
}

func TestOldKafkas(t *testing.T) {
	t.Parallel()
	for i, versions := range []*kversion.Versions{kversion.V0_8_2(), kversion.V0_9_0(), kversion.V0_10_0(), kversion.V0_10_1(), kversion.V2_8_0()} {
		t.Run(versions.VersionGuess(), func(t *testing.T) {
			c := kafka{versions: versions}.start(t, groupapi.OpenKafka)
			found, err := c.Fetch(t.Context(), "near")
			if err != nil || len(found["near"]) != 1 || found["near"][t0].Offset != 7 {
				t.Fatalf("Fetch: %v, %v", found, err)
			}
			if err := errors.Join(c.CheckUnused(t.Context(), "near"), c.Commit(t.Context(), "near", found["near"])); err != nil {
				t.Error(err)
			}
			if ends := c.Logs(t.Context(), []registry.TopicPartition{t0}, groupapi.Latest); ends[t0] != 9 {
				t.Errorf("Logs: %v", ends)
			}
			if _, err := c.Groups(t.Context()); errors.Is(err, errors.ErrUnsupported) != (i < 3) {
				t.Errorf("Groups: %v", err)
			}
		})
	}
}

func TestSlowOrSilentProbeIsNotTakenForLag(t *testing.T) {
	t.Parallel()
	lag := func(fetch func(int64) []byte) (int64, error) {
		c := kafka{versions: kversion.V2_8_0(), fetch: fetch}.start(t, groupapi.Open)
		ends, err := c.Ends(t.Context(), []registry.TopicPartition{t0}, func(registry.TopicPartition) []int64 { return []int64{6} }, nil)
		return ends.Lag(t0, 6), err
	}
	slowMarker := func(offset int64) []byte {
		time.Sleep(750 * time.Millisecond)
		marker := kmsg.RecordBatch{FirstOffset: offset, Length: 49, Magic: 2, Attributes: int16(recordbatch.Control), NumRecords: 1}
		return marker.AppendTo(nil)
	}
	if n, err := lag(slowMarker); n != 0 || err != nil {
		t.Errorf("behind three slow markers: lag %d, %v", n, err)
	}
	if n, err := lag(func(int64) []byte { return nil }); n != 3 || !errors.Is(err, client.ErrUnprobed) {
		t.Errorf("without an answer: lag %d, %v", n, err)
	}
}
