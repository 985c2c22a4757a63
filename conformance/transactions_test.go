package conformance

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"
)

// txnSite is one daemon or three.
type txnSite struct {
	*outside
	nodes   []*cluster
	restart func(*cluster)
}

func startTxnSite(b *sandbox, binary string, daemons int) txnSite {
	b.t.Helper()
	session := fmt.Sprint(jobSession.Milliseconds())
	flags := []string{"--offsets-topic-num-partitions", "6", "--group-initial-rebalance-delay-ms", "0", "--session-timeout", "6s",
		"--group-consumer-min-session-timeout-ms", session, "--group-consumer-session-timeout-ms", session,
		"--group-consumer-min-heartbeat-interval-ms", "500", "--group-consumer-heartbeat-interval-ms", "500",
		"--log-retention-check-interval-ms", "1000"} // this check applies segment.ms
	if daemons == 1 {
		c := newCluster(b)
		c.muster = binary
		c.startDaemon(flags...)
		return txnSite{&outside{b, c.kafka}, []*cluster{c}, func(*cluster) { c.startDaemon(flags...) }}
	}
	c := newThree(b, flags...)
	c.use(binary)
	c.startAll()
	return txnSite{&outside{b, c.kafka}, c.nodes, c.restart}
}

// Each input counts once, although every client and one of three daemons are killed.
func TestExactlyOnce(t *testing.T) {
	t.Parallel()
	r := startJobs(startTxnSite(newSandbox(t), must(t, musterBinary), 3), 1)
	r.killBoth(newRandom(t))
	r.awaitProgress("after the kills")
	r.conclude()
}

// The same through rounds of faults, with two instances of each job. Ten clients and the race
// detector would starve each other on two cores.
func TestTransactionRounds(t *testing.T) {
	soakOnly(t, "waits for many sessions and transactions to time out")
	faults := []struct {
		name  string
		cause func(*jobRun, *rand.Rand)
	}{
		{"kill -9 of daemons", (*jobRun).killDaemons},
		{"kill -9 of clients", (*jobRun).killClients},
		{"SIGSTOP of a daemon", (*jobRun).freezeDaemon},
		{"SIGSTOP of clients", (*jobRun).freezeClients},
		{"kill -9 of clients and a daemon", (*jobRun).killBoth},
	}
	binary := plainBinary(newSandbox(t))
	for _, daemons := range []int{1, 3} {
		t.Run(fmt.Sprint(daemons), func(t *testing.T) {
			r, random := startJobs(startTxnSite(newSandbox(t), binary, daemons), 2), newRandom(t)
			for i := range cmp.Or(*roundsFlag, soakRounds(len(faults), 40)) {
				fault, began := faults[i%len(faults)], time.Now()
				fault.cause(r, random)
				r.awaitProgress(fmt.Sprintf("in round %d (%s)", i+1, fault.name))
				t.Logf("round %d, %s: %v", i+1, fault.name, since(began))
			}
			r.conclude()
		})
	}
}

// killDaemons kills several times, because few kills fall between a decision and its markers.
func (r *jobRun) killDaemons(random *rand.Rand) {
	for range 4 {
		r.killDaemon(random)
		r.awaitProgress("after a kill of a daemon")
	}
}

func (r *jobRun) killDaemon(random *rand.Rand) {
	n := r.nodes[random.IntN(len(r.nodes))]
	n.daemon.Kill()
	r.restart(n)
}

// killClients replaces an instance of each job with one of the same transactional id.
func (r *jobRun) killClients(random *rand.Rand) {
	for _, j := range r.jobs {
		slot := random.IntN(len(j.instances))
		j.instances[slot].Kill()
		r.launch(j, slot)
	}
}

func (r *jobRun) killBoth(random *rand.Rand) {
	r.killClients(random)
	r.killDaemon(random)
}

// freezeDaemon stops a daemon past its session, and at times past the timeout of transactions.
func (r *jobRun) freezeDaemon(random *rand.Rand) {
	n := r.nodes[random.IntN(len(r.nodes))]
	n.daemon.freeze()
	time.Sleep(jobTimeout + time.Duration(random.IntN(6)-2)*time.Second)
	n.daemon.thaw()
}

// freezeClients makes zombies: an instance of each job wakes when the other has done its work.
func (r *jobRun) freezeClients(random *rand.Rand) {
	var zombies []int
	for _, j := range r.jobs {
		if p := j.instances[random.IntN(len(j.instances))]; p.Running() {
			zombies = append(zombies, p.Pid())
		}
	}
	signal := func(s syscall.Signal) {
		for _, pid := range zombies {
			syscall.Kill(pid, s) // it may have ended just before
		}
	}
	signal(syscall.SIGSTOP)
	r.awaitProgress("while clients stand still")
	signal(syscall.SIGCONT)
}

func TestTallyFindsEachFault(t *testing.T) {
	for fault, outputs := range map[string][]string{"": {"b", "a"}, "lost": {"a"}, "repeated": {"a", "b", "a"}, "foreign": {"a", "b", "c"}} {
		tally := newTally([]string{"a", "b"})
		tally.see(outputs...)
		if exact := tally.hasFirst(2) && len(tally.surplus) == 0; exact != (fault == "") {
			t.Errorf("%q, with fault %q: exact is %t", outputs, fault, exact)
		}
	}
}
