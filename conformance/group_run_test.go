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
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	classicGroup    = "stock"
	classicTopic    = "events"
	consumerOffsets = "__consumer_offsets"

	shortSession = 6 * time.Second   // the least that Kafka allows by default
	longSession  = 290 * time.Second // outlasts every wait of a test
)

// groupRun is a group of member programs under a steady producer.
type groupRun struct {
	*outside
	client    *kgo.Client
	template  memberArgs // the arguments that all members share
	server    string     // the assignor of members with the consumer protocol
	static    bool
	compacted bool                // the log has only the newest record of each key
	behind    *outside            // with --kafka, the Kafka that stores the commits
	members   []*groupMember      // in the order of their start
	due       map[position]string // what was produced before the last settle
	slower    atomic.Int64        // a duration that the producer adds to its pauses

	producing  sync.Mutex // held during each write; guards the fields below
	partitions int32
	produced   map[position]string
	ends       map[int32]int64
}

// groupMember is one process of a member program.
type groupMember struct {
	memberOutput
	client    *groupClient
	process   *process
	translate func(string) []string
	output    *os.File
	partial   []byte // the output's last line, until it is complete
	stopped   bool   // by the test
}

// newGroupRun starts the producer. It creates the topic, unless that has no partitions yet.
func newGroupRun(o *outside, partitions int, assignor string, session time.Duration) *groupRun {
	o.t.Helper()
	g := &groupRun{outside: o, partitions: int32(partitions), server: "uniform", produced: map[position]string{}, ends: map[int32]int64{},
		template: memberArgs{address: o.kafka, group: classicGroup, topic: classicTopic, assignor: assignor, session: session}}
	g.client = o.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if partitions > 0 {
		o.createTopic(g.client, classicTopic, g.partitions)
	}
	g.keepOffsetsLog()
	var producer sync.WaitGroup
	producer.Go(func() { g.produce(o.t.Context()) })
	o.t.Cleanup(func() {
		g.client.Close() // the context does not end a write that was sent
		producer.Wait()
	})
	return g
}

// keepOffsetsLog delays the compaction of __consumer_offsets, which would remove the judge's evidence.
func (g *groupRun) keepOffsetsLog() {
	g.t.Helper()
	admin := kadm.NewClient(g.client)
	lag := []kadm.AlterConfig{{Name: "min.compaction.lag.ms", Value: new("86400000")}}
	until(g.t, patience, consumerOffsets+" is configured", func() bool {
		admin.FindGroupCoordinators(g.t.Context(), classicGroup) // creates the topic
		altered, err := admin.AlterTopicConfigs(g.t.Context(), lag, consumerOffsets)
		return err == nil && len(altered) == 1 && altered[0].Err == nil
	})
}

// connect returns a client that outlasts restarts of the broker. A proxy closes new connections
// meanwhile, which franz-go would take for a wrong TLS setting: it would drop its unsent records.
func (o *outside) connect(options ...kgo.Opt) *kgo.Client {
	o.t.Helper()
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(o.kafka, ",")...), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MetadataMinAge(memberPause), kgo.RetryBackoffFn(func(int) time.Duration { return memberPause }), kgo.UnknownTopicRetries(-1), kgo.AlwaysRetryEOF())...)
	if err != nil {
		o.t.Fatal(err)
	}
	o.t.Cleanup(client.Close)
	return client
}

// failIfDropped is the promise for a record that the test counts on. Without it, a record that the
// producer has given up would look like a consumer that stalls.
func (b *sandbox) failIfDropped(r *kgo.Record, err error) {
	if err != nil && b.t.Context().Err() == nil {
		b.t.Errorf("produce %q to partition %d of %s: %v", r.Value, r.Partition, r.Topic, err)
	}
}

func (o *outside) createTopic(client *kgo.Client, topic string, partitions int32) {
	o.t.Helper()
	admin := kadm.NewClient(client)
	admin.SetTimeoutMillis(int32(patience.Milliseconds()))
	if _, err := admin.CreateTopic(o.t.Context(), partitions, 1, nil, topic); err != nil {
		o.t.Fatalf("create topic %s: %v", topic, err)
	}
}

// produce writes up to 50 records a second to each partition.
func (g *groupRun) produce(ctx context.Context) {
	for round := 0; ctx.Err() == nil; round++ {
		if err := g.produceRound(ctx, round); err != nil && ctx.Err() == nil {
			g.t.Errorf("produce: %v", err)
			return
		}
		time.Sleep(100*time.Millisecond + time.Duration(g.slower.Load()))
	}
}

