package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// stepLimit bounds one step. It is long, so that a step that grows too fast still gets its figure.
	stepLimit = 5 * time.Minute
	// pageTime is how long a view of the page stays open after its first frame.
	pageTime = 2 * time.Second
	// firstTopic has the partitions of an estate.
	firstTopic = "first"
	// otherPartitions is the size of each other topic. With one partition, a join would move all of them or none.
	otherPartitions = 2
)

// A grownEstate is a daemon with stopped groups s0, s1, …, which have offsets in its topics. For a
// part of the steps, it also has a running group of consumers or of workers.
type grownEstate struct {
	*site
	size
	crowd string // the program of the members
	costs []cost
}

// A step is one thing whose cost is measured. It returns its own process, or nil if all work is the daemon's.
type step struct {
	name string
	do   func(context.Context) (*process, error)
	// needed is set if later steps depend on this one, which then runs even if -steps leaves it out.
	needed bool
}

func needed(s step) step {
	s.needed = true
	return s
}

func (e *grownEstate) takeSteps(ctx context.Context) error {
	others := map[string]int{}
	for _, topic := range e.topicNames()[1:] {
		others[topic] = otherPartitions
	}
	records, offsets, backup := filepath.Join(e.dir, "records"), filepath.Join(e.dir, "offsets"), filepath.Join(e.dir, "backup")
	err := errors.Join(createMany(ctx, e.daemons[0].kafka, others), os.WriteFile(records, keyedLines(200), 0o600), os.WriteFile(offsets, e.offsetLines(), 0o600))
	if err != nil {
		return err
	}
	migrate, lag := e.command("offsets migrate", "--match", "s*", "--timeout", stepLimit.String()), e.command("offsets lag", "s0")
	migrate.needed = e.wants(lag) // which then reads __consumer_offsets
	err = e.measureAll(ctx,
		needed(step{name: "topics create", do: e.createFirst}),
		e.command("topics list"),
		e.command("topics describe", firstTopic),
		needed(step{name: "produce", do: func(ctx context.Context) (*process, error) { return e.produceFile(ctx, records) }}),
		e.command("consume -e", e.topicNames()...),
		needed(e.command("offsets import", offsets)),
		e.command("offsets export", "--format", "json"),
		e.command("offsets reset", "--match", "s*", "--to-latest", "--execute"),
		e.command("offsets migrate --dry-run", "--match", "s*"),
		migrate,
		lag,
		needed(e.command("registry backup", backup)),
	)
	if err != nil {
		return err
	}
	if err := e.measureConsumers(ctx); err != nil {
		return err
	}
	if err := e.measureWorkers(ctx); err != nil {
		return err
	}
	return e.measureAll(ctx,
		step{name: "run", do: e.runChildren},
		e.command("offsets delete", "s0"),
		e.command("registry restore", backup, "--registry-root", "/restored", "--data-dir", e.dir, "--wait", "0s"),
		e.command("topics delete", firstTopic),
	)
}

// measureConsumers takes the steps that look at a running group.
func (e *grownEstate) measureConsumers(ctx context.Context) error {
	const group = "consumer0"
	g := &runningGroup{e: e, kind: "consumer"}
	defer g.kill()
	steps := []step{
		{name: "consumer start", do: g.start},
		e.command("status"),
		e.command("groups list"),
		e.command("groups describe", group),
		e.command("groups history", group),
		e.command("groups verify", group, "--wait", "1m"),
		e.command("registry tree"),
		e.command("registry ls", "/consumers"),
		e.command("registry doctor"),
		e.command("cutover status"),
		{name: "/metrics", do: e.scrape},
		e.view("page overview", ""),
		e.view("page group", "?group="+group),
		e.view("page cluster", "?view=cluster"),
		{name: "offsets reset of a running group", do: e.command("offsets reset", group, "--to-earliest", "--execute", "--wait", stepLimit.String()).do},
		{name: "consumer join", do: g.join},
	}
	steps[0].needed = slices.ContainsFunc(steps, e.wants)
	return e.measureAll(ctx, steps...)
}

