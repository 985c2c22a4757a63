package conformance

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// kafka-node and pykafka form their groups in ZooKeeper, each by its own rules. Their member
// programs take the arguments
//
//	ZOOKEEPER GROUP TOPIC SESSION-MS
//
// commit automatically, leave the group on SIGTERM, and print
//
//	owns MEMBER-ID PARTITION...   after a rebalance
//	read PARTITION OFFSET VALUE   for each record

const (
	libraryGroupName  = "old"
	libraryTopic      = "page-views"
	libraryPartitions = 12 // enough for the orders by number and by name to differ
	libraryBatch      = 20 // records for each partition in one step
	librarySession    = 15 * time.Second
)

func TestKafkaNodeGroup(t *testing.T) {
	testLibraryGroup(t, func(o *outside) []string { return o.nodeMember("zookeeper_member.js") })
}

func TestPykafkaGroup(t *testing.T) {
	testLibraryGroup(t, func(o *outside) []string {
		return append(o.pythonWith("members", "requirements-pykafka.txt"), o.source("members", "zookeeper_member.py"))
	})
}

// Members come and go only while everything is committed, so each record must arrive exactly
// once. A new owner that did not resume at the committed offset would repeat or skip some.
func testLibraryGroup(t *testing.T, install func(*outside) []string) {
	soakOnly(t, "it installs the client and waits for a session to expire")
	t.Parallel()
	c := newCluster(newSandbox(t)).withZooKeeper()
	o := &outside{c.sandbox, c.kafka}
	g := &libraryGroup{cluster: c, command: install(o)}
	c.startDaemon(groupFlags...)
	g.producer = o.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	o.createTopic(g.producer, libraryTopic, libraryPartitions)

	g.produceBatch()
	first := g.join()
	g.checkStep("the first member starts", first)
	c.tool("offsets", "migrate", libraryGroupName)
	second := g.join()
	g.checkStep("a second member joins", first, second)

	first.Kill()
	g.produceBatch() // half of it waits for the end of the dead member's session
	g.checkStep("the first member is killed", second)

	c.tool("offsets", "migrate", "advance", libraryGroupName)
	third := g.join()
	g.checkStep("a third member joins", second, third)
	g.stopMember(second)
	g.checkStep("the second member leaves", third)

	g.stopMember(third)
	until(t, patience, "the group is empty", func() bool { return len(g.describe(libraryGroupName).Members) == 0 })
	c.crashGroupDaemon()
	g.produceBatch()
	g.checkStep("a member resumes after the daemon was killed", g.join())
}

// libraryGroup is a group whose members all run one program.
type libraryGroup struct {
	*cluster
	command  []string
	producer *kgo.Client
	end      int64      // of every partition
	started  []*process // all members, also those that have ended
}

func (g *libraryGroup) join() *process {
	g.t.Helper()
	args := []string{g.zookeeper, libraryGroupName, libraryTopic, strconv.FormatInt(librarySession.Milliseconds(), 10)}
	p := g.start("member", nil, nil, slices.Concat(g.command, args)...)
	g.started = append(g.started, p)
	return p
}

func (g *libraryGroup) stopMember(p *process) {
	g.t.Helper()
	p.stopInOrder()
}

func libraryValue(p position) string { return fmt.Sprintf("view-%d.%d", p.partition, p.offset) }

func (g *libraryGroup) produceBatch() {
	g.t.Helper()
	var records []*kgo.Record
	for range libraryBatch {
		for p := range int32(libraryPartitions) {
			records = append(records, &kgo.Record{Topic: libraryTopic, Partition: p, Value: []byte(libraryValue(position{p, g.end}))})
		}
		g.end++
	}
	stuck := time.AfterFunc(patience, g.producer.Close)
	defer stuck.Stop()
	if err := g.producer.ProduceSync(g.t.Context(), records...).FirstErr(); err != nil {
		g.t.Fatalf("produce: %v", err)
	}
}

// libraryOutput is what one member has printed.
type libraryOutput struct {
	memberOutput
	id   string
	owns []string // partitions, after the last rebalance
}

