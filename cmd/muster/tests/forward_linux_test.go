//go:build integration

package tests

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// A secureTrio has three daemons from muster cluster init. Daemon N is at 127.0.0.N, and all use the same ports.
type secureTrio struct {
	dir                 string
	etcdPort, kafkaPort string
	stop                map[int]func()
}

func portOf(address string) string { return address[strings.LastIndex(address, ":")+1:] }

func startSecureTrio(t *testing.T, initFlags string) *secureTrio {
	n := &secureTrio{dir: t.TempDir(), etcdPort: portOf(daemontest.Address(t)), kafkaPort: portOf(daemontest.Address(t)), stop: map[int]func(){}}
	mustCall(t, 0, "cluster init --name prod 127.0.0.1 127.0.0.2 127.0.0.3 --dir "+n.dir+" "+initFlags)
	edit := strings.NewReplacer(":9092", ":"+n.kafkaPort, ":2379", ":"+n.etcdPort, ":2380", ":"+portOf(daemontest.Address(t)), ":9093", ":0", ":8080", ":0")
	for name, text := range filesBelow(t, n.dir) {
		write(t, filepath.Join(n.dir, name), edit.Replace(text))
	}
	var log locked.Buffer
	for id := 1; id <= 3; id++ {
		n.stop[id] = keepRunning(t, &log, "", "server", "--config", fmt.Sprintf("%s/127.0.0.%d/muster.conf", n.dir, id),
			"--data-dir", daemontest.Dir(t), "--session-timeout", "60s", "--offsets-topic-num-partitions", "1")
	}
	wait.For(t, func() string { return unless(strings.Count(log.String(), "\nready broker=") == 3, &log) })
	return n
}

// forward does what kubectl port-forward does for a daemon, on other local ports, and returns those ports.
func (n *secureTrio) forward(t *testing.T, id int) (etcdPort, kafkaPort string) {
	local := func(port string) string {
		return portOf(relay.Start(t, relay.Options{To: fmt.Sprintf("127.0.0.%d:%s", id, port)}).Endpoint)
	}
	return local(n.etcdPort), local(n.kafkaPort)
}

func forwardFlag(etcdPort, kafkaPort string) string {
	return " --forward 127.0.0.1:" + etcdPort + "," + kafkaPort
}