// measureWorkers also has muster registry watch follow a start, in a step of its own.
func (e *grownEstate) measureWorkers(ctx context.Context) error {
	g := &runningGroup{e: e, kind: "worker"}
	defer g.kill()
	join := step{name: "worker join", do: g.join}
	if err := e.measureAll(ctx, step{name: "worker start", do: g.start, needed: e.wants(join)}, join); err != nil {
		return err
	}
	g.kill()
	return e.measureAll(ctx, step{name: "registry watch", do: e.watchStart})
}

func (e *grownEstate) topicNames() []string {
	names := []string{firstTopic}
	for i := 1; i < e.topics; i++ {
		names = append(names, fmt.Sprint("other", i))
	}
	return names
}

func (e *grownEstate) allPartitions() int { return e.partitions + (e.topics-1)*otherPartitions }

// offsetLines returns the offsets of the stopped groups, as muster offsets export writes them.
func (e *grownEstate) offsetLines() (lines []byte) {
	names := e.topicNames()
	for group := range e.groups {
		topics := names
		if e.apart {
			topics = names[group : group+1]
		}
		for _, topic := range topics {
			partitions := otherPartitions
			if topic == firstTopic {
				partitions = e.partitions
			}
			for n := range partitions {
				lines = fmt.Appendf(lines, "/consumers/s%d/offsets/%s/1-%d:0\n", group, topic, n)
			}
		}
	}
	return lines
}

func (e *grownEstate) wants(s step) bool {
	return e.b.growth.steps == nil || e.b.growth.steps.MatchString(s.name)
}

func (e *grownEstate) measureAll(ctx context.Context, steps ...step) (err error) {
	for _, s := range steps {
		if e.wants(s) {
			err = e.measure(ctx, s)
		} else if s.needed {
			_, err = s.do(ctx)
			err = errors.Join(err, e.awaitRest(ctx))
		}
		if err != nil {
			return fmt.Errorf("%s, with %+v: %w", s.name, e.size, err)
		}
	}
	return nil
}

// measure reads the daemon's time between the two looks at its metrics, which take time themselves.
func (e *grownEstate) measure(ctx context.Context, s step) error {
	requestsBefore, err1 := e.countRequests(ctx)
	cpuBefore, _, err2 := e.usage()
	p, err3 := s.do(ctx)
	if err := errors.Join(err1, err2, err3, e.awaitRest(ctx)); err != nil {
		return err
	}
	cpuAfter, resident, err1 := e.usage()
	c := cost{step: s.name, daemon: (cpuAfter - cpuBefore).Seconds(), mib: resident}
	if p != nil {
		c.cpu, c.mib, err2 = p.usedSoFar()
	}
	requestsAfter, err3 := e.countRequests(ctx)
	c.requests = requestsAfter - requestsBefore
	e.costs = append(e.costs, c)
	return errors.Join(err1, err2, err3)
}

// awaitRest waits until the daemon uses no more than a tenth of a core, so that the work that a step leaves
// behind does not count for the next one. It gives up after 3 s, because running members may keep the daemon busy.
func (e *grownEstate) awaitRest(ctx context.Context) error {
	const look = 100 * time.Millisecond
	for range 30 {
		before, _, err1 := e.usage()
		err2 := sleep(ctx, look)
		after, _, err3 := e.usage()
		if err := errors.Join(err1, err2, err3); err != nil || after-before <= look/10 {
			return err
		}
	}
	return nil
}

// usedSoFar returns the processor time and the peak memory of a child that runs or has ended.
func (p *process) usedSoFar() (seconds, mib float64, _ error) {
	if p.Running() {
		used, err1 := p.cpu()
		mib, err2 := p.memory("VmHWM")
		return used.Seconds(), mib, errors.Join(err1, err2)
	}
	state := p.Cmd.ProcessState
	return (state.UserTime() + state.SystemTime()).Seconds(), float64(state.SysUsage().(*syscall.Rusage).Maxrss) / 1024, nil
}

