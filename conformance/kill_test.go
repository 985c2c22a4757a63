package conformance

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// committer commits growing offsets of one partition on a connection of its own. What
// it sent it notes before it sends it, and what was acknowledged after that.
type committer struct {
	version int16
	group   string
	part    int32

	mu          sync.Mutex
	sent, acked int64
	codes       map[int16]int
}

func (m *committer) acknowledged() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.codes[0]
}

func (m *committer) refused() (n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for code, times := range m.codes {
		if code != 0 {
			n += times
		}
	}
	return n
}

// served is check while commits go on: what is served was acknowledged before or sent since.
func (m *committer) served(t *testing.T, w *wire) {
	t.Helper()
	m.mu.Lock()
	acked := m.acked
	m.mu.Unlock()
	offset, _, code := m.fetch(t, w)
	m.mu.Lock()
	defer m.mu.Unlock()
	if code != 0 || offset < acked || offset > m.sent {
		t.Errorf("%v: offset %d, code %d; want from %d (acknowledged) to %d (sent)", m, offset, code, acked, m.sent)
	}
}

// fetch reads what is stored, again and again while it is told to come back.
func (m *committer) fetch(t *testing.T, w *wire) (offset int64, metadata string, code int16) {
	t.Helper()
	until(t, patience, fmt.Sprintf("%v: an answer to a fetch", m), func() bool {
		var err error
		if offset, metadata, code, err = w.fetch(m.store(), m.group, "t", m.part); err != nil {
			t.Fatalf("%v: fetch: %v", m, err)
		}
		if !retriable(code) && (m.version > 0 || code != codeNoLeader && code != codeTimedOut) {
			return true
		}
		if _, _, err := w.coordinator(m.group); err != nil {
			t.Fatalf("%v: look-up: %v", m, err)
		}
		return false
	})
	return offset, metadata, code
}

func (m *committer) store() int16 { return min(m.version, 1) } // the version that fetches from there

func (m *committer) String() string {
	return fmt.Sprintf("v%d of group %s, partition %d", m.version, m.group, m.part)
}

// run commits until the connection breaks, which is when the daemon is killed.
func (m *committer) run(w *wire, acked chan<- struct{}) error {
	for {
		m.mu.Lock()
		m.sent++
		offset := m.sent
		m.mu.Unlock()
		code, err := w.commit(m.version, m.group, "t", m.part, offset, fmt.Sprintf("m%d", offset))
		if err != nil {
			return nil
		}
		m.mu.Lock()
		m.codes[code]++
		if code == 0 {
			m.acked = offset
		}
		m.mu.Unlock()
		switch {
		case code == 0:
			select {
			case acked <- struct{}{}:
			default:
			}
		case retriableCommit(code), m.version == 0 && code == codeNoLeader: // whose partition has just been created
			// A client looks its coordinator up then. The first look-up makes the offsets topic.
			if _, _, err := w.coordinator(m.group); err != nil {
				return nil
			}
			time.Sleep(5 * time.Millisecond)
		default:
			return fmt.Errorf("%v: commit of %d: code %d", m, offset, code)
		}
	}
}

// check reads what is stored: nothing acknowledged is lost, and nothing is there that
// was not sent. What was read counts as acknowledged from then on.
func (m *committer) check(t *testing.T, w *wire) {
	t.Helper()
	offset, metadata, code := m.fetch(t, w)
	// A fetch that finds nothing in the registry is answered with 3, as it always was.
	if code != 0 && (m.version > 0 || m.acked > 0 || code != codeUnknownTopic) {
		t.Fatalf("%v: fetch: code %d offset %d", m, code, offset)
	}
	if m.acked == 0 && offset < 0 {
		return
	}
	if offset < m.acked || offset > m.sent {
		t.Errorf("%v: %d is stored, want from %d (acknowledged, or read) to %d (sent)", m, offset, m.acked, m.sent)
	}
	if want := fmt.Sprintf("m%d", offset); m.version > 0 && metadata != want {
		t.Errorf("%v: %d is stored with metadata %q, want %q", m, offset, metadata, want)
	}
	m.acked = max(m.acked, offset)
}