func (g *libraryGroup) outputOf(p *process) (out libraryOutput) {
	g.t.Helper()
	text := g.contents(p.stdout)
	for line := range strings.Lines(text[:strings.LastIndexByte(text, '\n')+1]) {
		if words := strings.Fields(line); len(words) > 1 && words[0] == "owns" {
			out.id, out.owns = words[1], words[2:]
		} else if err := out.parse(line); err != nil {
			g.t.Fatalf("%s printed %q: %v", p.Name, line, err)
		}
	}
	return out
}

// checkStep waits until the live members share the topic, and has them read one more batch.
func (g *libraryGroup) checkStep(step string, live ...*process) {
	g.t.Helper()
	began := time.Now()
	g.awaitRest(step, live)
	g.t.Logf("%s: at rest after %v", step, since(began))
	g.produceBatch()
	g.awaitRest(step, live)

	seen := map[position]bool{}
	for _, p := range g.started {
		out := g.outputOf(p)
		for _, r := range out.reads {
			switch {
			case seen[r.position]:
				g.t.Fatalf("%s: %s read %+v again", step, p.Name, r.position)
			case r.value != libraryValue(r.position):
				g.t.Fatalf("%s: %s read %q at %+v", step, p.Name, r.value, r.position)
			case r.offset >= g.end-libraryBatch && !slices.Contains(out.owns, fmt.Sprint(r.partition)):
				g.t.Fatalf("%s: %s read %+v, but owns %v", step, p.Name, r.position, out.owns)
			}
			seen[r.position] = true
		}
	}
	if want := int(g.end) * libraryPartitions; len(seen) != want {
		g.t.Fatalf("%s: %d records were read, want %d", step, len(seen), want)
	}
}

func (g *libraryGroup) awaitRest(step string, live []*process) {
	g.t.Helper()
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		why := g.notAtRest(live)
		if why == "" {
			return
		}
		if time.Since(began) > patience {
			g.t.Fatalf("%s: after %v %s", step, patience, why)
		}
	}
}

// notAtRest returns "" if the members have equal shares, everything is read and committed,
// and groups describe shows all that. Otherwise it says what is missing.
func (g *libraryGroup) notAtRest(live []*process) string {
	g.t.Helper()
	shares := map[string][]string{}
	for _, p := range live {
		if !p.Running() {
			g.t.Fatalf("%s ended: %s", p.Name, p.State())
		}
		out := g.outputOf(p)
		if len(out.owns) != libraryPartitions/len(live) {
			return fmt.Sprintf("%s owns %v", p.Name, out.owns)
		}
		shares[out.id] = out.owns
	}
	reads := 0
	for _, p := range g.started {
		reads += len(g.outputOf(p).reads)
	}
	if want := int(g.end) * libraryPartitions; reads < want {
		return fmt.Sprintf("%d of %d records are read", reads, want)
	}
	d := g.describe(libraryGroupName)
	var ids []string
	for _, m := range d.Members {
		ids = append(ids, m.ID)
	}
	slices.Sort(ids)
	if !slices.Equal(ids, slices.Sorted(maps.Keys(shares))) || len(d.Partitions) != libraryPartitions {
		return fmt.Sprintf("groups describe shows the members %v and %d partitions, want %v", ids, len(d.Partitions), shares)
	}
	for _, p := range d.Partitions {
		switch {
		case p.Owner == nil || p.Offset == nil:
			return fmt.Sprintf("groups describe lacks an owner or an offset: %+v", p)
		case p.Topic != libraryTopic || !slices.Contains(shares[*p.Owner], strconv.Itoa(p.Partition)):
			return fmt.Sprintf("groups describe gives %s/%d to %s, want %v", p.Topic, p.Partition, *p.Owner, shares)
		case *p.Offset != g.end:
			return fmt.Sprintf("groups describe shows partition %d at offset %d, want %d", p.Partition, *p.Offset, g.end)
		}
	}
	return ""
}
