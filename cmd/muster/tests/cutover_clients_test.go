package tests

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func TestCutoverFinishFailsForAnOldClientUntilItIsAccepted(t *testing.T) {
	parallel(t)
	e := oldEstate{frontedGroup: startFronted(t)}
	fetchAs := func(id string, versions *kversion.Versions) {
		t.Helper()
		c := upstreamtest.Client(t, []string{e.daemon.Address()}, kgo.MaxVersions(versions), kgo.ClientID(id))
		if _, err := c.SeedBrokers()[0].Request(t.Context(), &kmsg.FetchRequest{ReplicaID: -1}); err != nil {
			t.Fatal(err)
		}
	}
	const (
		finish = "cutover finish --idle-after 0s ETCD"
		accept = "cutover accept --finding old-client"
		weekly = " --client weekly%20job@127.0.0.1"
	)
	fetchAs("current", kversion.V2_8_0())
	e.muster(0, finish, "Muster may be switched off", "warning: check that these clients", "reader current@127.0.0.1")
	e.muster(0, accept+" ETCD")

	fetchAs("weekly job", kversion.V0_8_2())
	fetchAs("", kversion.V0_8_2())
	e.muster(1, finish, "Kafka 4 would refuse", "--finding old-client", "weekly%20job@127.0.0.1")
	e.muster(1, accept+" --client typo@127.0.0.1 ETCD", "no client", "typo@127.0.0.1")
	e.muster(2, accept+" billing ETCD", "about no group")
	e.muster(2, "cutover accept --finding short-retention"+weekly+" ETCD", "--client needs")
	e.muster(0, accept+weekly+" --reason replaced ETCD", "accepted: old-client")
	if out := e.muster(1, finish, "@127.0.0.1"); strings.Contains(out, "weekly") {
		t.Errorf("the accepted client is named:\n%s", out)
	}
	e.muster(0, accept+" ETCD")
	e.muster(0, finish, "accepted 3 findings", "Muster may be switched off")
	e.muster(0, "cutover accept ETCD", "replaced", "weekly%20job@127.0.0.1")

	e.muster(0, accept+weekly+" --undo ETCD", "no longer accepted")
	e.muster(1, finish, "weekly%20job@127.0.0.1")
	e.muster(0, accept+weekly+" ETCD")
	fetchAs("weekly job", kversion.V0_8_2())
	e.muster(1, finish, "weekly%20job@127.0.0.1")
}

func TestCutoverFinishNamesCurrentClientsButNotMustersOwnRequests(t *testing.T) {
	parallel(t)
	e := oldEstate{frontedGroup: startFronted(t)}
	e.muster(0, "offsets reset billing --topic orders --to-earliest --execute ETCD")
	e.muster(0, "groups describe billing ETCD")
	e.muster(0, "groups delete billing ETCD")
	e.muster(0, "cutover finish ETCD", "Muster may be switched off")

	e.muster(0, "consume orders --max-messages 1 ETCD")
	producer := upstreamtest.Client(t, []string{e.daemon.Address()}, kgo.ClientID("shop"))
	if err := producer.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr(); err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, c := range parse[survey.Ending](t, e.muster(1, "cutover finish -o json ETCD")).Clients {
		got = append(got, c.Role+" "+c.Name)
	}
	wants(t, "the clients", got, "producer shop@127.0.0.1", "reader muster-consume@127.0.0.1")
	e.muster(0, "cutover accept --finding old-client ETCD")
	e.muster(0, "cutover finish ETCD")
}

func TestDroppedRecordsOutlastARestartUntilTheyAreAccepted(t *testing.T) {
	parallel(t)
	cfg := daemonConfig(t)
	d := daemontest.Start(t, cfg)
	run := func(status int, command string, parts ...string) {
		t.Helper()
		wait.For(t, func() string {
			got, stdout, stderr := call(t, strings.Fields(command+" --etcd-endpoints "+d.EtcdEndpoints()[0])...)
			hasAll := !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(stdout+stderr, part) })
			return unless(got == status && hasAll, fmt.Sprintf("%s ends with %d:\n%s%s", command, got, stdout, stderr))
		})
	}
	drop := func(topic string) {
		t.Helper()
		conn, err := net.Dial("tcp", d.Address())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		req := &kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{}}}}}
		if _, err := conn.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("nightly job")).AppendRequest(nil, req, 1)); err != nil {
			t.Fatal(err)
		}
		run(1, "status", "records-dropped", "topic "+topic)
	}
	const accept = "cutover accept --finding records-dropped"
	drop("missing")
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d = daemontest.Start(t, cfg)
	run(0, "cutover accept --finding old-client") // that is another finding
	run(1, "status", "daemon 1 has dropped records", "client nightly%20job@127.0.0.1, topic missing", "muster "+accept)
	run(1, accept+" --client typo@127.0.0.1", "no client typo@127.0.0.1 has had records dropped")
	run(0, accept+" --client nightly%20job@127.0.0.1 --reason resent", "accepted: records-dropped")
	run(0, "status")
	run(0, "cutover accept", "records-dropped", "resent")
	run(0, accept+" --undo")
	run(1, "status", "topic missing")
	run(0, accept)
	run(0, "status")
	drop("absent")
	run(0, accept)
	run(0, "status")
	drop("absent")
}
