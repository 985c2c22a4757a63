package conformance

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The kinds of members that join through ZooKeeper's protocol.
const (
	oldApplication kind = "OldConsumer"
	oldConsole     kind = "ConsoleConsumer"
)

// bothTopics is a white list for mainTopic and extraTopic.
const bothTopics = "ma[^x]n,ext.*"

// oldGroupFlags keep an old consumer's metadata requests from bringing a deleted topic back.
var oldGroupFlags = []string{"--auto-create-topics=false"}

// oldGroup is a group of consumers of Kafka 0.8.2.2 and muster consume, under a steady
// producer. It uses the judges of scripts and of TestEndToEnd.
type oldGroup struct {
	*script
	jars      *peer
	client    *kgo.Client
	whitelist string              // of new members; if empty, they list mainTopic and extraTopic
	printed   map[*actor][]string // values, in order
	slowdown  atomic.Int64        // the time that is added to each pause of the producer

	producing sync.Mutex        // held during each write; guards the fields below
	produced  map[string]stored // by value
	ends      map[place]int64   // of the partitions that the producer writes to
}

// startOldGroup starts a daemon for newOldGroup.
func startOldGroup(t *testing.T) *oldGroup {
	t.Helper()
	c := newCluster(newSandbox(t)).withZooKeeper()
	c.startDaemon(oldGroupFlags...)
	return newOldGroup(c)
}

// newOldGroup creates mainTopic with 12 partitions, so that their order as numbers and as
// text differs, and starts the producer.
func newOldGroup(c *cluster) *oldGroup {
	c.t.Helper()
	need(c.t, "etcdctl")
	g := &oldGroup{jars: newKafka082(c.sandbox), printed: map[*actor][]string{}, produced: map[string]stored{}, ends: map[place]int64{},
		script: &script{cluster: c, history: c.watch(), topics: map[string]int{}, seen: newObservation(), began: time.Now()}}
	g.client = (&outside{c.sandbox, c.kafka}).connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	g.resize(mainTopic, 12)
	var producer sync.WaitGroup
	producer.Go(func() {
		for ctx := c.t.Context(); ctx.Err() == nil; time.Sleep(100*time.Millisecond + time.Duration(g.slowdown.Load())) {
			if err := g.produceRound(ctx); err != nil && ctx.Err() == nil {
				c.t.Errorf("produce: %v", err)
				return
			}
		}
	})
	c.t.Cleanup(func() {
		g.client.Close() // the context does not end a write that was sent
		producer.Wait()
	})
	return g
}

func (g *oldGroup) produceRound(ctx context.Context) error {
	g.producing.Lock()
	defer g.producing.Unlock()
	var records []*kgo.Record
	for p := range g.ends {
		for range 3 {
			value := fmt.Append(nil, len(g.produced)+len(records))
			records = append(records, &kgo.Record{Topic: p.topic, Partition: int32(p.partition), Value: value})
		}
	}
	return g.send(ctx, records...)
}

// send writes records with unique values. The caller holds producing.
func (g *oldGroup) send(ctx context.Context, records ...*kgo.Record) error {
	stuck := time.AfterFunc(javaPatience, g.client.Close)
	defer stuck.Stop()
	if err := g.client.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return err
	}
	for _, r := range records {
		p := place{r.Topic, int(r.Partition)}
		g.produced[string(r.Value)] = stored{p, r.Offset, string(r.Value)}
		g.ends[p] = r.Offset + 1
	}
	return nil
}

// resize creates or grows a topic.
func (g *oldGroup) resize(topic string, partitions int) {
	g.t.Helper()
	verb := "alter"
	if g.topics[topic] == 0 {
		verb = "create"
	}
	g.tool("topics", verb, topic, "--partitions", fmt.Sprint(partitions))
	g.producing.Lock()
	defer g.producing.Unlock()
	// The client refuses a record for a partition that it has not heard of.
	until(g.t, patience, "the producer writes to the last partition of "+topic, func() bool {
		g.client.ForceMetadataRefresh()
		return g.send(g.t.Context(), &kgo.Record{Topic: topic, Partition: int32(partitions - 1), Value: fmt.Append(nil, len(g.produced))}) == nil
	})
	for p := g.topics[topic]; p < partitions-1; p++ {
		g.ends[place{topic, p}] = 0
	}
	g.topics[topic] = partitions
}

func (g *oldGroup) deleteTopic(topic string) {
	g.t.Helper()
	g.whenAllPrinted(func() {
		maps.DeleteFunc(g.ends, func(p place, _ int64) bool { return p.topic == topic })
	})
	g.tool("topics", "delete", topic)
	delete(g.topics, topic)
}

