package api_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

// failingDaemon has partition 0 of the topic t, and fails at everything with err.
type failingDaemon struct {
	failingMembers
	topic api.Topic
}

func newFailingDaemon(err error) *failingDaemon {
	d := &failingDaemon{topic: api.Topic{Name: "t", ID: uuid.New(), Partitions: []api.PartitionInfo{{Leader: self}}}}
	d.err = err
	d.left.Store(1 << 30)
	return d
}

func (d *failingDaemon) wait(context.Context) error { return d.err }

func (d *failingDaemon) BrokerID() int32 { return self }
func (d *failingDaemon) Snapshot() api.Snapshot {
	return api.Snapshot{Topics: api.TopicSet{}.Change([]api.Topic{d.topic}, nil)}
}
func (d *failingDaemon) Partition(string, int32) (partition.Partition, error) { return nil, d.err }
func (d *failingDaemon) CreateTopic(context.Context, string) error            { return d.err }
func (d *failingDaemon) ProducerID(context.Context) (int64, error)            { return 0, d.err }
func (d *failingDaemon) Coordinator(context.Context, string) (api.Broker, error) {
	return api.Broker{}, d.err
}
func (d *failingDaemon) Commit(*api.OffsetCommitRequest) func(context.Context) error { return d.wait }
func (d *failingDaemon) Fetch(*api.OffsetFetchRequest) func(context.Context) error   { return d.wait }
func (d *failingDaemon) HasTopic(context.Context, string) (bool, error)              { return false, d.err }

func (d *failingDaemon) Delete(context.Context, api.Caller, string, []api.OffsetFetch) error {
	return d.err
}
func (d *failingDaemon) DeleteGroup(context.Context, api.Caller, string) error { return d.err }

func (d *failingDaemon) ListGroups(context.Context, bool) ([]kmsg.ListGroupsResponseGroup, error) {
	return nil, d.err
}

func (d *failingDaemon) DescribeGroups(context.Context, []string, bool) ([]kmsg.DescribeGroupsResponseGroup, []error) {
	return make([]kmsg.DescribeGroupsResponseGroup, 1), []error{d.err}
}

func (d *failingDaemon) CommitToRegistry(_ string, commits []api.OffsetCommit) func(context.Context) {
	return func(context.Context) { commits[0].Err = d.err }
}

func (d *failingDaemon) FetchFromRegistry(_ context.Context, _ string, list []api.OffsetFetch) {
	list[0].Err = d.err
}

func (d *failingDaemon) DescribeConsumerGroups(context.Context, []string) ([]kmsg.ConsumerGroupDescribeResponseGroup, []error) {
	return make([]kmsg.ConsumerGroupDescribeResponseGroup, 1), []error{d.err}
}

