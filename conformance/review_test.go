package conformance

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The tests of this file hold the claims of docs/review.md.

// Daemons go back to the newest release in the middle of a roll, and again after the whole roll. Kafka clients and
// Muster's consumers of this version keep running.
func TestUpgradeIsRolledBackUnderLoad(t *testing.T) {
	soakOnly(t, "it builds an earlier release")
	t.Parallel()
	need(t, "etcdctl", "kcat")
	c := newThree(newSandbox(t), offsetsPartitionsFlag(), "--group-initial-rebalance-delay-ms", "0")
	old, current := releasedBinary(t, newestReleaseCommit), c.muster
	c.use(old)
	c.startAll()
	w := newCrowd(c)
	c.muster = current
	groups := slices.Concat(w.addGroups(byFranz, 2, 0), w.addGroups("topic", 1, 0), w.addGroups("dual", 1, 0))
	w.awaitCommits("on the release", crowdPartitions)
	roll := func(what, binary string, nodes ...*cluster) {
		t.Helper()
		for _, n := range nodes {
			n.terminate()
			n.muster = binary
			c.restart(n)
			w.awaitCommits(fmt.Sprintf("after the %s of daemon %d", what, n.id), crowdPartitions)
		}
		// New members start from what the daemons have loaded.
		for _, g := range groups {
			w.replaceMember(g)
		}
		w.await("the new members read after the "+what, func(g *crowdGroup) bool { return len(g.members[len(g.members)-1].reads) > 0 })
	}
	roll("first upgrade", current, c.nodes[:2]...)
	roll("first rollback", old, c.nodes[:2]...)
	roll("second upgrade", current, c.nodes...)
	roll("second rollback", old, c.nodes...)
	w.judge()
}

// A site is a secure cluster of muster cluster init. Its nodes have the same ports on different addresses.
type site struct {
	*cluster // has the program of the tools, and of the daemons from their next start on
	hosts    []string
	daemons  map[string]*process // by host
	apps     string              // the port for Kafka clients with a password
}

func newSite(b *sandbox, hosts ...string) *site {
	b.t.Helper()
	s := &site{cluster: newCluster(b), hosts: hosts, daemons: map[string]*process{}}
	ports := freePorts(b, 5)
	s.apps = ports[1]
	s.run(append([]string{s.muster, "cluster", "init", "--name", "prod", "--dir", "prod", "--listen", ports[0], "--listener", ports[1],
		"--http", ports[2], "--etcd-listen-client", ports[3], "--etcd-listen-peer", ports[4]}, hosts...)...)
	return s
}

// nodeArgs returns a command line with the settings of a node. The data is outside the cluster directory.
func (s *site) nodeArgs(command, host string, more ...string) []string {
	return append([]string{s.muster, command, "--config", "prod/" + host + "/muster.conf", "--data-dir", "data-" + host, offsetsPartitionsFlag()}, more...)
}

func (s *site) startNodes(hosts ...string) {
	s.t.Helper()
	for _, host := range hosts {
		s.daemons[host] = s.start("daemon-"+host, nil, nil, s.nodeArgs("server", host)...)
	}
	for _, host := range hosts {
		s.ready(s.daemons[host])
	}
}

// rollTo restarts one daemon after the other with another program.
func (s *site) rollTo(binary string) {
	s.t.Helper()
	s.muster = binary
	for _, host := range s.hosts {
		s.daemons[host].stopInOrder()
		s.startNodes(host)
	}
}

func (s *site) toolArgs(profile, words string) []string {
	return slices.Concat([]string{s.muster}, strings.Fields(words), []string{"--profile", "prod/" + profile + ".profile"})
}

func (s *site) administer(words string) string {
	s.t.Helper()
	return string(s.run(s.toolArgs("admin", words)...))
}

// awaitOutput waits until a command succeeds, and has printed a text. A daemon is ready before it has loaded its coordinators.
func (s *site) awaitOutput(words, want string) {
	s.t.Helper()
	until(s.t, patience, fmt.Sprintf("muster %s prints %q", words, want), func() bool {
		p := s.start("tool", nil, nil, s.toolArgs("admin", words)...)
		<-p.Done
		return p.Cmd.ProcessState.Success() && strings.Contains(p.printed(), want)
	})
}

// siteGroups are named for the store of their offsets, as in storageSettings.
var siteGroups = []string{"registry", "topic"}