// addOld starts a consumer of Kafka 0.8.2.2. It fills in the address, group and subscription.
func (g *oldGroup) addOld(o oldConsumer) *actor {
	g.t.Helper()
	o.zookeeper, o.group = cmp.Or(o.zookeeper, g.zookeeper)+g.root, scriptGroup
	o.topics, o.whitelist = []string{mainTopic, extraTopic}, g.whitelist
	a := &actor{process: g.jars.startOldConsumer(o), id: o.id(), kind: oldApplication}
	if o.console {
		a.kind = oldConsole
	}
	g.members = append(g.members, a)
	return a
}

// addMuster starts muster consume. Its output goes to the usual file if out is nil.
func (g *oldGroup) addMuster(id string, session time.Duration, out io.Writer, more ...string) *actor {
	g.t.Helper()
	subscription := []string{"--topic", mainTopic, "--topic", extraTopic}
	if g.whitelist != "" {
		subscription = []string{"--include", g.whitelist}
	}
	argv := []string{g.muster, "consume", "--etcd-endpoints", g.etcd, "--group", scriptGroup, "--id", id, "--from-beginning",
		"--format", `%t %p %o %s\n`, "--set", "auto.commit.interval.ms=200", "--set", fmt.Sprint("zookeeper.session.timeout.ms=", session.Milliseconds())}
	a := &actor{process: g.start(id, nil, out, slices.Concat(argv, subscription, more)...), id: id, kind: commandConsumer}
	g.members = append(g.members, a)
	return a
}

// crash kills a member. The old consumer may commit a record that its application has not
// yet printed, so it is killed between two records.
func (g *oldGroup) crash(a *actor) {
	g.t.Helper()
	a.gone = true
	if a.kind == commandConsumer {
		a.Kill()
	} else {
		g.whenAllPrinted(a.Kill)
	}
}

// terminate stops a member in order.
func (g *oldGroup) terminate(a *actor) {
	g.t.Helper()
	a.gone = true
	a.signal(syscall.SIGTERM)
	if a.kind == oldConsole {
		a.exits(128+int(syscall.SIGTERM), patience)
	} else {
		a.exits(0, patience)
	}
}

// whenAllPrinted pauses the producer, waits until every record was printed, and calls f.
func (g *oldGroup) whenAllPrinted(f func()) {
	g.t.Helper()
	g.producing.Lock()
	defer g.producing.Unlock()
	g.await("all records arrive", func() string {
		g.readOutputs()
		for _, r := range g.produced {
			if !g.seen.delivered[r] {
				return fmt.Sprintf("nobody printed offset %d of %v", r.offset, r.place)
			}
		}
		return ""
	})
	f()
}

// readOutputs compares the members' new lines with what was produced. The caller holds producing.
func (g *oldGroup) readOutputs() {
	g.t.Helper()
	for _, a := range g.members {
		err := g.seen.news(a.process, func(words []string) error {
			if len(words) == 0 {
				return io.ErrUnexpectedEOF
			}
			r, ok := g.produced[words[len(words)-1]]
			want := []string{r.topic, fmt.Sprint(r.partition), fmt.Sprint(r.offset), r.value}
			if a.kind == oldConsole {
				want = want[3:]
			}
			if !ok || !slices.Equal(words, want) {
				return fmt.Errorf("the producer wrote %q", want)
			}
			g.seen.delivered[r] = true
			g.printed[a] = append(g.printed[a], r.value)
			return nil
		})
		if err != nil {
			g.t.Fatal(err)
		}
	}
}

// await waits until obstacle returns nothing. No member may end meanwhile.
func (g *oldGroup) await(what string, obstacle func() string) {
	g.t.Helper()
	var last string
	defer func() {
		if last != "" {
			g.t.Log(last)
		}
	}()
	until(g.t, patience, what, func() bool {
		for _, a := range g.live() {
			if !a.Running() {
				g.t.Fatalf("%s: %s has ended: %s", what, a.id, a.State())
			}
		}
		last = obstacle()
		return last == ""
	})
}

func (g *oldGroup) liveIDs() (ids []string) {
	for _, a := range g.live() {
		ids = append(ids, a.id)
	}
	slices.Sort(ids)
	return ids
}

// fencingTokens returns the create revisions of the owner keys of scriptGroup.
func (tr tree) fencingTokens() map[place]int64 {
	tokens := map[place]int64{}
	for key, kv := range tr {
		if p, ok := under(key, "/owners/"); ok {
			tokens[p] = kv.CreateRevision
		}
	}
	return tokens
}

