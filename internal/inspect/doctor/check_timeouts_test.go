package doctor_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

func TestCheckThatTimesOutIsAFinding(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var network kfake.VirtualNetwork
		daemon := kfake.MustCluster(kfake.Ports(9092), kfake.ListenFn(network.Listen))
		defer daemon.Close()
		daemon.ControlKey(kmsg.ApiVersions.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
			daemon.KeepControl()
			return nil, nil, checkup.Asked(&r.(*kmsg.ApiVersionsRequest).UnknownTags) // it ignores only this question
		})
		ask := doctor.Network(groupapi.Dialer{Dial: func(ctx context.Context, address string) (net.Conn, error) {
			return network.DialContext(ctx, "tcp", address)
		}})
		probes := ask(t.Context(), doctor.Questions{Brokers: map[int32]registry.BrokerRecord{0: {Host: "127.0.0.1", Port: 9092}}})
		found := doctor.Check(doctor.Tree{}, probes)
		if !slices.ContainsFunc(found, func(f doctor.Finding) bool {
			return f.Code == doctor.CodeCheckTimedOut && strings.Contains(f.What, "certificates")
		}) {
			t.Errorf("found %+v, with the answers %q", found, probes.Answers)
		}
	})
}