func (g *groupRun) produceRound(ctx context.Context, round int) error {
	g.producing.Lock()
	defer g.producing.Unlock()
	var records []*kgo.Record
	for i := range 5 * g.partitions {
		records = append(records, &kgo.Record{Topic: classicTopic, Partition: i % g.partitions, Value: fmt.Appendf(nil, "%d.%d", round, i)})
	}
	stuck := time.AfterFunc(javaPatience, g.client.Close)
	defer stuck.Stop()
	if err := g.client.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return err
	}
	for _, r := range records {
		g.produced[position{r.Partition, r.Offset}] = string(r.Value)
		g.ends[r.Partition] = r.Offset + 1
	}
	return nil
}

// add starts a new member. Names sort by age, so that all members get a turn when the
// coordinator replaces a leader by the member with the least id.
func (g *groupRun) add(c *groupClient) *groupMember {
	g.t.Helper()
	return g.addAs(c, fmt.Sprintf("%03d-%s", len(g.members), c))
}

// addAll starts one member of each client and waits until the group works.
func (g *groupRun) addAll(clients []*groupClient) (added []*groupMember) {
	g.t.Helper()
	for _, c := range clients {
		added = append(added, g.add(c))
	}
	g.settle("all join")
	return added
}

func (g *groupRun) addAs(c *groupClient, name string) *groupMember {
	g.t.Helper()
	args := g.template
	if args.name = name; g.static {
		args.instance = name
	}
	if c.consumer {
		args.assignor = "server-" + g.server
	}
	m := &groupMember{memberOutput: memberOutput{name: name}, client: c, translate: func(line string) []string { return []string{line} }}
	if c.client == "kcat" {
		m.translate = new(kcatLog).translate
	}
	return g.enlist(m, g.start(name, nil, nil, c.command(g.outside, args)...))
}

// enlist adds a member whose process has started.
func (g *groupRun) enlist(m *groupMember, p *process) *groupMember {
	g.t.Helper()
	m.process = p
	m.output = must(g.t, func() (*os.File, error) { return os.Open(m.process.stdout) })
	g.t.Cleanup(func() { m.output.Close() })
	g.members = append(g.members, m)
	return m
}

func (m *groupMember) kill() {
	m.stopped = true
	m.process.Kill()
}

func (m *groupMember) hasRead(p position) bool {
	return slices.ContainsFunc(m.reads, func(r memberEvent) bool { return r.position == p })
}

// leave has a member close its client.
func (g *groupRun) leave(m *groupMember) {
	g.t.Helper()
	m.stopped = true
	m.process.signal(syscall.SIGTERM)
	until(g.t, patience, m.name+" ends", func() bool { return !m.process.Running() })
}

func (g *groupRun) live() []*groupMember {
	return slices.DeleteFunc(slices.Clone(g.members), func(m *groupMember) bool { return m.stopped })
}

// collect parses what the members have printed since the last call.
func (g *groupRun) collect() {
	g.t.Helper()
	for _, m := range g.members {
		if !m.stopped && !m.process.Running() {
			g.t.Fatalf("%s ended: %s", m.name, m.process.State())
		}
		if err := m.collect(); err != nil {
			g.t.Fatal(err)
		}
	}
}

func (m *groupMember) collect() error {
	data, err := io.ReadAll(m.output)
	if err != nil {
		return err
	}
	data = append(m.partial, data...)
	whole := bytes.LastIndexByte(data, '\n') + 1
	m.partial = data[whole:]
	for line := range strings.Lines(string(data[:whole])) {
		for _, text := range m.translate(strings.TrimSpace(line)) {
			if err := m.parse(text); err != nil {
				return fmt.Errorf("%s printed %q: %w", m.name, line, err)
			}
		}
	}
	return nil
}

// settle waits until the live members share a generation in which each of them, and each
// partition, has a record read and committed that was produced after the call.
// It returns that generation. Members of a consumer group do not notice every epoch, so there
// it first waits until the coordinator calls the group stable, and returns the group's epoch.
func (g *groupRun) settle(after string) int32 {
	g.t.Helper()
	began, epoch := time.Now(), int32(0)
	if slices.ContainsFunc(g.live(), usesConsumerProtocol) {
		epoch = g.awaitStable(after).Epoch
	}
	g.producing.Lock()
	ends := maps.Clone(g.ends)
	g.due = maps.Clone(g.produced)
	g.producing.Unlock()
	for ; ; time.Sleep(50 * time.Millisecond) {
		g.collect()
		why := g.unsettled(ends, epoch == 0)
		if why == "" {
			generation := cmp.Or(epoch, g.live()[0].generation)
			g.t.Logf("%s: generation %d works after %v", after, generation, since(began))
			return generation
		}
		if time.Since(began) > javaPatience {
			g.t.Fatalf("%s: after %v %s", after, javaPatience, why)
		}
	}
}

