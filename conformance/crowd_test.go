package conformance

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	crowdTopic      = "ticks"
	crowdPartitions = 3                      // one on each daemon, so that every group has records while one is away
	crowdTick       = 500 * time.Millisecond // between the records of a partition
	crowdTimeout    = 3 * time.Second        // after which clients give up on a request
	crowdSession    = 10 * time.Second
)

// The clients of a crowd. The keys of storageSettings name muster consume.
const (
	byFranz = "franz-go"
	byJava  = "java"
	byKcat  = "kcat"
	byKadm  = "kadm" // commits rising offsets, but neither joins nor reads
)

// crowd is many groups that read one topic on three daemons. A record's value is its offset.
type crowd struct {
	*three
	outside *outside
	ctx     context.Context
	halt    func() // ends the producers and the members in this process
	work    sync.WaitGroup
	begun   [crowdPartitions]atomic.Int64 // records that the producer has begun to send

	mu     sync.Mutex // guards the groups and their members
	groups []*crowdGroup
	faults []string // what the goroutines have found

	franzOptions []kgo.Opt // override those of impatient for the members of franz-go
}

// partitionOffsets has an offset for each partition of crowdTopic.
type partitionOffsets [crowdPartitions]int64

type crowdGroup struct {
	name, client string
	consumer     bool // it uses the consumer protocol
	members      []*crowdMember
	acknowledged partitionOffsets // the highest that a commit or an OffsetFetch has confirmed
	committed    partitionOffsets // the highest that members were told; fetched for muster consume, which does not print it
	askedAt      int64            // when the newest OffsetFetch that got an answer began, in ns
	fetched      [crowdPartitions][]timedOffset
	deliveries   [crowdPartitions]map[int64]*delivery // of muster consume, by fencing token
}

func (g *crowdGroup) usesMuster() bool { return storageSettings[g.client] != nil }

type crowdMember struct {
	groupMember
	leave   func()
	counted int // commits
	kcat    kcatLog
}

// newCrowd creates the topic and starts its producers, and a check of each daemon's answers.
func newCrowd(c *three) *crowd {
	c.t.Helper()
	w := &crowd{three: c, outside: &outside{c.sandbox, c.kafka}}
	c.tool("topics", "create", crowdTopic, "--partitions", fmt.Sprint(crowdPartitions))
	ctx, cancel := context.WithCancel(c.t.Context())
	producer := w.outside.connect(append(impatient(), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProduceRequestTimeout(crowdTimeout))...)
	w.ctx, w.halt = ctx, func() {
		cancel()
		producer.Close() // the context does not end a write that was sent
		w.work.Wait()
	}
	c.t.Cleanup(w.halt)
	for p := range int32(crowdPartitions) {
		w.work.Go(func() { w.produce(producer, p) })
	}
	for _, n := range c.nodes {
		w.work.Go(func() {
			for w.pause(memberPause) {
				w.checkAnswers(n)
			}
		})
	}
	return w
}

// impatient makes franz-go leave a stopped daemon soon. That takes up to eight timeouts, because
// its request for metadata may queue behind others to that daemon.
func impatient() []kgo.Opt {
	return []kgo.Opt{kgo.RequestTimeoutOverhead(time.Second), kgo.MetadataMinAge(crowdTick), kgo.MetadataMaxAge(crowdTimeout), kgo.FetchMaxWait(time.Second),
		kgo.RebalanceTimeout(crowdTimeout), kgo.RetryBackoffFn(func(int) time.Duration { return memberPause })}
}

