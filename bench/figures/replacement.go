package main

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
)

const (
	replacementName       = "replacement" // of the topic and the group
	replacementPartitions = 12
	replacementTick       = 50 * time.Millisecond // between two records of a partition
	// replacementCalm outlasts a classic heartbeat interval and an old consumer's wait between two tries.
	replacementCalm = 3500 * time.Millisecond
)

// turns name the replacements of a group's three members.
var turns = []string{"first", "middle", "last"}

func (b *bench) replacementRuns() int { return min(b.runs, 3) }

// replacement is a group of console consumers. The values of its topic count up across the partitions.
type replacement struct {
	b       *bench
	old     []string // the command line of an old consumer
	oldAt   func(zookeeper string) []string
	members []*process // the oldest first
	started int        // members; they are numbered from 1

	mu         sync.Mutex
	partitions [replacementPartitions]newestRead
	moved      time.Time     // when a partition last changed its reader
	longest    time.Duration // between two new records of a partition
}

type newestRead struct {
	value, member int
	at            time.Time
}

// withReplacement calls measure with a group of three old consumers under a steady producer.
func (b *bench) withReplacement(ctx context.Context, broker, zookeeper string, measure func(context.Context, *replacement) error) error {
	command, err := b.java082(ctx)
	if err != nil {
		return err
	}
	conf, err := b.writeLines("replacement.properties", "group.id="+replacementName)
	if err != nil {
		return err
	}
	oldAt := func(zookeeper string) []string {
		return command("kafka.tools.ConsoleConsumer", "--zookeeper", zookeeper, "--topic", replacementName, "--consumer.config", conf)
	}
	l := &replacement{b: b, old: oldAt(zookeeper), oldAt: oldAt}
	ctx, cancel := context.WithCancelCause(ctx)
	var producer sync.WaitGroup
	producer.Go(func() { cancel(produceTicks(ctx, broker)) })
	defer func() {
		cancel(nil)
		producer.Wait()
		for _, p := range l.members {
			p.Kill()
		}
	}()
	for range turns {
		if err := l.admit(ctx, l.old); err != nil {
			return err
		}
	}
	return measure(ctx, l)
}

// produceTicks writes to all partitions until it fails or the context ends.
func produceTicks(ctx context.Context, broker string) error {
	clients, closeAll, err := openClients(1, broker, "", kgo.MaxVersions(kversion.V0_8_2()), kgo.DisableIdempotentWrite(), kgo.UnknownTopicRetries(-1))
	if err != nil {
		return err
	}
	defer closeAll()
	for value := 0; err == nil; err = sleep(ctx, replacementTick) {
		var records []*kgo.Record
		for p := range int32(replacementPartitions) {
			records = append(records, &kgo.Record{Topic: replacementName, Partition: p, Value: fmt.Append(nil, value)})
			value++
		}
		if err := clients[0].ProduceSync(ctx, records...).FirstErr(); err != nil {
			return fmt.Errorf("produce: %w", err)
		}
	}
	return err
}

// admit starts a member and waits until the group has settled.
func (l *replacement) admit(ctx context.Context, argv []string) error {
	if err := l.startMember(argv); err != nil {
		return err
	}
	return l.awaitSettled(ctx)
}

func (l *replacement) awaitSettled(ctx context.Context) error {
	newest := l.members[len(l.members)-1]
	return until(ctx, replacementTick, 2*settleLimit, "share the partitions", func() (bool, error) { return l.settled(), newest.Alive() })
}

func (l *replacement) startMember(argv []string) error {
	l.started++
	member := l.started
	p, err := l.b.start(spec{name: "replacement-member", args: argv, lines: func(line string, at time.Time) {
		if value, err := strconv.Atoi(line); err == nil {
			l.noteRead(newestRead{value, member, at})
		}
	}})
	if err == nil {
		l.members = append(l.members, p)
	}
	return err
}

func (l *replacement) stopOldest(ctx context.Context) error {
	oldest := l.members[0]
	if err := oldest.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	if err := oldest.wait(ctx, stopLimit); oldest.Alive() == nil { // a JVM's status is not 0 after a signal
		return err
	}
	l.members = l.members[1:]
	return nil
}

func (l *replacement) noteRead(r newestRead) {
	l.mu.Lock()
	defer l.mu.Unlock()
	newest := &l.partitions[r.value%replacementPartitions]
	if r.value <= newest.value {
		return // a repeat is no progress
	}
	if r.member != newest.member {
		l.moved = r.at
	}
	l.longest, *newest = max(l.longest, r.at.Sub(newest.at)), r
}

// settled reports whether the members have equal shares, and read them all after a calm.
func (l *replacement) settled() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	shares := map[int]int{}
	for _, r := range l.partitions {
		if r.at.Sub(l.moved) >= replacementCalm {
			shares[r.member]++
		}
	}
	for age := range l.members {
		if shares[l.started-age] != replacementPartitions/len(l.members) {
			return false
		}
	}
	return true
}

// takeLongest returns the longest pause since the last call.
func (l *replacement) takeLongest() (longest time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	longest, l.longest = l.longest, 0
	return longest
}
