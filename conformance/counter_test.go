package conformance

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

const (
	counterPartitions, counterGrown = 6, 9
	counterOwners                   = "/consumers/counter/owners/counters/"
	// heldKey is the key of the one call whose write the test holds back.
	heldKey = "held-back"
)

var counterIDs = []string{"a", "b", "c"}

// Three copies of docs/_examples/counter answer each call, and count it once, while their partitions move.
func TestCounterService(t *testing.T) {
	soakOnly(t, "it builds a program, and waits for a lease to expire")
	need(t, "etcdctl")
	c := newCluster(newSandbox(t))
	r := &counterRun{
		cluster: c,
		program: must(t, builtOnce("./docs/_examples/counter", *binaryFlag == "")),
		delay:   startWriteDelay(c, "/counter/"+heldKey+"/late"),
		copies:  map[string]*counterCopy{},
	}
	c.startDaemon()
	c.tool("topics", "create", "counters", "--partitions", strconv.Itoa(counterPartitions), "--no-log")
	r.history = c.watch()
	for _, id := range counterIDs {
		r.copies[id] = r.startCopy(id)
	}
	r.enterAt("a")
	stopCalls := r.startCalls()
	r.awaitShares(counterPartitions, counterIDs...)

	r.roll("stop, then start", func(id string) {
		r.copies[id].stopInOrder()
		r.copies[id] = r.startCopy(id)
	})
	r.roll("start, then stop", func(id string) {
		next := r.startCopy(id)
		until(t, patience, "the successor waits for the id", func() bool { return next.timesLogged("waiting until it stops") > 0 }, next.process)
		r.copies[id].stopInOrder()
		r.copies[id] = next
	})

	t.Log("kill -9")
	r.enterAt("a")
	r.copies["b"].Kill()
	r.awaitShares(counterPartitions, "a", "c")
	r.copies["b"] = r.startCopy("b")
	r.awaitShares(counterPartitions, counterIDs...)

	r.freezeInAWrite()

	t.Log("drain")
	r.enterAt("c") // a drained copy still forwards
	c.tool("groups", "drain", "counter", "c")
	r.awaitShares(counterPartitions, "a", "b")
	c.tool("groups", "drain", "counter", "c", "--undo")
	r.awaitShares(counterPartitions, counterIDs...)

	t.Log("growth")
	c.tool("topics", "alter", "counters", "--partitions", strconv.Itoa(counterGrown))
	r.awaitShares(counterGrown, counterIDs...)

	stopCalls()
	for _, p := range r.copies {
		p.stopInOrder()
	}
	r.judgeCalls(r.judgeWrites())
}

// counterRun is the copies of the counter under steady calls.
type counterRun struct {
	*cluster
	program string
	history *history
	delay   *writeDelay
	copies  map[string]*counterCopy // by id
	callers []*counterCaller

	// Each call holds entering for reading. No call enters at a copy that the test disturbs, so
	// each must succeed at its first attempt.
	entering sync.RWMutex
	entry    string // the address at which calls enter
}

type counterCopy struct {
	*process
	address string
}

// A counterCaller makes all calls for one key, one after the other. So the answer to call n is n.
type counterCaller struct {
	key      string
	answered atomic.Int64 // the calls from 1 up to this one were answered
}

func counterPartition(key string, partitions int) int {
	return int(crc32.ChecksumIEEE([]byte(key)) % uint32(partitions))
}

func (r *counterRun) startCopy(id string) *counterCopy {
	address := "127.0.0.1:" + freePorts(r.sandbox, 1)[0]
	p := r.start("counter-"+id, nil, nil, r.program, "-id", id, "-listen", address, "-etcd", r.etcdProxy)
	until(r.t, patience, p.Name+" refuses a call without a key", func() bool {
		_, err := callCounter(r.t.Context(), address, "", "")
		return err != nil && strings.Contains(err.Error(), "400 Bad Request")
	}, p)
	return &counterCopy{p, address}
}

func callCounter(ctx context.Context, address, key, call string) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, "http://"+address+"/count?key="+key+"&call="+call, nil)
	if err != nil {
		return 0, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("%s: %s (%v)", res.Status, body, err)
	}
	return strconv.ParseInt(strings.TrimSpace(string(body)), 10, 64)
}

