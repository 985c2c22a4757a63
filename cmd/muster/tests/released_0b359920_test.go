//go:build integration

package tests

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/zktest"
)

var release0b359920 = newArchivedRelease("0b359920")

// TestReleasedCutover goes on with a cut-over that has groups in ZooKeeper, at Muster and at Kafka.
func TestReleasedCutover(t *testing.T) {
	a := release0b359920.unpack(t, "cutover", (*archived).writeCutover)
	old := a.serveCutover(daemontest.Address(t))
	for _, row := range []string{"running zookeeper", "returned zookeeper", "taken muster", "dual muster", "finished muster"} { // no client has run at Kafka
		a.await("cutover status --all", row)
	}
	a.run("offsets export taken --store registry", "", "-0:5\n") // not ZooKeeper's older offset
	for _, args := range []string{"dual --store registry", "dual --store topic", "finished --store topic"} {
		a.run("offsets export "+args, "", "-0:3\n")
	}
	old.Must(zktest.GetData("/old/consumers/taken/ids/"+cutover.BlockerID("taken"), false))

	a.run("cutover return taken", "")
	if got := old.Must(zktest.GetData("/old/consumers/taken/offsets/orders/0", false)); string(got.Data) != "5" {
		t.Errorf("the group has returned with offset %s, want 5", got.Data)
	}
	old.Must(zktest.Delete("/old/consumers/running/ids/"+jvmID("running", "web"), -1))
	for group, offset := range map[string]string{"running": "3", "returned": "5"} {
		old.Must(zktest.Delete("/old/consumers/"+group+"/ids", -1)) // the stand-in cannot replace a node in one multi
		a.run("cutover take "+group, "")
		a.run("offsets export "+group+" --store registry", "", "-0:"+offset+"\n")
	}
	a.run("offsets migrate advance dual", "", "dual -> topic")
}

func (a *archived) writeCutover() {
	old := a.serveCutover("127.0.0.1:9493")
	a.run("topics create orders --config retention.ms=-1", "")
	a.run("produce orders", strings.Repeat("record\n", 10))
	setOld(old, "/consumers/running/ids/"+jvmID("running", "web"), jvmRegistration)
	for _, group := range []string{"running", "returned", "taken", "dual", "finished"} {
		setOld(old, "/consumers/"+group+"/offsets/orders/0", "3")
	}
	for _, command := range []string{"cutover take returned taken dual finished",
		"consume orders --group returned -c 2", "consume orders --group taken -c 2", "cutover return returned",
		"offsets migrate finished"} {
		a.run(command, "")
	}
	// Only a group with a member stops in phase dual.
	member, id := a.connectZooKeeper(zktest.Session{TimeoutMs: 60_000}), "/consumers/dual/ids/"+jvmID("dual", "web")
	member.MkdirAll("/consumers/dual/ids")
	member.Must(zktest.Create(id, jvmRegistration, zktest.Ephemeral))
	member.Must(zktest.SetData("/consumers/dual/offsets/orders/0", "3", -1))
	a.run("offsets migrate dual", "")
	member.Must(zktest.Delete(id, -1))
}

// TestReleasedClusterInit uses the folder, the profiles and a node's data from muster cluster init.
// Their certificates last until December 2036, which is the longest that the release allows.
func TestReleasedClusterInit(t *testing.T) {
	a := release0b359920.unpack(t, "cluster", (*archived).writeCluster)
	a.serveNode()
	for _, name := range []string{"admin", "viewer", "127.0.0.1/node"} {
		for group, offset := range map[string]string{"registry": "1", "topic": "2"} {
			a.run("offsets export in-"+group+" --store "+group+a.profile(name), "", "-0:"+offset+"\n")
		}
	}
	a.await("topics create other"+a.profile("viewer"), "viewer")
	a.run("topics create other"+a.profile("admin"), "")
	a.run("produce jobs"+a.profile("admin"), "2\n")

	ca, err := os.ReadFile(filepath.Join(a.dir, "ca.pem"))
	a.must(err)
	trusted := &tls.Config{RootCAs: x509.NewCertPool()}
	trusted.RootCAs.AppendCertsFromPEM(ca)
	billing := a.client(kgo.SeedBrokers(a.login), kgo.DialTLSConfig(trusted), kgo.ConsumeTopics("jobs"), kgo.DisableIdempotentWrite(),
		kgo.SASL(scram.Auth{User: "billing", Pass: "the password"}.AsSha512Mechanism()))
	a.read(billing, "0", "1", "2")
	if err := billing.ProduceSync(a.ctx, &kgo.Record{Topic: "jobs"}).FirstErr(); !errors.Is(err, kerr.TopicAuthorizationFailed) {
		t.Errorf("a user that may only read has produced: %v", err)
	}

	a.run("cluster renew --dir "+a.dir, "")
	for _, name := range []string{"admin", "viewer"} {
		a.run("topics list"+a.profile(name), "", "jobs")
	}
	a.await("profiles create crawler --dir "+a.dir+a.profile("admin"), "lacks --etcd-profile-cacert")
	a.run("cluster add 127.0.0.2 --dir "+a.dir, "", "daemon 2")
}

// serveNode starts the node from its file of settings, but at free ports.
func (a *archived) serveNode() {
	a.etcd = strings.Replace(a.etcd, "http:", "https:", 1)
	a.serveWith("--config", filepath.Join(a.dir, "127.0.0.1/muster.conf"), "--http", "127.0.0.1:0", "--listener", "apps=SASL_SSL://"+a.login)
}

func (a *archived) profile(name string) string {
	return " --etcd-endpoints " + a.etcd + " --profile " + filepath.Join(a.dir, name+".profile")
}

func (a *archived) writeCluster() {
	a.run("cluster init 127.0.0.1 --name prod --valid-for 3650d --dir "+a.dir, "")
	a.serveNode()
	admin := a.profile("admin")
	a.run("users create billing --password-file -"+admin, "the password\n")
	a.run("acls create --user billing --operation read --topic jobs"+admin, "")
	a.run("topics create jobs --config retention.ms=-1"+admin, "")
	a.run("produce jobs"+admin, "0\n1\n")
	a.run("offsets import - --group in-registry --store registry"+admin, "jobs,0,1\n")
	a.run("offsets import - --group in-topic --store topic"+admin, "jobs,0,2\n")
}