// finish runs a child to its end, or kills it at the limit. It returns the child in both cases.
func (b *bench) finish(ctx context.Context, limit time.Duration, s spec) (*process, error) {
	p, err := b.start(s)
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	return p, p.wait(ctx, limit)
}

// judgingCommands are the commands whose status 1 may only say that they have found a problem, such as a group that was just killed.
var judgingCommands = []string{"status", "registry doctor", "cutover status"}

// command returns the step that runs muster with the words of name, and then args.
func (e *grownEstate) command(name string, args ...string) step {
	return step{name: name, do: func(ctx context.Context) (*process, error) {
		words, printed := strings.Fields(name), false
		p, err := e.b.finish(ctx, stepLimit, spec{name: words[0], args: e.daemons[0].client(append(words, args...)...), lines: func(string, time.Time) { printed = true }})
		if p != nil && printed && p.Cmd.ProcessState.ExitCode() == 1 && slices.Contains(judgingCommands, name) {
			return p, nil
		}
		return p, err
	}}
}

// createFirst lasts until the daemon has opened the topic's logs. The next steps would otherwise pay for that.
func (e *grownEstate) createFirst(ctx context.Context) (*process, error) {
	p, err := e.command("topics create", firstTopic, "--partitions", strconv.Itoa(e.partitions)).do(ctx)
	if err != nil {
		return nil, err
	}
	// Each look asks only for one log, which was closed at the look before, because a look at all costs the daemon time.
	closed := []int32{0}
	return p, until(ctx, 100*time.Millisecond, stepLimit, "the daemon opens all logs", func() (_ bool, err error) {
		if closed, err = e.findClosed(ctx, closed[len(closed)-1:]); err != nil || len(closed) > 0 {
			return false, err
		}
		all := make([]int32, e.partitions)
		for n := range all {
			all[n] = int32(n)
		}
		closed, err = e.findClosed(ctx, all)
		return len(closed) == 0, err
	})
}

// findClosed returns those partitions of the first topic whose end the daemon cannot tell yet.
func (e *grownEstate) findClosed(ctx context.Context, partitions []int32) (closed []int32, _ error) {
	topic := kmsg.ListOffsetsRequestTopic{Topic: firstTopic}
	for _, n := range partitions {
		topic.Partitions = append(topic.Partitions, kmsg.ListOffsetsRequestTopicPartition{Partition: n, CurrentLeaderEpoch: -1, Timestamp: -1})
	}
	req := kmsg.NewPtrListOffsetsRequest()
	req.Topics = append(req.Topics, topic)
	client, err := kgo.NewClient(kgo.SeedBrokers(e.daemons[0].kafka))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	res, err := req.RequestWith(ctx, client.SeedBrokers()[0])
	if err != nil {
		return nil, fmt.Errorf("ask for the ends of the logs: %w", err)
	}
	for _, t := range res.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode != 0 {
				closed = append(closed, p.Partition)
			}
		}
	}
	return closed, nil
}

func (e *grownEstate) produceFile(ctx context.Context, path string) (*process, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return e.b.finish(ctx, stepLimit, spec{name: "produce", args: e.daemons[0].client("produce", firstTopic, "-K", separator), stdin: file})
}