// TestKillUnderCommits: the daemon is killed repeatedly under commits to both stores on
// sixteen connections. After each start every offset is one that was acknowledged last or
// sent later, and none has moved back.
func TestKillUnderCommits(t *testing.T) {
	t.Parallel()
	kills := soakRounds(5, 50)
	const connections = 16
	const everybody = 10 // in each round of this number all connections get something acknowledged
	random := newRandom(t)
	c := newCluster(newSandbox(t))
	c.startDaemon()
	c.tool("topics", "create", "t", "--partitions", fmt.Sprint(connections))
	var all []*committer
	for i := range connections {
		all = append(all, &committer{version: []int16{0, 2, 8}[i%3], group: fmt.Sprintf("g%d", i%5), part: int32(i), codes: map[int16]int{}})
	}
	began := time.Now()
	var slowest time.Duration
	for round := range kills {
		acked := make(chan struct{}, 1)
		failed := make(chan error, connections)
		before := map[*committer]int{}
		var work sync.WaitGroup
		for _, m := range all {
			before[m] = m.acknowledged()
			w, err := dialWire(c.kafka)
			if err != nil {
				t.Fatalf("round %d: %v", round, err)
			}
			work.Go(func() {
				defer w.close()
				if err := m.run(w, acked); err != nil {
					failed <- err
				}
			})
		}
		// Some rounds end in the load, the others after any number of acknowledgements.
		if early := random.IntN(5) == 0; !early || round%everybody == 0 {
			select {
			case <-acked:
			case <-time.After(patience):
				t.Errorf("round %d: nothing was acknowledged within %s", round, patience)
			}
			if round%everybody == 0 {
				until(t, patience, "something is acknowledged on each connection", func() bool {
					return len(failed) > 0 || !slices.ContainsFunc(all, func(m *committer) bool { return m.acknowledged() == before[m] })
				})
			}
			time.Sleep(time.Duration(random.IntN(150)) * time.Millisecond)
		}
		c.daemon.Kill()
		work.Wait()
		close(failed)
		for err := range failed {
			t.Errorf("round %d: %v", round, err)
		}
		start := c.startDaemon()
		slowest = max(slowest, start)
		w, err := dialWire(c.kafka)
		if err != nil {
			t.Fatalf("round %d: %v", round, err)
		}
		for _, m := range all {
			m.check(t, w)
		}
		w.close()
		if t.Failed() {
			t.Fatalf("round %d", round)
		}
	}
	for _, m := range all {
		if m.codes[0] < max(1, kills/everybody) {
			t.Errorf("%v: %d commits were acknowledged in all", m, m.codes[0])
		}
	}
	t.Logf("%d kills in %v, slowest start %v; codes of the first three %v %v %v", kills, since(began), slowest.Round(time.Millisecond), all[0].codes, all[1].codes, all[2].codes)
}

// unconsumed are the records that a group has not consumed, as its consumers print
// them: "<partition> <offset>".
func unconsumed(d description) map[string]bool {
	list := map[string]bool{}
	for _, r := range d.Partitions {
		for o := int64(committed); r.LogEnd != nil && o < *r.LogEnd; o++ {
			list[fmt.Sprintf("%d %d", r.Partition, o)] = true
		}
	}
	return list
}

// committed is the offset at which each group starts, of every partition.
const committed = 5

// late is a topic of which groups have consumed the beginning.
func (c *cluster) late(t *testing.T, groups []string) {
	t.Helper()
	c.tool("topics", "create", "late", "--partitions", "6")
	var lines bytes.Buffer
	for i := range 600 {
		fmt.Fprintf(&lines, "k%d\tline %d\n", i, i)
	}
	c.feed(lines.Bytes(), c.muster, "produce", "--etcd-endpoints", c.etcd, "--topic", "late", "--key-separator", "\t")
	for _, g := range groups {
		w := c.coordinatorOf(t, g)
		for p := range int32(6) {
			until(t, patience, "the start of "+g+" is committed", func() bool {
				code, err := w.commit(2, g, "late", p, committed, "")
				if err != nil || code != 0 && !retriableCommit(code) {
					t.Fatalf("commit for %s: code %d, %v", g, code, err)
				}
				return code == 0
			})
		}
		w.close()
	}
}