// fill creates a topic, a worker's profile, and a user with a password. It also revokes a profile.
func (s *site) fill() {
	s.t.Helper()
	s.administer("topics create orders --partitions 1")
	s.administer("profiles create worker --dir prod")
	s.administer("acls create --user worker --operation read --topic orders --group registry --group topic")
	s.feed([]byte("a long password\n"), s.toolArgs("admin", "users create shop --password-file -")...)
	s.administer("acls create --user shop --operation write --topic orders")
	s.administer("profiles create former --viewer --dir prod")
	s.run(s.toolArgs("former", "topics list")...)
	s.administer("profiles revoke former")
}

// checkRevocation requires that the revoked profile is still refused.
func (s *site) checkRevocation() {
	s.t.Helper()
	p := s.start("revoked", nil, nil, s.toolArgs("former", "topics list")...)
	p.exits(1, patience)
	if says := tail(p.stderr); !strings.Contains(says, "revoked") {
		s.t.Errorf("the revoked profile is told: %s", says)
	}
}

// passRecord writes a record as a Kafka client with a password. It requires that this is the next record of
// each group, and returns the record's offset, and the highest fencing token.
func (s *site) passRecord(value string) (offset, token int64) {
	s.t.Helper()
	s.feed([]byte(value+"\n"), "kcat", "-P", "-t", "orders", "-b", s.hosts[0]+":"+s.apps, "-X", "security.protocol=SASL_SSL", "-X", "ssl.ca.location=prod/ca.pem",
		"-X", "ssl.endpoint.identification.algorithm=none", "-X", "sasl.mechanism=SCRAM-SHA-512", "-X", "sasl.username=shop", "-X", "sasl.password=a long password", "-m", "60")
	for _, group := range siteGroups {
		args := append(s.toolArgs("worker", "consume orders --from-beginning -c 1 --group "+group), "--format", `%s %o %f\n`)
		for _, setting := range storageSettings[group] {
			args = append(args, "--set", setting)
		}
		var got string
		var groupToken int64
		out := s.run(args...)
		if _, err := fmt.Fscan(bytes.NewReader(out), &got, &offset, &groupToken); err != nil || got != value {
			s.t.Fatalf("group %s reads %q, want %s: %v", group, out, value, err)
		}
		token = max(token, groupToken)
	}
	return offset, token
}

// checkOffsets requires that each group has an offset in its store.
func (s *site) checkOffsets(want int64) {
	s.t.Helper()
	for _, group := range siteGroups {
		s.awaitOutput("offsets export "+group+" --store "+group, "-0:"+strconv.FormatInt(want, 10)+"\n") // any daemon may be the partition's home
	}
}

// The newest release reads what this version has stored in a secure cluster, and the cluster can be upgraded again.
func TestUpgradeOfASecureClusterIsRolledBack(t *testing.T) {
	soakOnly(t, "it builds an earlier release")
	// It does not run beside the rolls under load, which starve three daemons with TLS and the race detector.
	need(t, "kcat")
	s := newSite(newSandbox(t), "127.0.0.1", "127.0.0.2", "127.0.0.3")
	old, current := releasedBinary(t, newestReleaseCommit), s.muster
	s.muster = old
	s.startNodes(s.hosts...)
	s.rollTo(current)
	s.fill()
	_, before := s.passRecord("first")
	s.administer("registry backup registry.backup")

	s.rollTo(old)
	s.checkOffsets(1)
	s.awaitOutput("consume orders --from-beginning -c 1", "first")
	s.checkRevocation()
	for _, group := range siteGroups {
		s.awaitOutput("groups history "+group, "orders")
	}
	if _, after := s.passRecord("second"); after <= before {
		t.Errorf("the fencing token is %d after the rollback, and was %d before", after, before)
	}
	s.run(old, "registry", "restore", "--check", "registry.backup")
	s.awaitOutput("status", "healthy")
	s.administer("acls create --user worker --operation describe --topic later")

	s.rollTo(current)
	s.checkOffsets(2)
	s.checkRevocation()
	s.passRecord("third")
	s.awaitOutput("acls list", "later")
	s.awaitOutput("status", "healthy")
}

// All nodes are lost with their disks. Only a backup and the cluster directory are left, and the new nodes have other addresses.
func TestRestoreInAnotherRegion(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	need(t, "kcat")
	s := newSite(newSandbox(t), "127.0.0.1", "127.0.0.2", "127.0.0.3")
	s.startNodes(s.hosts...)
	s.fill()
	s.passRecord("first")
	s.administer("registry backup registry.backup")
	_, before := s.passRecord("second")
	for _, host := range s.hosts {
		s.daemons[host].Kill()
		if err := os.RemoveAll(s.path("data-" + host)); err != nil {
			t.Fatal(err)
		}
	}

	for i, host := range []string{"127.0.0.4", "127.0.0.5", "127.0.0.6"} {
		s.run(s.muster, "cluster", "add", host, "--replace", s.hosts[i], "--dir", "prod")
		s.hosts[i] = host
	}
	s.run(s.nodeArgs("recover", s.hosts[0], "--backup", "registry.backup", "--wait", "0")...)
	s.startNodes(s.hosts...)
	s.administer("users confirm")

	s.checkOffsets(1)
	s.checkRevocation()
	offset, after := s.passRecord("third")
	if offset < 2 {
		t.Errorf("a new record has the offset %d of a lost one", offset)
	}
	if after <= before {
		t.Errorf("the fencing token is %d after the restore, and was %d before", after, before)
	}
}

