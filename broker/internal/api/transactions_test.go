//go:build integration

package api_test

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/internal/access"
)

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