// coordinatorOf is a connection to the daemon that coordinates a group. Its addresses are
// in the order of the broker ids, from 1.
func (c *cluster) coordinatorOf(t testing.TB, group string) *wire {
	t.Helper()
	addresses := strings.Split(c.kafka, ",")
	return must(t, func() (*wire, error) { return dialWire(addresses[c.coordinatorID(t, group)-1]) })
}

func (c *cluster) coordinatorID(t testing.TB, group string) (id int) {
	t.Helper()
	w := must(t, func() (*wire, error) { return dialWire(strings.Split(c.kafka, ",")[0]) })
	defer w.close()
	until(t, patience, "there is a coordinator of "+group, func() bool {
		code, broker, err := w.coordinator(group)
		if err != nil || code != 0 && !retriable(code) {
			t.Fatalf("coordinator of %s: code %d, %v", group, code, err)
		}
		id = broker
		return code == 0
	})
	return id
}

func must[T any](t testing.TB, f func() (T, error)) T {
	t.Helper()
	v, err := f()
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// kept are two daemons. The second has the registry, and the first coordinates groups.
type kept struct {
	*cluster // for both
	one      *cluster
	groups   []string
	prefix   []string // of the first's command line
}

// keptFlags are those of both. The topic of offsets has a partition on each, if both are seen
// to live when it is made; and whose disk is full cannot register anew.
var keptFlags = []string{"--offsets-topic-num-partitions", "2", "--session-timeout", "60s"}

// newKept starts them, and finds n groups. prefix may be nil.
func newKept(b *sandbox, n int, prefix func(one *cluster) []string) *kept {
	b.t.Helper()
	keeper, one := newCluster(b), newCluster(b)
	keeper.id, one.etcd = 2, keeper.etcd
	both := *keeper
	both.kafka = one.kafka + "," + keeper.kafka // in the order of their ids
	k := &kept{cluster: &both, one: one}
	if prefix != nil {
		k.prefix = prefix(one)
	}
	keeper.startDaemon(keptFlags...)
	k.ready(k.restart())
	if n > 0 {
		keeper.coordinatorID(b.t, "any") // a daemon whose etcd has one member creates the topic on disk
	}
	for i := 0; len(k.groups) < n; i++ {
		if g := fmt.Sprintf("window%d", i); k.coordinatorID(b.t, g) == one.id {
			k.groups = append(k.groups, g)
		} else if i > 100*n {
			b.t.Fatalf("broker %d coordinates %d of %d groups", one.id, len(k.groups), i)
		}
	}
	return k
}

// restart starts the first again, and does not wait until it is ready.
func (k *kept) restart() *process {
	k.t.Helper()
	args := k.one.serverArgs(append([]string{"--etcd-external", k.one.etcd}, keptFlags...)...)
	k.one.daemon = k.start("daemon", nil, nil, append(slices.Clone(k.prefix), args...)...)
	return k.one.daemon
}

// startInWindow kills the coordinator of a group, starts six consumers of it that begin at
// the end where nothing is committed, and lets it come back when each has a partition, and
// so looks for what is committed. It waits until they have printed all records behind the
// committed offsets, and returns how many of them were told that offsets are being loaded.
func (c *cluster) startInWindow(t *testing.T, group string, kill func(), restart func() *process) (told int) {
	t.Helper()
	kill()
	var members []*process
	for range 6 {
		members = append(members, c.startConsumer("window-"+group, group, "late", "--log-level", "debug",
			"--set", "auto.offset.reset=largest", "--set", "offsets.storage=kafka", "--set", "offsets.channel.backoff.ms=10",
			"--set", "zookeeper.session.timeout.ms=60000"))
	}
	until(t, patience, "each consumer has a partition", func() bool {
		owners := map[string]bool{}
		for _, owner := range c.readTree().owners(group, "late") {
			owners[owner] = true
		}
		return len(owners) == 6
	})
	c.ready(restart())
	var want map[string]bool
	until(t, patience, "the log ends are known", func() bool {
		d := c.describe(group)
		ends, err := d.logEnds()
		want = unconsumed(d)
		return err == nil && len(ends) == 6
	})
	if len(want) != 600-6*committed {
		t.Fatalf("%s: %d records to consume, want %d", group, len(want), 600-6*committed)
	}
	left := func() int {
		seen := map[string]bool{}
		for _, p := range members {
			if !p.Running() {
				t.Fatalf("%s ended: %s: %s", p.Name, p.State(), tail(p.stderr))
			}
			out := must(t, func() ([]byte, error) { return os.ReadFile(p.stdout) })
			for line := range strings.Lines(string(out)) {
				if f := strings.Fields(line); len(f) > 2 && strings.HasSuffix(line, "\n") {
					seen[f[0]+" "+f[1]] = true
				}
			}
		}
		n := 0
		for place := range want {
			if !seen[place] {
				n++
			}
		}
		return n
	}
	for end := time.Now().Add(patience); left() > 0; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%s: %d of %d records were skipped", group, left(), len(want))
		}
	}
	for _, p := range members {
		p.Kill()
		if log := must(t, func() ([]byte, error) { return os.ReadFile(p.stderr) }); bytes.Contains(log, []byte("COORDINATOR_LOAD_IN_PROGRESS")) {
			told++
		}
	}
	return told
}