// requests returns one request of each kind on the page, by its name there.
func (d *failingDaemon) requests() map[string]kmsg.Request {
	id, g, zero := d.topic.ID, []string{"g"}, []int32{0}
	at := reqtest.Target{Topic: "t", Group: "g", ID: id}
	return map[string]kmsg.Request{
		"Produce": &kmsg.ProduceRequest{Acks: 1, Topics: []kmsg.ProduceRequestTopic{{Topic: "t", TopicID: id, Partitions: make([]kmsg.ProduceRequestTopicPartition, 1)}}},
		"Fetch": &kmsg.FetchRequest{ReplicaID: -1, SessionEpoch: -1, MaxBytes: 1000,
			Topics: []kmsg.FetchRequestTopic{{Topic: "t", TopicID: id, Partitions: []kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()}}}},
		"ListOffsets": &kmsg.ListOffsetsRequest{Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "t", Partitions: make([]kmsg.ListOffsetsRequestTopicPartition, 1)}}},
		"OffsetForLeaderEpoch": &kmsg.OffsetForLeaderEpochRequest{
			Topics: []kmsg.OffsetForLeaderEpochRequestTopic{{Topic: "t", Partitions: make([]kmsg.OffsetForLeaderEpochRequestTopicPartition, 1)}}},
		"Metadata":       &kmsg.MetadataRequest{AllowAutoTopicCreation: true, Topics: []kmsg.MetadataRequestTopic{{Topic: new("new")}}},
		"InitProducerId": kmsg.NewPtrInitProducerIDRequest(),
		"OffsetCommit": &kmsg.OffsetCommitRequest{Group: "g",
			Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "t", TopicID: id, Partitions: make([]kmsg.OffsetCommitRequestTopicPartition, 1)}}},
		"OffsetFetch": &kmsg.OffsetFetchRequest{Group: "g", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: zero}},
			Groups: []kmsg.OffsetFetchRequestGroup{{Group: "g", Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: "t", TopicID: id, Partitions: zero}}}}},
		"FindCoordinator":        &kmsg.FindCoordinatorRequest{CoordinatorKey: "g", CoordinatorKeys: g},
		"JoinGroup":              &kmsg.JoinGroupRequest{Group: "g"},
		"SyncGroup":              &kmsg.SyncGroupRequest{Group: "g", ProtocolType: new("consumer"), Protocol: new("range")},
		"Heartbeat":              &kmsg.HeartbeatRequest{Group: "g"},
		"LeaveGroup":             &kmsg.LeaveGroupRequest{Group: "g"},
		"ConsumerGroupHeartbeat": &kmsg.ConsumerGroupHeartbeatRequest{Group: "g"},
		"AddOffsetsToTxn":        &kmsg.AddOffsetsToTxnRequest{},
		"AddPartitionsToTxn":     reqtest.Usual(kmsg.AddPartitionsToTxn, 0, at),
		"TxnOffsetCommit":        reqtest.Usual(kmsg.TxnOffsetCommit, 0, at),
		"ShareFetch":             reqtest.Usual(kmsg.ShareFetch, 1, at),
		"ShareAcknowledge":       reqtest.Usual(kmsg.ShareAcknowledge, 1, at),
		"EndTxn":                 &kmsg.EndTxnRequest{},
		"WriteTxnMarkers":        reqtest.Usual(kmsg.WriteTxnMarkers, 1, at),
		"DescribeTransactions":   &kmsg.DescribeTransactionsRequest{TransactionalIDs: g},
		"ListTransactions":       &kmsg.ListTransactionsRequest{},
		"ListGroups":             &kmsg.ListGroupsRequest{},
		"DescribeGroups":         &kmsg.DescribeGroupsRequest{Groups: g},
		"ConsumerGroupDescribe":  &kmsg.ConsumerGroupDescribeRequest{Groups: g},
		"DeleteGroups":           &kmsg.DeleteGroupsRequest{Groups: g},
		"OffsetDelete":           &kmsg.OffsetDeleteRequest{Group: "g"},

		"ShareGroupHeartbeat":       reqtest.Usual(kmsg.ShareGroupHeartbeat, 0, at),
		"ShareGroupDescribe":        reqtest.Usual(kmsg.ShareGroupDescribe, 0, at),
		"DescribeShareGroupOffsets": reqtest.Usual(kmsg.DescribeShareGroupOffsets, 0, at),
		"AlterShareGroupOffsets":    reqtest.Usual(kmsg.AlterShareGroupOffsets, 0, at),
		"DeleteShareGroupOffsets":   reqtest.Usual(kmsg.DeleteShareGroupOffsets, 0, at),
	}
}

// failuresByColumn are errors as the daemon's parts return them, in the order of the page.
var failuresByColumn = [][]error{
	{coordinator.ErrLoading, coordinator.ErrOverloaded},
	{coordinator.ErrNotCoordinator, kerr.NotLeaderForPartition, context.Canceled},
	{kerr.CoordinatorNotAvailable, kerr.LeaderNotAvailable},
	{coordinator.ErrTimedOut, context.DeadlineExceeded, fmt.Errorf("%w: %w", kerr.RequestTimedOut, coordinator.ErrNotCoordinator)},
	{kerr.KafkaStorageError, fmt.Errorf("%w: %w", kerr.CoordinatorNotAvailable, kerr.KafkaStorageError)},
	{errors.New("a mystery"), kerr.UnknownServerError},
}

// codesOnPage returns the rows of the table of codes: by request, a version and a code for each column.
func codesOnPage(t *testing.T) map[string][][]int16 {
	text, err := os.ReadFile("testdata/error-codes.txt")
	if err != nil {
		t.Fatal(err)
	}
	rows := map[string][][]int16{}
	for _, m := range regexp.MustCompile(`(?m)^\| (\w+) \|((?: -?\d+ \|){7})$`).FindAllStringSubmatch(string(text), -1) {
		var row []int16
		for cell := range strings.FieldsSeq(strings.ReplaceAll(m[2], "|", "")) {
			n, _ := strconv.Atoi(cell)
			row = append(row, int16(n))
		}
		rows[m[1]] = append(rows[m[1]], row)
	}
	return rows
}