func (e *grownEstate) scrape(ctx context.Context) (*process, error) {
	for range 3 {
		if _, err := e.getPage(ctx, e.metrics[0]); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// view returns the step that follows the stream of a view of the page, as a browser does.
func (e *grownEstate) view(name, query string) step {
	return step{name: name, do: func(ctx context.Context) (*process, error) {
		ctx, cancel := context.WithTimeout(ctx, stepLimit)
		defer cancel()
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSuffix(e.metrics[0], "metrics")+"events"+query, nil)
		if err != nil {
			return nil, err
		}
		res, err := e.web.RoundTrip(req)
		if err != nil {
			return nil, err
		}
		defer res.Body.Close()
		frames := bufio.NewReader(res.Body)
		if first, err := frames.ReadString('\n'); err != nil || res.StatusCode != http.StatusOK {
			return nil, errors.Join(fmt.Errorf("the page has sent no frame: %s: %.200s", res.Status, first), err)
		}
		defer time.AfterFunc(pageTime, cancel).Stop()
		if _, err := frames.WriteTo(io.Discard); ctx.Err() == nil {
			return nil, errors.Join(errors.New("the page has ended its stream"), err)
		}
		return nil, nil
	}}
}

// runChildren has muster run start a child for a tenth of the partitions, and stop them all. The time includes the children's.
func (e *grownEstate) runChildren(ctx context.Context) (*process, error) {
	d, children := e.daemons[0], int64(max(e.partitions/10, 1))
	if err := e.b.call(ctx, "topics-create", d.client("topics", "create", "shards", "--no-log", "--partitions", fmt.Sprint(children))...); err != nil {
		return nil, err
	}
	var started atomic.Int64
	args := append(d.client("run", "--group", "run", "--topic", "shards", "--session-timeout", "60s"), "--", "sh", "-c", "echo; exec sleep 600")
	p, err := e.b.start(spec{name: "run", args: args, lines: func(string, time.Time) { started.Add(1) }})
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	err = until(ctx, 10*time.Millisecond, stepLimit, "all children run", func() (bool, error) { return started.Load() >= children, p.Alive() })
	if err == nil {
		err = p.Signal(syscall.SIGTERM)
	}
	if err != nil {
		return nil, err
	}
	return p, p.wait(ctx, stepLimit)
}

// watchStart lets muster registry watch follow the start of a group of workers, until it has printed their claims.
func (e *grownEstate) watchStart(ctx context.Context) (*process, error) {
	var lines atomic.Int64
	d := e.daemons[0]
	p, err := e.b.start(spec{name: "watch", args: d.client("registry", "watch"), lines: func(string, time.Time) { lines.Add(1) }})
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	// The command does not say when it has begun, so it gets events until it prints one.
	probes := 0
	err = until(ctx, 100*time.Millisecond, stepLimit, "the watch prints an event", func() (bool, error) {
		probes++
		if lines.Load() > 0 {
			return true, nil
		}
		return false, errors.Join(p.Alive(), createMany(ctx, d.kafka, map[string]int{fmt.Sprint("probe", probes): 1}))
	})
	if err != nil {
		return nil, err
	}
	g := &runningGroup{e: e, kind: "worker", prefix: "watched"}
	defer g.kill()
	if _, err := g.start(ctx); err != nil {
		return nil, err
	}
	err = until(ctx, 10*time.Millisecond, stepLimit, "the watch prints all claims", func() (bool, error) {
		return lines.Load() > int64(e.allPartitions()), p.Alive()
	})
	return p, errors.Join(err, p.stop(ctx))
}

// A runningGroup has the estate's members in one process, and then one more member in another. All subscribe to all topics.
type runningGroup struct {
	e            *grownEstate
	kind, prefix string
	fleets       []*fleet
}

func (g *runningGroup) start(ctx context.Context) (*process, error) { return g.add(ctx, g.e.members) }
func (g *runningGroup) join(ctx context.Context) (*process, error)  { return g.add(ctx, 1) }

// add returns when each member has a partition, and each partition an owner. The long session outlasts a daemon that is busy.
func (g *runningGroup) add(ctx context.Context, members int) (*process, error) {
	e := g.e
	added, err := e.b.startFleet(e.crowd, e.daemons[0].etcd, 1, members,
		"-kind", g.kind, "-prefix", g.prefix+g.kind, "-topic", strings.Join(e.topicNames(), ","), "-session", "60s")
	if err != nil {
		return nil, err
	}
	g.fleets = append(g.fleets, added)
	return added.process, until(ctx, 10*time.Millisecond, stepLimit, "all partitions have owners", func() (_ bool, err error) {
		owned := 0
		for _, f := range g.fleets {
			owned += f.count().Owned
			err = errors.Join(err, f.Alive())
		}
		return owned == e.allPartitions() && added.count().Working == members, err
	})
}

func (g *runningGroup) kill() {
	for _, f := range g.fleets {
		f.Kill()
	}
}
