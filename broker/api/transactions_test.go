package api_test

import (
	"context"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/partition"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/reqtest"
)

// fixedTransactions answers every request with err, which may be nil.
type fixedTransactions struct{ err error }

func (f fixedTransactions) reply(context.Context) txn.Reply { return txn.Reply{Err: f.err, Number: 1} }

func (f fixedTransactions) Init(ctx context.Context, _ txn.InitRequest) txn.Reply {
	return f.reply(ctx)
}
func (f fixedTransactions) End(ctx context.Context, _ txn.EndRequest) txn.Reply { return f.reply(ctx) }
func (f fixedTransactions) Verify(ctx context.Context, _ txn.AddRequest) txn.Reply {
	return f.reply(ctx)
}
func (f fixedTransactions) List(context.Context) ([]*txn.Transaction, error) { return nil, f.err }
func (f fixedTransactions) PartitionOf(string) (txn.Partition, error)        { return txn.Partition{}, f.err }

func (f fixedTransactions) Add(context.Context, txn.AddRequest) func(context.Context) txn.Reply {
	return f.reply
}

func (f fixedTransactions) Describe(context.Context, string) func(context.Context) (txn.Transaction, error) {
	return func(context.Context) (txn.Transaction, error) { return txn.Transaction{}, f.err }
}

func (f fixedTransactions) WriteMarker(_ partition.Marker, list []txn.Partition) func(context.Context) []error {
	return func(context.Context) []error { return slices.Repeat([]error{f.err}, len(list)) }
}

func TestToolAbortsWithTheRightToAlter(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, false)
	req := reqtest.Usual(kmsg.WriteTxnMarkers, 1, g.at).(*kmsg.WriteTxnMarkersRequest)
	req.Markers[0].UnknownTags = kmsg.Tags{}
	want := func(codes ...int16) {
		t.Helper()
		if got := reqtest.Codes(g.user.Ask(req)); !slices.Equal(got, codes) {
			t.Errorf("codes %v, want %v", got, codes)
		}
	}
	want(kerr.ClusterAuthorizationFailed.Code)
	g.admin.SetACLs(allow(access.Alter, access.Cluster()))
	want()
	req.Markers[0].Committed = true
	want(kerr.InvalidRequest.Code)
}

func TestTransactionalProducerIsSentToKafka(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, true)
	for software, code := range map[string]int16{"apache-kafka-java": kerr.InvalidRequest.Code, "librdkafka": kerr.TransactionalIDAuthorizationFailed.Code} {
		g.connect(t)
		if versions := g.admin.Must(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: software, ClientSoftwareVersion: "1"}); mentions(versions, "transaction.version") {
			t.Error("ApiVersions lists the feature")
		}
		resp := g.admin.Ask(&kmsg.FindCoordinatorRequest{Version: 3, CoordinatorType: 1, CoordinatorKey: "tx"})
		if !slices.Equal(reqtest.Codes(resp), []int16{code}) || !mentions(resp, "to Kafka itself") {
			t.Errorf("%s gets %+v", software, resp)
		}
	}
}

func (tableGroups) Starting(context.Context, string) bool { return false }
func (tableGroups) CutOff(string) bool                    { return false }