// eachFailedResponse sends every version of the page's requests to a daemon that fails with err.
func eachFailedResponse(t *testing.T, failure error, check func(name string, version int16, codes []int16)) {
	srv, d := wire.New(wire.Options{}), newFailingDaemon(failure)
	api.Register(srv, d, api.Options{Offsets: d, Describer: d, Locators: api.Locators{Group: d},
		Members: d, ShareGroups: fixedShareGroups{failure}, Transactions: fixedTransactions{failure}, Shares: fixedShares{failure}, AutoCreateTopics: true})
	served := srv.Versions()
	for name, req := range d.requests() {
		versions := served[slices.IndexFunc(served, func(v wire.VersionRange) bool { return v.Key == req.Key() })]
		for version := versions.Min; version <= versions.Max; version++ {
			req.SetVersion(version)
			resp, err := srv.Do(t.Context(), anyreq.Frame(req, "test", 1), "test")
			if err != nil {
				t.Fatalf("%s %d: %v", name, version, err)
			}
			var codes []int16
			api.ErrorCodes(resp, func(code int16) { codes = append(codes, code) })
			check(name, version, codes)
		}
	}
}

func TestErrorsPage(t *testing.T) {
	rows := codesOnPage(t)
	if want := len(newFailingDaemon(nil).requests()); len(rows) != want {
		t.Fatalf("the page has %d requests, want %d", len(rows), want)
	}
	bubble.Test(t, func(t *testing.T) {
		for column, failures := range failuresByColumn {
			for _, failure := range failures {
				eachFailedResponse(t, failure, func(name string, version int16, codes []int16) {
					var want []int16
					for _, row := range rows[name] {
						if row[0] <= version {
							want = row[1+column:][:1]
						}
					}
					if !slices.Equal(codes, want) {
						t.Errorf("%s %d has the codes %v, and the page says %v, after: %v", name, version, codes, want, failure)
					}
				})
			}
		}
	})
}

func TestRefusalsKeepTheirCodes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		eachFailedResponse(t, fmt.Errorf("refused: %w", kerr.InvalidRequest), func(name string, version int16, codes []int16) {
			if !slices.Equal(codes, []int16{kerr.InvalidRequest.Code}) {
				t.Errorf("%s %d has the codes %v", name, version, codes)
			}
		})
	})
}

func TestOnlyLibrdkafkaIsToldThatOffsetsAreUnstable(t *testing.T) {
	for failure, code := range map[error]int16{coordinator.ErrLoading: 14, coordinator.ErrNotCoordinator: 16, kerr.UnknownMemberID: 25} {
		d := newFailingDaemon(failure)
		b := start(t, api.Options{Offsets: d})
		for _, c := range []struct {
			software       string
			version        int16
			stable, marked bool
		}{
			{"librdkafka", 7, false, true},
			{"confluent-kafka-python", 9, true, true},
			{"ClickHouse", 10, true, true},
			{"librdkafka", 6, false, false},
			{"sarama", 8, true, false},
			{"kgo", 8, false, false},
		} {
			client, req := b.dial(t), d.requests()["OffsetFetch"].(*kmsg.OffsetFetchRequest)
			ask[*kmsg.ApiVersionsResponse](client, &kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: c.software, ClientSoftwareVersion: "1"})
			req.Version, req.RequireStable = c.version, c.stable
			resp := ask[*kmsg.OffsetFetchResponse](client, req)
			var got []int64
			api.ErrorCodes(resp, func(code int16) { got = append(got, int64(code)) })
			for _, topic := range resp.Topics {
				got = append(got, topic.Partitions[0].Offset)
			}
			for _, g := range resp.Groups {
				for _, topic := range g.Topics {
					got = append(got, topic.Partitions[0].Offset)
				}
			}
			want := []int64{int64(code)}
			if c.marked && code != 25 {
				want = append(want, 88, -1000)
			}
			if !slices.Equal(got, want) {
				t.Errorf("%+v: the codes and offsets are %v, want %v", c, got, want)
			}
		}
	}
}
