package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/rig"
)

// A herd program runs members of one client, with stock settings. Its arguments are
//
//	ADDRESS GROUP TOPIC eager|cooperative|consumer
//
// It starts a member for each name on its input, and prints
//
//	assigned NAME PARTITION...
//	read NAME PARTITION...        for the first record after that
//	revoked NAME PARTITION...

// The clients that have a herd program.
const (
	franzGo    = "franz-go"
	javaClient = "Java"
	librdkafka = "librdkafka"
)

// herdVariable makes this program the herd program of franz-go.
const herdVariable = "FIGURES_HERD"

// herdProgram installs what a client's program needs, and returns its command.
func (b *bench) herdProgram(ctx context.Context, client string) ([]string, error) {
	root, err := rig.Repository()
	if err != nil {
		return nil, err
	}
	sources, dir := filepath.Join(root, "conformance", "peers", "members"), filepath.Join(b.dir, client)
	switch client {
	case javaClient:
		jars, err := rig.Jars(ctx, b.progress, "kafka-4.4")
		if err != nil {
			return nil, err
		}
		_, err = b.capture(ctx, answerLimit, "javac", "javac", "-proc:none", "-cp", jars, "-d", dir, filepath.Join(sources, "Herd.java"))
		return java(jars+":"+dir, []string{"-XX:TieredStopAtLevel=1"}, "Herd"), err // compiling would take one of two cores
	case librdkafka:
		_, err := b.capture(ctx, answerLimit, "pip", "python3", "-m", "pip", "install", "-q", "--target", dir, "-r", filepath.Join(sources, "requirements.txt"))
		return []string{"env", "PYTHONPATH=" + dir, "python3", filepath.Join(sources, "herd.py")}, err
	}
	self, err := os.Executable()
	return []string{"env", herdVariable + "=1", self}, err
}

func runHerd() error {
	names := bufio.NewScanner(os.Stdin)
	for names.Scan() {
		if err := startHerdMember(names.Text(), os.Args[1:]); err != nil {
			return err
		}
	}
	return names.Err()
}

// startHerdMember starts a member that runs until the process is killed.
func startHerdMember(name string, args []string) error {
	var unread sync.Map
	report := func(verb string) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, topics map[string][]int32) {
			fmt.Println(verb, name, strings.Trim(fmt.Sprint(topics[args[2]]), "[]"))
			for _, p := range topics[args[2]] {
				unread.Store(p, verb)
			}
		}
	}
	protocol := map[string]kgo.Opt{"eager": kgo.Balancers(kgo.RangeBalancer()), "cooperative": kgo.Balancers(kgo.CooperativeStickyBalancer()), "consumer": kgo.ServerSideBalancer()}
	client, err := kgo.NewClient(kgo.SeedBrokers(args[0]), kgo.ConsumerGroup(args[1]), kgo.ConsumeTopics(args[2]), protocol[args[3]],
		kgo.OnPartitionsAssigned(report("assigned")), kgo.OnPartitionsRevoked(func(ctx context.Context, client *kgo.Client, topics map[string][]int32) {
			report("revoked")(ctx, client, topics)
			_ = client.CommitUncommittedOffsets(ctx) // like the callback that this replaces
		}))
	if err != nil {
		return err
	}
	go func() {
		for {
			client.PollFetches(context.Background()).EachPartition(func(p kgo.FetchTopicPartition) {
				if len(p.Records) > 0 && unread.CompareAndDelete(p.Partition, "assigned") {
					fmt.Println("read", name, p.Partition)
				}
			})
		}
	}()
	return nil
}

// herd is a group whose members run in herd programs. It must be closed.
type herd struct {
	*readers
	b         *bench
	command   []string
	processes []*process
	input     *os.File // of the latest process

	// These are under readers.mu.
	named   map[string]*reader
	revoked [readPartitions]time.Time
}

func (c *coordinator) newHerd(program []string, group, protocol, topic string, partitions int) (*herd, error) {
	g, err := newReaders(c.address, group, topic, partitions)
	return &herd{readers: g, b: c.b, command: slices.Concat(program, []string{c.address, group, topic, protocol}), named: map[string]*reader{}}, err
}

// spawn starts a process with n members, and waits until the group has settled.
func (h *herd) spawn(ctx context.Context, n int) error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	context.AfterFunc(ctx, func() { _ = w.Close() })
	p, err := h.b.start(spec{name: "herd-" + h.group, args: h.command, stdin: r, lines: h.parse})
	if err != nil {
		return err
	}
	h.processes, h.input = append(h.processes, p), w
	return h.grow(ctx, n)
}

// grow adds n members to the latest process, and waits until the group has settled.
func (h *herd) grow(ctx context.Context, n int) error {
	for range n {
		h.mu.Lock()
		name, r := strconv.Itoa(len(h.named)), &reader{}
		h.named[name], h.members = r, append(h.members, r)
		h.mu.Unlock()
		if _, err := fmt.Fprintln(h.input, name); err != nil {
			return err
		}
	}
	return h.settle(ctx)
}

// settle is like that of readers, but writes at most 10,000 records a second.
func (h *herd) settle(ctx context.Context) error {
	return until(ctx, feedPause, answerLimit, "settle group "+h.group, func() (bool, error) {
		hungry, even, err := h.survey()
		if err != nil || len(hungry) == 0 {
			return even, cmp.Or(err, h.processes[0].Alive())
		}
		return false, cmp.Or(h.produce(ctx, hungry), sleep(ctx, time.Duration(len(hungry))*100*time.Microsecond-feedPause))
	})
}

func (h *herd) parse(line string, at time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	words := strings.Fields(line)
	if len(words) < 2 || h.named[words[1]] == nil { // a log line
		return
	}
	for _, word := range words[2:] {
		switch n, err := strconv.Atoi(word); {
		case err != nil || n < 0 || n >= len(h.partitions):
			h.failed = fmt.Errorf("a member printed %q", line)
		case words[0] == "assigned":
			h.partitions[n] = ownership{owner: h.named[words[1]]}
		case h.partitions[n].owner != h.named[words[1]]:
		case words[0] == "read":
			h.partitions[n].read = at
		default:
			h.partitions[n], h.revoked[n] = ownership{}, at
		}
	}
}

// meanPause returns how long the partitions that were revoked since a time went unread.
func (h *herd) meanPause(since time.Time) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	var sum, n time.Duration
	for p, at := range h.revoked {
		if at.After(since) {
			sum, n = sum+h.partitions[p].read.Sub(at), n+1
		}
	}
	return sum / max(n, 1)
}

func (h *herd) close() {
	for _, p := range h.processes {
		p.Kill()
	}
	h.driver.Close()
}