// settle waits until each partition has the right owner, which has committed a record that
// was produced after the last change of owners.
func (g *oldGroup) settle(event string) {
	g.t.Helper()
	var tokens, ends map[place]int64
	g.await(event, func() string {
		tr := g.history.snapshot()
		if why := standing(tr, g.liveIDs(), g.topics); why != "" {
			return why
		}
		if now := tr.fencingTokens(); !maps.Equal(now, tokens) {
			g.producing.Lock()
			tokens, ends = now, maps.Clone(g.ends)
			g.producing.Unlock()
		}
		for p, end := range ends {
			if offset := tr.offsets(scriptGroup, p.topic)[p.partition]; offset <= end {
				return fmt.Sprintf("%v is committed to %d, want more than %d", p, offset, end)
			}
		}
		return ""
	})
	g.tell("%s", event)
}

// timesLogged counts a text in the process's stderr.
func (p *process) timesLogged(text string) int {
	p.t.Helper()
	return bytes.Count(must(p.t, func() ([]byte, error) { return os.ReadFile(p.stderr) }), []byte(text))
}

// withoutRebalance requires that a settled group goes on after a fault with the same owner
// keys, and that no old consumer even begins a rebalance.
func (g *oldGroup) withoutRebalance(event string, fault func()) {
	g.t.Helper()
	rebalances := func() (n int) {
		for _, a := range g.live() {
			n += a.timesLogged("begin rebalancing")
		}
		return n
	}
	tokens, before := g.history.snapshot().fencingTokens(), rebalances()
	fault()
	g.settle(event)
	if now, n := g.history.snapshot().fencingTokens(), rebalances()-before; n > 0 || !maps.Equal(now, tokens) {
		g.t.Fatalf("%s: old consumers began %d rebalances; the tokens were %v and are %v", event, n, tokens, now)
	}
}

// checkTools requires that Muster's tools find a settled group in order.
func (g *oldGroup) checkTools() {
	g.t.Helper()
	g.tool("groups", "verify", scriptGroup, "--wait", patience.String())
	g.await("groups describe agrees", func() string { return g.described(g.liveIDs()) })
	g.doctor()
}

// conclude stops the producer and the members, and judges the whole run.
func (g *oldGroup) conclude() {
	g.t.Helper()
	g.checkTools()
	var ends map[place]int64
	g.whenAllPrinted(func() { ends, g.ends = g.ends, nil })
	for _, a := range g.live() {
		g.terminate(a)
	}
	g.caughtUp(g.history)
	tr := g.history.snapshot()
	if len(tr.members(scriptGroup))+len(tr.fencingTokens()) > 0 {
		g.t.Errorf("members left keys behind: %v, %v", tr.members(scriptGroup), tr.fencingTokens())
	}
	for p, end := range ends {
		if offset := tr.offsets(scriptGroup, p.topic)[p.partition]; offset != end {
			g.t.Errorf("%v is committed to %d, and ends at %d", p, offset, end)
		}
	}
	claims := must(g.t, g.chronicle).claims // checks every revision
	g.whenAllPrinted(func() {
		for _, a := range g.members {
			g.judgeOutput(a, mainTopic, claims)
			g.judgeOutput(a, extraTopic, claims)
		}
	})
	g.judgeHistory(true)
	g.tell("%s", g.sums())
}

// judgeOutput requires that under each of its claims a member started at the committed
// offset and printed all that it committed, and that it printed nothing without a claim.
func (g *oldGroup) judgeOutput(a *actor, topic string, claims map[place]map[int64]*claim) {
	g.t.Helper()
	var records []record
	for _, value := range g.printed[a] {
		if r := g.produced[value]; r.topic == topic {
			records = append(records, record{partition: r.partition, offset: r.offset})
		}
	}
	var stints []*stint
	for p, byToken := range claims {
		if p.topic != topic {
			continue
		}
		for _, token := range slices.Sorted(maps.Keys(byToken)) {
			c := byToken[token]
			// The old consumer releases without waiting for its streams, so any of its claims
			// may end with records that are printed and not committed.
			stints = append(stints, &stint{owner: c.owner, partition: p.partition, claimed: token, ended: c.ended, from: c.from, to: c.to,
				lost: c.how != released || a.kind != commandConsumer})
		}
	}
	if err := explain(a.id, records, stints); err != nil {
		g.t.Errorf("topic %s: %v", topic, err)
	}
}