func TestOneForwardIsEnoughForProfiles(t *testing.T) {
	parallel(t)
	n := startSecureTrio(t, "--tls-san muster.invalid")
	// From here on, the administrator knows the cluster only by a name that no DNS has.
	const endpoints = "etcd-endpoints=https://other.invalid:2379,https://muster.invalid:2379\n"
	admin := filesBelow(t, n.dir)["admin.profile"]
	before, rest, _ := strings.Cut(admin, "etcd-endpoints=")
	_, after, _ := strings.Cut(rest, "\n")
	write(t, n.dir+"/admin.profile", before+endpoints+after)
	etcdPort, kafkaPort := n.forward(t, 2)
	dir := " --dir " + n.dir
	second := forwardFlag(etcdPort, kafkaPort)

	mustCall(t, 0, "profiles create crawl"+dir+second, "wrote", "the CAs of daemon 1,3 are not checked")
	created := filesBelow(t, n.dir)["crawl.profile"]
	mustCall(t, 0, "profiles renew crawl --valid-for 700d"+dir+second, "the CAs of daemon 1,3 are not checked")
	renewed := filesBelow(t, n.dir)["crawl.profile"]
	if renewed == created || !strings.Contains(created, endpoints) || !strings.Contains(renewed, endpoints) {
		t.Errorf("want two profiles with the cluster's own addresses:\n%s\n%s", created, renewed)
	}
	worker := "registry get /cluster/id --etcd-endpoints https://127.0.0.1:" + n.etcdPort + " --profile " + n.dir + "/crawl.profile"
	mustCall(t, 0, worker)
	mustCall(t, 0, "profiles create hosts --agent"+dir+second, "wrote")
	mustCall(t, 0, "profiles create ops --super"+dir+second, "wrote")
	mustCall(t, 0, "profiles list"+dir+second, "crawl")
	mustCall(t, 0, "profiles revoke crawl --forward 127.0.0.1:"+etcdPort+dir, "revoked")
	awaitRevoked(t, worker)

	// The certificate must be valid for the cluster's name, and being valid for loopback is not enough.
	mustCall(t, 1, "profiles list --profile "+n.dir+"/admin.profile --etcd-endpoints https://other.invalid:2379"+second, "other.invalid", "certificate")

	// The forward does not run, or something else has its local ports.
	closed := portOf(daemontest.Address(t))
	stranger := startInitialized(t)
	create := "profiles create late" + dir
	mustCall(t, 1, create+forwardFlag(closed, kafkaPort), "127.0.0.1:"+closed, "check that the forward runs")
	mustCall(t, 1, create+forwardFlag(etcdPort, closed), "127.0.0.1:"+closed, "check that the forward runs")
	mustCall(t, 1, create+forwardFlag(portOf(stranger.client), kafkaPort), "certificate", "no other program has its local ports")
	mustCall(t, 1, create+forwardFlag(etcdPort, portOf(stranger.kafka)), stranger.kafka, "no other program has its local ports")
	if _, written := filesBelow(t, n.dir)["late.profile"]; written {
		t.Error("a profile was written although no daemon was checked")
	}

	rotate := "cluster rotate-ca" + dir + second
	mustCall(t, 1, rotate, "needs each daemon", "daemon 1,3")
	all := forwardFlag(n.forward(t, 1)) + forwardFlag(n.forward(t, 3))
	if _, _, stderr := call(t, strings.Fields(create+second+all)...); strings.Contains(stderr, "not checked") {
		t.Errorf("with a forward to each daemon: %s", stderr)
	}
	mustCall(t, 0, rotate+all, "stage 1 of 5")
	mustCall(t, 0, rotate+" --abandon", "is abandoned")

	n.stop[3]()
	mustCall(t, 0, "profiles renew late"+dir+second, "the CAs of daemon 1 are not checked", "daemon 3 is down")
	// Only the member behind the first forward is within reach, so the silence of the others proves nothing.
	if _, _, stderr := call(t, strings.Fields(rotate+forwardFlag(n.forward(t, 1)))...); !strings.Contains(stderr, "only 2 of 3 nodes run") || strings.Contains(stderr, "cluster remove") {
		t.Errorf("a rotation without daemon 3: %s", stderr)
	}
}

func TestForwardRefusesWhatIsNoAddress(t *testing.T) {
	parallel(t)
	for _, value := range []string{"", "https://127.0.0.1:2379", "127.0.0.1:", "127.0.0.1:0", "127.0.0.1:12379:2379", "127.0.0.1:1,2,3", ":2379", "2379", "127.0.0.1,9092", "a:1,70000"} {
		mustCall(t, 2, "profiles list --etcd-endpoints http://127.0.0.1:1 --forward="+value, "want HOST or HOST:ETCD_PORT,KAFKA_PORT")
	}
}

func TestProfilesNameAnExternalEtcdAsTheCause(t *testing.T) {
	parallel(t)
	dir, cfg := t.TempDir(), daemontest.Config(t)
	cfg.Etcd.Endpoints = []string{etcdtest.Start(t, nil)}
	d := daemontest.Start(t, cfg)
	mustCall(t, 0, "cluster init --name prod 127.0.0.1 --dir "+dir)
	create := "profiles create crawl --dir " + dir
	mustCall(t, 1, create+" --etcd-endpoints "+cfg.Etcd.Endpoints[0], "the daemons use an external etcd", "a user in that etcd")
	// Without the registry the command cannot log in at a daemon, so it can only name the possibility.
	mustCall(t, 1, create+forwardFlag(portOf(daemontest.Address(t)), portOf(d.Address())), "connection refused", "if the daemons use an external etcd")
}
