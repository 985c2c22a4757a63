package conformance

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"
)

// outage is a way in which a daemon goes away in a round.
type outage string

const (
	killed         outage = "kill -9"
	etcdLeadKilled outage = "kill -9 of etcd's leader"
	terminated     outage = "SIGTERM"
	frozen         outage = "SIGSTOP"
	cutOff         outage = "cut from etcd"
	etcdFull       outage = "full etcd"
)

// outages repeat in this order. In round 1 etcd's leader is
// sure to coordinate too. Most are kills, which take the least time.
var outages = []outage{
	etcdLeadKilled, frozen, cutOff, killed, terminated, killed, etcdLeadKilled, killed, terminated, etcdFull,
	killed, etcdLeadKilled, killed, killed, killed, terminated, etcdLeadKilled, killed, cutOff, killed,
}

type coordinatorRounds struct {
	*crowd
	network *network
	random  *rand.Rand
}

// 64 groups on three daemons go on while one daemon after the other is away. With the race
// detector the load would take all of two cores, and the rounds three times as long.
func TestCoordinatorRounds(t *testing.T) {
	soakOnly(t, besideTheGate)
	b := newSandbox(t)
	playRounds(b, plainBinary(b), soakRounds(3, 200), 12, 46)
}

// With 64 groups, the etcd of a daemon that was stopped can take over a minute to catch up under
// the race detector, so this test has 16. Its daemons hold heartbeats, for less than the clients' timeout.
func TestCoordinatorRoundsWithRaceDetector(t *testing.T) {
	soakOnly(t, "keeps two cores busy for minutes")
	playRounds(newSandbox(t), must(t, musterBinary), 10, 3, 7, "--group-consumer-heartbeat-hold-ms", "500")
}

func playRounds(b *sandbox, binary string, rounds, java, franz int, flags ...string) {
	t := b.t
	need(t, "etcdctl", "kcat")
	session := fmt.Sprint(crowdSession.Milliseconds())
	c := newThree(b, append(flags, "--session-timeout", "3s", "--group-initial-rebalance-delay-ms", "0", "--offsets-commit-timeout-ms", "2000",
		"--group-consumer-min-session-timeout-ms", session, "--group-consumer-session-timeout-ms", session,
		"--group-consumer-min-heartbeat-interval-ms", "1000", "--group-consumer-heartbeat-interval-ms", "1000")...)
	c.use(binary)
	r := &coordinatorRounds{network: newNetwork(c), random: newRandom(t)}
	c.startAll()
	r.crowd = newCrowd(c)
	r.addGroups(byJava, java, java/3)
	pairs := max(franz/6+1, 2) // the second is a consumer group
	franzPairs := r.addGroups(byFranz, franz, pairs)[:pairs]
	musterPairs := []*crowdGroup{r.addGroups("topic", 2, 1)[0], r.addGroups("dual", 2, 1)[0]}
	r.addGroups(byKcat, 2, 1)
	t.Logf("all groups work: %s", r.awaitCommits("at the start", crowdPartitions))

	began, rounds := time.Now(), cmp.Or(*roundsFlag, rounds)
	for i := range rounds {
		// kcat commits only every 5 s, so its commit of the previous round has to do.
		fresh := r.newCommits(1)
		r.await(fmt.Sprint("every group commits before round ", i+1), func(g *crowdGroup) bool { return g.client == byKcat || fresh(g) })
		r.play(i+1, outages[i%len(outages)])
		// New owners start from what the new coordinators have loaded.
		r.replaceMember(franzPairs[i%len(franzPairs)])
		if i%4 == 0 {
			r.replaceMember(musterPairs[i/4%len(musterPairs)])
		}
	}
	t.Logf("%d rounds took %v", rounds, since(began))
	r.judge()
}

// play takes a daemon away, and brings it back once every group has committed without it. Its
// partition of crowdTopic gets no records meanwhile, so no later commit can hide a lost one there.
func (r *coordinatorRounds) play(round int, o outage) {
	r.t.Helper()
	began := time.Now()
	when := fmt.Sprintf("in round %d (%s)", round, o)
	if o == etcdFull {
		r.fillEtcd()
		r.t.Logf("round %d, %s: commits after %s; %v in all", round, o, r.awaitCommits(when, 1), since(began))
		return
	}
	victim, led := r.chooseVictim(o)
	var resume func()
	switch o {
	case terminated:
		victim.terminate()
	case frozen:
		victim.daemon.freeze()
		resume = victim.daemon.thaw
	case cutOff:
		resume = r.network.cut(victim)
	default:
		victim.daemon.Kill()
	}
	took := r.awaitCommits(when, 1)
	away := since(began)
	if resume == nil {
		r.restart(victim)
	} else {
		r.resume(victim, resume)
	}
	victim.awaitOwnMember()
	r.t.Logf("round %d, %s: daemon %d led %d partitions; commits after %s; away for %v, back %v later", round, o, victim.id, led, took, away, since(began)-away)
}