// enterAt sends further calls to that copy, and waits for the calls that have entered elsewhere.
func (r *counterRun) enterAt(id string) {
	r.entering.Lock()
	defer r.entering.Unlock()
	r.entry = r.copies[id].address
}

func (r *counterRun) enterBeside(id string) {
	r.enterAt(map[string]string{"a": "b", "b": "c", "c": "a"}[id])
}

// startCalls starts callers until each partition has one, both before and after the growth.
func (r *counterRun) startCalls() (stop func()) {
	var stops []func()
	before, after := map[int]bool{}, map[int]bool{}
	for i := 0; len(before) < counterPartitions || len(after) < counterGrown; i++ {
		key := fmt.Sprint("key-", i)
		old, grown := counterPartition(key, counterPartitions), counterPartition(key, counterGrown)
		if before[old] && after[grown] {
			continue
		}
		before[old], after[grown] = true, true
		caller := &counterCaller{key: key}
		r.callers = append(r.callers, caller)
		stops = append(stops, r.repeat(func(context.Context) { r.callNext(caller) }))
	}
	return func() {
		for _, stop := range stops {
			stop()
		}
	}
}

// callNext makes the caller's next call. It repeats every fifth, as a caller does that has missed the answer.
func (r *counterRun) callNext(caller *counterCaller) {
	r.entering.RLock()
	defer r.entering.RUnlock()
	n, times := caller.answered.Load()+1, 1
	if n%5 == 0 {
		times = 2
	}
	for range times {
		got, err := callCounter(r.t.Context(), r.entry, caller.key, fmt.Sprint(n))
		if r.t.Context().Err() != nil {
			return
		}
		if err != nil || got != n {
			r.t.Errorf("call %d of %s is answered with %d, %v", n, caller.key, got, err)
		}
	}
	caller.answered.Store(n)
}

// awaitShares waits until these copies share all partitions equally, and then for each caller's progress.
func (r *counterRun) awaitShares(partitions int, ids ...string) {
	r.t.Helper()
	r.caughtUp(r.history)
	want := map[string]int{}
	for _, id := range ids {
		want[id+"-0"] = partitions / len(ids)
	}
	r.history.until(patience, fmt.Sprint("the shares are ", want), func(tr tree) bool {
		shares := map[string]int{}
		for _, owner := range tr.owners("counter", "counters") {
			shares[owner]++
		}
		return maps.Equal(shares, want)
	})
	r.awaitAnswers()
}

// awaitAnswers waits until each caller has the answer to a call that it makes from now on.
func (r *counterRun) awaitAnswers() {
	r.t.Helper()
	goals := map[*counterCaller]int64{}
	for _, caller := range r.callers {
		goals[caller] = caller.answered.Load() + 2
	}
	for caller, goal := range goals {
		until(r.t, patience, "the calls of "+caller.key+" are answered", func() bool { return caller.answered.Load() >= goal })
	}
	if r.t.Failed() {
		r.t.FailNow()
	}
}

// roll replaces each copy in turn. Each partition must be claimed once, by the id that had it.
func (r *counterRun) roll(order string, replace func(id string)) {
	r.t.Log("a roll:", order)
	began := r.caughtUp(r.history)
	before := r.history.snapshot().owners("counter", "counters")
	for _, id := range counterIDs {
		r.enterBeside(id)
		replace(id)
		r.awaitShares(counterPartitions, counterIDs...)
	}
	claims := 0
	for _, ch := range r.history.all() {
		if ch.ModRevision > began && !ch.deleted && strings.HasPrefix(ch.key, counterOwners) {
			claims++
		}
	}
	if after := r.history.snapshot().owners("counter", "counters"); claims != counterPartitions || !maps.Equal(before, after) {
		r.t.Fatalf("%s: %d claims; the owners were %v, and are %v", order, claims, before, after)
	}
}