// TestF21 kills a coordinator ten times, and consumers look for what is committed while it
// is down and while it loads: on a Kafka 0.8.2.2 one of six took it for a group without
// offsets, and skipped all. The registry stands all the while, and what there is to load
// is much: in most windows consumers ask while it is read, and in one they must have.
func TestF21(t *testing.T) {
	soakOnly(t, "starts sixty consumers")
	t.Parallel()
	need(t, "etcdctl")
	const windows, most = 10, 30
	both := newKept(newSandbox(t), most+1, nil) // the last one has what is much
	one, groups := both.one, both.groups
	both.late(t, groups[:most])
	w := must(t, func() (*wire, error) { return dialWire(one.kafka) })
	both.tool("topics", "create", "much", "--partitions", "100")
	for range 1000 {
		until(t, patience, "many commits", func() bool {
			code, err := w.commitPlain(2, groups[most], "much", 0, committed, strings.Repeat("m", 100), 100)
			if err != nil || code != 0 && code != codeUnknownTopic && !retriableCommit(code) { // the topic is news to this daemon
				t.Fatalf("many commits: code %d, %v", code, err)
			}
			return code == 0
		})
	}
	w.close()
	hits, told, n := 0, 0, 0
	for ; n < windows || hits == 0 && n < most; n++ { // a busy machine may miss all of them
		seen := both.startInWindow(t, groups[n], func() { one.daemon.Kill() }, both.restart)
		if told += seen; seen > 0 {
			hits++
		}
	}
	if hits == 0 {
		t.Errorf("in none of %d windows a consumer was told that offsets are being loaded", n)
	}
	t.Logf("%d windows, %d consumers in %d of them were told that offsets are being loaded", n, told, hits)
}

// TestCoordinatorKilled: of three daemons the one that coordinates a group is killed.
// With muster.store=disk nobody takes its place: commits and fetches of the topic are answered with codes
// after which clients come back, offsets in the registry go on, and when it is back all
// that was acknowledged is there. Consumers that start in that window skip nothing, and
// kadm, which commits and fetches in it, is answered when it is over.
func TestCoordinatorKilled(t *testing.T) {
	soakOnly(t, "waits for elections and a lease")
	t.Parallel()
	need(t, "etcdctl")
	c := newThree(newSandbox(t))
	c.startAll()
	c.storeOffsets("disk")
	groups := []string{"window0", "window1"}
	c.late(t, groups)
	for i, g := range groups {
		victim := c.nodes[c.coordinatorID(t, g)-1]
		other := c.nodes[victim.id%3]
		admin := ""
		for n := 0; admin == ""; n++ {
			if name := fmt.Sprintf("admin%d-%d", i, n); c.coordinatorID(t, name) == victim.id {
				admin = name
			}
		}
		if i == 0 {
			commitToRegistry(t, victim, g)
		}
		var answer <-chan error
		c.startInWindow(t, g, func() {
			victim.daemon.signal(syscall.SIGKILL)
			<-victim.daemon.Done
			answer = c.commitsByKadm(t, admin)
			if i == 0 {
				c.withoutCoordinator(t, g, other)
			}
			if len(answer) > 0 {
				t.Fatalf("kadm has an answer without the coordinator: %v", <-answer)
			}
		}, func() *process {
			c.launch(victim)
			return victim.daemon
		})
		if err := <-answer; err != nil {
			t.Errorf("kadm: %v", err)
		}
		w := c.coordinatorOf(t, g)
		for p := range int32(6) {
			until(t, patience, "the coordinator is back", func() bool {
				offset, _, code, err := w.fetch(1, g, "late", p)
				if err != nil || code != 0 && !retriable(code) || code == 0 && offset < committed {
					t.Fatalf("%s, partition %d: offset %d, code %d, %v", g, p, offset, code, err)
				}
				return code == 0
			})
		}
		w.close()
	}
}