// awaitOwnMember waits until the daemon's etcd has caught up, which the daemon does not need
// while other members answer. If it hangs, the daemon is made to print its goroutines.
func (c *cluster) awaitOwnMember() {
	c.t.Helper()
	for began := time.Now(); time.Since(began) < patience; {
		p := c.start("tool", nil, nil, "etcdctl", "--endpoints", c.etcd, "get", "/")
		if <-p.Done; p.Cmd.ProcessState.Success() {
			return
		}
	}
	c.daemon.signal(syscall.SIGQUIT)
	<-c.daemon.Done
	c.t.Fatalf("the etcd of daemon %d does not answer; its goroutines are in %s", c.id, c.daemon.stderr)
}

// chooseVictim returns a daemon and the number of partitions of __consumer_offsets that it leads.
// One that has just come back leads none, and is not worth a round.
func (r *coordinatorRounds) chooseVictim(o outage) (victim *cluster, led int) {
	r.t.Helper()
	leads := map[int]int{}
	until(r.t, patience, "a daemon coordinates", func() bool {
		clear(leads)
		for _, s := range r.offsetsStates() {
			if leads[s.Leader]++; !s.in("etcd") {
				r.t.Fatalf("a partition of %s is not in etcd: %+v", consumerOffsets, s)
			}
		}
		return leads[-1] == 0
	})
	if o == etcdLeadKilled {
		victim = r.leader()
	} else {
		busy := slices.DeleteFunc(slices.Clone(r.nodes), func(n *cluster) bool { return leads[n.id] == 0 })
		victim = busy[r.random.IntN(len(busy))]
	}
	return victim, leads[victim.id]
}

// resume lets a deposed daemon go on, with questions waiting that it must not answer from memory.
func (r *coordinatorRounds) resume(victim *cluster, goOn func()) {
	r.t.Helper()
	other := r.nodes[victim.id%len(r.nodes)]
	registered := func() bool { _, ok := other.readPrefix(victim.brokerKey())[victim.brokerKey()]; return ok }
	until(r.t, patience, "the daemon's session has ended", func() bool { return !registered() })
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		var questions sync.WaitGroup
		for range 32 { // they race with the daemon's notice that its session is over
			questions.Go(func() { r.checkAnswers(victim) })
		}
		questions.Wait()
	}()
	select {
	case <-answered:
	case <-time.After(memberPause): // a stopped daemon cannot answer yet
	}
	goOn()
	<-answered
	until(r.t, patience, "the daemon is registered again", registered)
}

// fillEtcd raises the alarm of a full etcd until a commit has failed. The quota is too large to
// reach, and etcdctl can only clear alarms, so the request is written out here.
func (r *coordinatorRounds) fillEtcd() {
	r.t.Helper()
	const group = "full"
	activateNoSpace := []byte{0, 0, 0, 0, 6, 1 << 3, 1, 2 << 3, 1, 3 << 3, 1} // gRPC's frame; action, member, alarm
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	client := http.Client{Transport: transport, Timeout: patience}
	until(r.t, patience, "etcd raises the alarm", func() bool {
		response, err := client.Post(r.nodes[0].etcd+"/etcdserverpb.Maintenance/Alarm", "application/grpc", bytes.NewReader(activateNoSpace))
		if err != nil {
			r.t.Fatal(err)
		}
		defer response.Body.Close()
		_, err = io.Copy(io.Discard, response.Body)
		return err == nil && response.Trailer.Get("Grpc-Status") == "0"
	})
	conn := r.coordinatorOf(r.t, group)
	defer conn.close()
	if code, err := conn.commit(2, group, crowdTopic, 0, 0, ""); err != nil || !retriableCommit(code) {
		r.t.Fatalf("a commit to a full etcd: code %d, %v", code, err)
	}
	r.etcdctl("alarm", "disarm")
}