// freezeInAWrite stops an owner that has checked its ownership and sent a write. The write reaches
// etcd only when the partition has its next owner.
func (r *counterRun) freezeInAWrite() {
	r.t.Log("SIGSTOP past the lease")
	owner := r.history.snapshot().owners("counter", "counters")[counterPartition(heldKey, counterPartitions)]
	id := strings.TrimSuffix(owner, "-0")
	frozen := r.copies[id]
	r.enterBeside(id)
	answer := make(chan error, 1)
	go func() {
		n, err := callCounter(r.t.Context(), frozen.address, heldKey, "late")
		if err == nil && n != 2 {
			err = fmt.Errorf("the count is %d, want 2", n)
		}
		answer <- err
	}()
	until(r.t, patience, "the write is on its way", r.delay.holding.Load, frozen.process)
	frozen.freeze()
	var others []string
	for _, other := range counterIDs {
		if other != id {
			others = append(others, other)
		}
	}
	r.awaitShares(counterPartitions, others...) // so the calls that were forwarded to the frozen copy go on
	if n, err := callCounter(r.t.Context(), r.entry, heldKey, "early"); err != nil || n != 1 {
		r.t.Errorf("the successor answers %d, %v", n, err)
	}
	r.delay.release()
	r.awaitAnswers() // etcd has served later writes than the held one
	r.judgeWrites()
	frozen.thaw()
	if err := <-answer; err != nil {
		r.t.Errorf("the call that was frozen with its copy: %v", err)
	}
	r.awaitShares(counterPartitions, counterIDs...)
}

// judgeWrites replays etcd's history, and returns the stored calls. Each write must have the token
// of the owner key that its partition had at that revision.
func (r *counterRun) judgeWrites() map[string]bool {
	r.caughtUp(r.history)
	tokens, stored := map[string]int64{}, map[string]bool{}
	partitions := counterPartitions
	for _, ch := range r.history.all() {
		if strings.HasPrefix(ch.key, counterOwners) {
			tokens[ch.key[strings.LastIndex(ch.key, "-")+1:]] = ch.CreateRevision // 0 for a deletion
		}
		if ch.key == "/brokers/topics/counters" && ch.ModRevision != ch.CreateRevision {
			partitions = counterGrown
		}
		call, isCall := strings.CutPrefix(ch.key, "/counter/")
		if !isCall {
			continue
		}
		stored[call] = true
		key, _, _ := strings.Cut(call, "/")
		partition := counterPartition(key, partitions)
		if token := tokens[strconv.Itoa(partition)]; string(ch.Value) != fmt.Sprint(token) {
			r.t.Errorf("revision %d: call %s is written with token %s, but partition %d has token %d", ch.ModRevision, call, ch.Value, partition, token)
		}
	}
	return stored
}

// judgeCalls requires that the stored calls are the answered ones.
func (r *counterRun) judgeCalls(stored map[string]bool) {
	answered := map[string]bool{heldKey + "/early": true, heldKey + "/late": true}
	for _, caller := range r.callers {
		for n := range caller.answered.Load() {
			answered[fmt.Sprint(caller.key, "/", n+1)] = true
		}
	}
	if !maps.Equal(stored, answered) {
		r.t.Errorf("the %d stored calls are not the %d answered ones", len(stored), len(answered))
	}
	r.t.Logf("%d calls of %d keys", len(answered), len(r.callers)+1)
}

// A writeDelay is a proxy in front of etcd. It holds back each connection that sends a certain
// text, from that text on, until release is called.
type writeDelay struct {
	text     []byte
	holding  atomic.Bool
	released context.Context
	release  context.CancelFunc
}

// startWriteDelay makes the daemon advertise the proxy, so that no client learns a way around it.
func startWriteDelay(c *cluster, text string) *writeDelay {
	d := &writeDelay{text: []byte(text)}
	d.released, d.release = context.WithCancel(c.t.Context())
	ln := must(c.t, func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") })
	c.t.Cleanup(func() { ln.Close() })
	c.etcdProxy = "http://" + ln.Addr().String()
	go func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			go d.relay(client, strings.TrimPrefix(c.etcd, "http://"))
		}
	}()
	return d
}

// relay ends with either of its connections, and so at the latest with the daemon.
func (d *writeDelay) relay(client net.Conn, target string) {
	defer client.Close()
	etcd, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer etcd.Close()
	go func() {
		_, _ = io.Copy(client, etcd)
		client.Close()
	}()
	var recent []byte // the text may span two reads
	for buf := make([]byte, 32<<10); ; {
		n, err := client.Read(buf)
		if err != nil {
			return
		}
		recent = append(recent[max(len(recent)-len(d.text), 0):], buf[:n]...)
		if bytes.Contains(recent, d.text) {
			d.holding.Store(true)
			<-d.released.Done()
		}
		if _, err := etcd.Write(buf[:n]); err != nil {
			return
		}
	}
}