// Each daemon is in a zone of its own, and the clients are in a fourth. The zone of etcd's leader falls silent, and returns later.
func TestCoordinatorsInThreeZones(t *testing.T) {
	soakOnly(t, besideTheGate)
	need(t, "etcdctl", "kcat")
	for _, roundTrip := range []time.Duration{2 * time.Millisecond, 20 * time.Millisecond, 80 * time.Millisecond} {
		t.Run(roundTrip.String(), func(t *testing.T) { loseZone(newSandbox(t), roundTrip) })
	}
}

func loseZone(b *sandbox, roundTrip time.Duration) {
	c := newThree(b, offsetsPartitionsFlag(), "--group-initial-rebalance-delay-ms", "0")
	farURL := func(url string) string {
		return "http://" + b.startDelayer(strings.TrimPrefix(url, "http://"), roundTrip/2)
	}
	var members, endpoints []string
	advertised := map[*cluster]string{}
	for _, n := range c.nodes {
		n.etcdProxy, advertised[n] = farURL(n.etcd), b.startDelayer(n.kafka, roundTrip/2)
		members, endpoints = append(members, fmt.Sprintf("muster-%d=%s", n.id, farURL(n.peer))), append(endpoints, n.etcdProxy)
	}
	c.etcd = strings.Join(endpoints, ",")
	launch := func(n *cluster) {
		flags := slices.Concat(c.flags, []string{"--etcd-initial-cluster", strings.Join(members, ","), "--advertise", advertised[n], "--inner-address", advertised[n]})
		n.daemon = c.start(fmt.Sprint("daemon-", n.id), nil, nil, n.serverArgs(flags...)...)
	}
	for _, n := range c.nodes {
		launch(n)
	}
	for _, n := range c.nodes {
		c.ready(n.daemon)
	}
	w := newCrowd(c)
	// At 80 ms, a new group's OffsetFetch takes longer than the second for which the crowd usually waits.
	w.franzOptions = []kgo.Opt{kgo.RequestTimeoutOverhead(crowdTimeout)}
	groups := slices.Concat(w.addGroups(byFranz, 2, 0), w.addGroups("topic", 1, 1), w.addGroups("dual", 1, 1))
	w.awaitCommits("in three zones", crowdPartitions)

	lost := c.leader()
	lost.daemon.freeze()
	w.awaitCommits("without a zone", crowdPartitions-1)
	for _, g := range groups {
		w.replaceMember(g)
	}
	w.await("new members read without a zone", func(g *crowdGroup) bool {
		return slices.ContainsFunc(g.members, func(m *crowdMember) bool { return !m.stopped && len(m.reads) > 0 })
	})
	lost.daemon.Kill()
	launch(lost)
	c.ready(lost.daemon)
	w.judge()
}

// startDelayer returns an address that leads to another. All bytes arrive later by the delay, in each direction.
func (b *sandbox) startDelayer(address string, delay time.Duration) string {
	b.t.Helper()
	ln := must(b.t, func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:"+freePorts(b, 1)[0]) })
	b.t.Cleanup(func() { ln.Close() })
	go func() {
		for client, err := ln.Accept(); err == nil; client, err = ln.Accept() {
			server, err := net.Dial("tcp", address)
			if err != nil {
				client.Close()
				continue
			}
			go copyLate(server, client, delay)
			go copyLate(client, server, delay)
		}
	}()
	return ln.Addr().String()
}

// copyLate keeps reading while earlier bytes are on their way, because the delays would otherwise add up.
func copyLate(to, from net.Conn, delay time.Duration) {
	type packet struct {
		data []byte
		due  time.Time
	}
	packets := make(chan packet, 1024)
	go func() {
		defer close(packets)
		buffer := make([]byte, 32<<10)
		for size, err := from.Read(buffer); err == nil; size, err = from.Read(buffer) {
			packets <- packet{bytes.Clone(buffer[:size]), time.Now().Add(delay)}
		}
	}()
	defer to.Close()
	for p := range packets {
		time.Sleep(time.Until(p.due))
		if _, err := to.Write(p.data); err != nil {
			from.Close()
		}
	}
}
