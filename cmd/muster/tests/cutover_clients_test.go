package tests

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/testkit/upstreamtest"
)

func TestCutoverFinishFailsForAnOldClientUntilItIsAccepted(t *testing.T) {
	parallel(t)
	e := oldEstate{frontedGroup: startFronted(t)}
	fetchAs := func(id string, versions *kversion.Versions) {
		t.Helper()
		c := upstreamtest.Client(t, []string{e.daemon.Address()}, kgo.MaxVersions(versions), kgo.ClientID(id))
		// The daemon counts a request after its response, and before the next response on that connection.
		for range 2 {
			if _, err := c.SeedBrokers()[0].Request(t.Context(), &kmsg.FetchRequest{ReplicaID: -1}); err != nil {
				t.Fatal(err)
			}
		}
	}
	const (
		finish = "cutover finish --idle-after 0s ETCD"
		accept = "cutover accept --finding old-client"
		weekly = " --client weekly%20job@127.0.0.1"
	)
	fetchAs("current", kversion.V2_8_0())
	e.muster(0, finish, "Muster may be switched off")

	fetchAs("weekly job", kversion.V0_8_2())
	fetchAs("", kversion.V0_8_2())
	e.muster(1, finish, "Kafka 4 would refuse", "--finding old-client", "weekly%20job@127.0.0.1")
	e.muster(1, accept+" --client typo@127.0.0.1 ETCD", "no old client", "typo@127.0.0.1")
	e.muster(2, accept+" billing ETCD", "about no group")
	e.muster(2, "cutover accept --finding short-retention"+weekly+" ETCD", "--client needs")
	e.muster(0, accept+weekly+" --reason replaced ETCD", "accepted: old-client")
	if out := e.muster(1, finish, "@127.0.0.1"); strings.Contains(out, "weekly") {
		t.Errorf("the accepted client is named:\n%s", out)
	}
	e.muster(0, accept+" ETCD")
	e.muster(0, finish, "accepted 2 findings", "Muster may be switched off")
	e.muster(0, "cutover accept ETCD", "replaced", "weekly%20job@127.0.0.1")

	e.muster(0, accept+weekly+" --undo ETCD", "no longer accepted")
	e.muster(1, finish, "weekly%20job@127.0.0.1")
	e.muster(0, accept+weekly+" ETCD")
	fetchAs("weekly job", kversion.V0_8_2())
	e.muster(1, finish, "weekly%20job@127.0.0.1")
}