// commitsByKadm commits an offset with franz-go's client for administrators, and reads it
// back, again and again until it is not told of an error. It says when that is done.
func (c *three) commitsByKadm(t *testing.T, group string) <-chan error {
	t.Helper()
	client := must(t, func() (*kgo.Client, error) { return kgo.NewClient(kgo.SeedBrokers(strings.Split(c.kafka, ",")...)) })
	adm, want := kadm.NewClient(client), kadm.Offset{Topic: "late", Partition: 3, At: 7, LeaderEpoch: -1, Metadata: "by kadm"}
	ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
	insist := func(ask func() error) error {
		for {
			err := ask()
			if err == nil || ctx.Err() != nil {
				return err
			}
			time.Sleep(100 * time.Millisecond) // it gives up by itself when nobody listens
		}
	}
	done := make(chan error, 1)
	go func() {
		defer client.Close()
		defer cancel()
		var list kadm.Offsets
		list.Add(want)
		err := insist(func() error {
			stored, err := adm.CommitOffsets(ctx, group, list)
			return cmp.Or(err, stored.Error())
		})
		var got kadm.OffsetResponses
		if err == nil {
			err = insist(func() (err error) {
				got, err = adm.FetchOffsets(ctx, group)
				return cmp.Or(err, got.Error())
			})
		}
		if o, _ := got.Lookup("late", 3); err == nil && (o.At != want.At || o.Metadata != want.Metadata) {
			err = fmt.Errorf("it reads %+v, want %+v", o.Offset, want)
		}
		done <- err
	}()
	return done
}

// withoutCoordinator asks another daemon of a group whose coordinator is down, until the
// session of the coordinator has ended and after that.
func (c *three) withoutCoordinator(t *testing.T, group string, other *cluster) {
	t.Helper()
	w := must(t, func() (*wire, error) { return dialWire(other.kafka) })
	defer w.close()
	seen := map[string]int{}
	ask := func() (looked int16) {
		looked, _, err := w.coordinator(group)
		if err != nil || looked != 0 && !retriable(looked) {
			t.Fatalf("coordinator: code %d, %v", looked, err)
		}
		offset, _, code, err := w.fetch(1, group, "late", 0)
		if err != nil || !retriable(code) {
			t.Fatalf("fetch from the topic: offset %d, code %d, %v", offset, code, err)
		}
		stored, err := w.commit(2, group, "late", 0, committed+1, "")
		if err != nil || !retriable(stored) {
			t.Fatalf("commit to the topic: code %d, %v", stored, err)
		}
		seen[fmt.Sprintf("look-up %d, fetch %d, commit %d", looked, code, stored)]++
		return looked
	}
	until(t, patience, "the look-up tells that there is no coordinator", func() bool { return ask() == codeNoCoordinator })
	commitToRegistry(t, other, group)
	// A first commit must overrule the topic's offset, which only the coordinator knows.
	if code, err := w.commit(0, group, "late", 2, committed, ""); err != nil || !retriableCommit(code) {
		t.Fatalf("first commit to the registry: code %d, %v", code, err)
	}
	ask()
	t.Logf("without the coordinator: %v", seen)
}

// commitToRegistry commits partition 1 of the topic late with version 0.
func commitToRegistry(t *testing.T, at *cluster, group string) {
	t.Helper()
	w := must(t, func() (*wire, error) { return dialWire(at.kafka) })
	defer w.close()
	until(t, patience, "a commit to the registry", func() bool {
		code, err := w.commit(0, group, "late", 1, committed, "")
		if err != nil || code != 0 && !retriableCommit(code) && code != -1 {
			t.Fatalf("commit to the registry: code %d, %v", code, err)
		}
		return code == 0
	})
}