// unsettled says what settle still waits for, or returns "".
func (g *groupRun) unsettled(ends map[int32]int64, classic bool) string {
	live, served := g.live(), map[int32]bool{}
	for _, m := range live {
		if classic && (m.generation <= 0 || m.generation != live[0].generation) {
			return fmt.Sprintf("%s is in generation %d and %s in %d", m.name, m.generation, live[0].name, live[0].generation)
		}
		read, works := map[position]bool{}, false
		for _, r := range m.reads {
			if r.generation == m.generation && r.offset >= ends[r.partition] {
				read[r.position] = true
			}
		}
		for _, c := range m.commits {
			if read[position{c.partition, c.offset - 1}] {
				served[c.partition], works = true, true
			}
		}
		if !works {
			return fmt.Sprintf("%s has read %d new records in generation %d and committed none", m.name, len(read), m.generation)
		}
	}
	if len(served) < int(g.partitions) {
		return fmt.Sprintf("only partitions %v are read and committed", slices.Sorted(maps.Keys(served)))
	}
	return ""
}

// readLog reads __consumer_offsets from its start, so that it sees only what has survived.
func (o *outside) readLog() groupLog {
	o.t.Helper()
	const topic = consumerOffsets
	ctx, cancel := context.WithTimeout(o.t.Context(), patience)
	defer cancel()
	client := o.connect(kgo.ConsumeTopics(topic))
	defer client.Close()
	unread := map[int32]int64{}
	until(o.t, patience, "the ends of "+topic+" are known", func() bool {
		ends, err := kadm.NewClient(client).ListEndOffsets(ctx, topic)
		for p, end := range ends[topic] {
			if end.Offset > 0 {
				unread[p] = end.Offset
			}
		}
		return err == nil && ends.Error() == nil && len(unread) > 0
	})
	log := groupLog{commits: map[position]bool{}, owners: map[int32]map[int32]string{}}
	for len(unread) > 0 {
		if ctx.Err() != nil {
			o.t.Fatalf("read %s up to %v: %v", topic, unread, ctx.Err())
		}
		for _, r := range client.PollFetches(ctx).Records() {
			if err := log.decode(r); err != nil {
				o.t.Fatalf("%s at offset %d: %v", topic, r.Offset, err)
			}
			if r.Offset+1 >= unread[r.Partition] {
				delete(unread, r.Partition)
			}
		}
	}
	return log
}

// leader returns the member that made the assignment of a settled group.
func (g *groupRun) leader() *groupMember {
	g.t.Helper()
	name, live := g.readLog().leader, g.live()
	i := slices.IndexFunc(live, func(m *groupMember) bool { return m.name == name })
	if i < 0 {
		g.t.Fatalf("the leader in the last group record is %q, which does not run", name)
	}
	return live[i]
}

// verdict returns what the judge finds in a group that has just settled.
func (g *groupRun) verdict() []string {
	g.t.Helper()
	g.collect() // a member may have printed while the output of the next was parsed
	e := groupEvidence{produced: g.due, log: g.readLog()}
	if g.compacted {
		e.log = groupLog{}
	}
	if g.behind != nil {
		e.log.commits = g.behind.readLog().commits
	}
	if slices.ContainsFunc(g.members, usesConsumerProtocol) {
		e.log.owners, e.timed = nil, true // only classic groups have a record for each generation
	}
	reads, commits := 0, 0
	for _, m := range g.members {
		e.members = append(e.members, &m.memberOutput)
		reads, commits = reads+len(m.reads), commits+len(m.commits)
	}
	g.t.Logf("%d records, %d deliveries, %d acknowledged commits, %d generations", len(e.produced), reads, commits, len(e.log.owners))
	wrong := e.violations()
	for _, m := range g.members {
		if m.client.consumer && m.losses > 0 {
			wrong = append(wrong, m.name+" was fenced")
		}
	}
	return wrong
}

func (g *groupRun) judge() {
	g.t.Helper()
	if wrong := g.verdict(); len(wrong) > 0 {
		g.t.Errorf("%d violations, among them:\n%s", len(wrong), strings.Join(wrong[:min(len(wrong), 20)], "\n"))
	}
}