// pause paces a load, and reports whether that should go on.
func (w *crowd) pause(d time.Duration) bool {
	select {
	case <-w.ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

func (w *crowd) report(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.faults = append(w.faults, fmt.Sprintf(format, args...))
}

func (w *crowd) produce(client *kgo.Client, p int32) {
	for w.pause(crowdTick) {
		offset := w.begun[p].Add(1) - 1
		r, err := client.ProduceSync(w.ctx, &kgo.Record{Topic: crowdTopic, Partition: p, Value: fmt.Append(nil, offset)}).First()
		if w.ctx.Err() == nil && (err != nil || r.Offset != offset) {
			w.report("record %d of partition %d is stored at %d: %v", offset, p, r.Offset, err)
		}
	}
}

// addGroups starts n groups of a client. The first pairs of them have two members. Every third
// group of Java or franz-go uses the consumer protocol.
func (w *crowd) addGroups(client string, n, pairs int) (added []*crowdGroup) {
	w.t.Helper()
	var inJVM []string
	for i := range n {
		g := &crowdGroup{name: fmt.Sprintf("%s-%d", client, len(w.groups)), client: client}
		g.consumer = i%3 == 1 && (client == byJava || client == byFranz)
		for range 1 + min(max(pairs-i, 0), 1) {
			if args := w.addMember(g); client == byJava {
				inJVM = append(inJVM, args.list()...)
			}
		}
		w.mu.Lock()
		w.groups, added = append(w.groups, g), append(added, g)
		w.mu.Unlock()
	}
	if client == byJava {
		p := newPeer(w.sandbox, "java", "-Dkafka=4.4.0")
		p.compile(w.outside.source("members", "Member.java"), w.outside.source("members", "Crowd.java"))
		jvm := w.start("crowd", nil, nil, p.java("Crowd", append([]string{fmt.Sprint(crowdTimeout.Milliseconds())}, inJVM...)...)...)
		added[0].members[0].process = jvm
	}
	return added
}

// addMember starts a member, except that addGroups starts those in Java together.
func (w *crowd) addMember(g *crowdGroup) memberArgs {
	w.t.Helper()
	a := memberArgs{address: w.kafka, group: g.name, topic: crowdTopic, name: fmt.Sprintf("%s.%d", g.name, len(g.members)), assignor: "range", session: crowdSession}
	if g.consumer {
		a.assignor = "server-uniform"
	}
	m := &crowdMember{groupMember: groupMember{memberOutput: memberOutput{name: a.name}, translate: func(line string) []string { return []string{line} }}}
	m.leave = func() { m.process.signal(syscall.SIGTERM) }
	switch g.client {
	case byJava:
		w.createFile(a.name + ".out").Close()
	case byFranz, byKadm:
		m.leave = w.startInProcess(g.client, a)
	case byKcat:
		argv := kcatMember(w.outside, a)
		for name, limit := range map[string]time.Duration{"socket.timeout.ms": crowdTimeout, "socket.connection.setup.timeout.ms": crowdTimeout,
			"api.version.request.timeout.ms": crowdTimeout, "max.poll.interval.ms": crowdSession, "coordinator.query.interval.ms": time.Second} {
			argv = slices.Insert(argv, len(argv)-1, "-X", fmt.Sprint(name, "=", limit.Milliseconds()))
		}
		m.process, m.translate = w.start(a.name, nil, nil, argv...), m.kcat.translate
	default:
		args := []string{"--set", "consumer.id=" + a.name, "--from-beginning", "--format", `%f %N %p %o %s\n`}
		for _, setting := range append([]string{"auto.commit.interval.ms=500", "offsets.channel.backoff.ms=200",
			fmt.Sprint("offsets.channel.socket.timeout.ms=", crowdTimeout.Milliseconds()), fmt.Sprint("zookeeper.session.timeout.ms=", crowdSession.Milliseconds())},
			storageSettings[g.client]...) {
			args = append(args, "--set", setting)
		}
		m.process, m.translate = w.startConsumer(a.name, g.name, crowdTopic, args...), g.noteDelivery
	}
	m.output = must(w.t, func() (*os.File, error) { return os.Open(w.path(a.name + ".out")) })
	w.t.Cleanup(func() { m.output.Close() })
	w.mu.Lock()
	defer w.mu.Unlock()
	g.members = append(g.members, m)
	return a
}

func (w *crowd) createFile(name string) *os.File {
	w.t.Helper()
	return must(w.t, func() (*os.File, error) { return os.Create(w.path(name)) })
}

func (w *crowd) startInProcess(client string, a memberArgs) (leave func()) {
	w.t.Helper()
	ctx, cancel := context.WithCancel(w.ctx)
	out, logs := w.createFile(a.name+".out"), w.createFile(a.name+".err")
	run := func() error { return franzMemberTo(ctx, a, out, logs, append(impatient(), w.franzOptions...)...) }
	if client == byKadm {
		admin := kadm.NewClient(w.outside.connect(impatient()...))
		run = func() error {
			for i := 0; w.pause(memberPause/crowdPartitions) && ctx.Err() == nil; i++ {
				var next kadm.Offsets
				p := int32(i % crowdPartitions)
				offset := w.begun[p].Load()
				next.AddOffset(crowdTopic, p, offset, -1)
				if err := admin.CommitAllOffsets(ctx, a.group, next); err != nil {
					fmt.Fprintln(logs, "commit:", err)
				} else {
					fmt.Fprintln(out, "committed", p, offset)
				}
			}
			return nil
		}
	}
	w.work.Go(func() {
		defer out.Close()
		defer logs.Close()
		if err := run(); err != nil {
			w.report("%s: %v", a.name, err)
		}
	})
	return cancel
}

// dismiss tells the oldest member of a group to leave.
func (w *crowd) dismiss(g *crowdGroup) *crowdMember {
	w.t.Helper()
	w.mu.Lock()
	m := g.members[slices.IndexFunc(g.members, func(m *crowdMember) bool { return !m.stopped })]
	m.stopped = true
	w.mu.Unlock()
	m.leave()
	return m
}

func (w *crowd) replaceMember(g *crowdGroup) {
	w.t.Helper()
	w.dismiss(g)
	w.addMember(g)
}

// collect reads what the members have printed. The caller holds mu.
func (w *crowd) collect() {
	for _, g := range w.groups {
		for _, m := range g.members {
			if m.process != nil && !m.stopped && !m.process.Running() {
				m.stopped = true
				w.faults = append(w.faults, fmt.Sprintf("%s ended: %s", m.process.Name, m.process.State()))
			}
			if err := m.collect(); err != nil {
				w.faults = append(w.faults, err.Error())
			}
			for _, c := range m.commits[m.counted:] {
				g.committed[c.partition] = max(g.committed[c.partition], c.offset)
				g.acknowledged[c.partition] = max(g.acknowledged[c.partition], c.offset)
			}
			m.counted = len(m.commits)
		}
	}
}

// await waits until a condition holds for every group, and ends the test at the first fault.
// It returns when that was for each client.
func (w *crowd) await(what string, holds func(*crowdGroup) bool) string {
	w.t.Helper()
	took := map[string]time.Duration{}
	for began, waiting := time.Now(), slices.Clone(w.groups); len(waiting) > 0; time.Sleep(50 * time.Millisecond) {
		var names []string
		w.mu.Lock()
		w.collect()
		for _, g := range waiting {
			took[g.client+map[bool]string{true: "-consumer"}[g.consumer]] = since(began)
		}
		waiting = slices.DeleteFunc(waiting, holds)
		for _, g := range waiting {
			names = append(names, fmt.Sprint(g.name, g.committed))
		}
		faults := w.faults
		w.mu.Unlock()
		if len(faults) > 0 {
			w.t.Fatalf("%s: %d faults, among them:\n%s", what, len(faults), strings.Join(faults[:min(len(faults), 20)], "\n"))
		}
		if len(waiting) > 0 && time.Since(began) > patience {
			w.t.Fatalf("not within %v: %s: %v; the topic ends at %v", patience, what, names, w.sent())
		}
	}
	var parts []string
	for _, client := range slices.Sorted(maps.Keys(took)) {
		parts = append(parts, client+" "+strconv.FormatFloat(took[client].Seconds(), 'f', 1, 64))
	}
	return strings.Join(parts, ", ")
}

func (w *crowd) sent() (ends partitionOffsets) {
	for p := range ends {
		ends[p] = w.begun[p].Load()
	}
	return ends
}

// newCommits returns a condition: a group has committed a record that is produced after this
// call, in at least n partitions.
func (w *crowd) newCommits(n int) func(*crowdGroup) bool {
	ends := w.sent()
	return func(g *crowdGroup) bool {
		found := 0
		for p, end := range ends {
			if g.committed[p] > end {
				found++
			}
		}
		return found >= n
	}
}

// awaitCommits waits for new commits of every group in n partitions, and then until the
// coordinators have served them.
func (w *crowd) awaitCommits(when string, n int) string {
	w.t.Helper()
	took := w.await("every group commits "+when, w.newCommits(n))
	w.awaitAnswers(when)
	return took
}
