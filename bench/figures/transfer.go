package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"
)

// Of Kafka's throughput at least, and of its CPU time for the same bytes at most.
const (
	targetThroughput  = 1.0
	targetTransferCPU = 0.7
)

// targetLatency is the most that a producer's 99th percentile should be, as a multiple of Kafka's.
const targetLatency = 2

// When records are synced, as flush.messages says it.
const (
	flushDefault = "" // before acks=all is answered; with Kafka, whenever the kernel likes
	flushEach    = "1"
)

var flushNever = strconv.Itoa(math.MaxInt64)

// transfer is what the client is asked for.
type transfer struct {
	size, partitions int
	acks             string
	prepared         bool // batches are made once, and not looked into: all CPU time is the server's
}

func (t transfer) String() string {
	size, partitions, client := "100 B", "1 partition", ""
	if t.size == 1000 {
		size = "1 KB"
	}
	if t.partitions > 1 {
		partitions = fmt.Sprintf("%d partitions", t.partitions)
	}
	if t.prepared {
		client = ", prepared"
	}
	return size + ", " + partitions + client
}

// transferred is what the client says.
type transferred struct {
	Records   float64 `json:"records"`
	Bytes     float64 `json:"bytes"`
	Seconds   float64 `json:"seconds"`
	ServerCPU float64 `json:"server_cpu_s"`
	ClientCPU float64 `json:"client_cpu_s"`
	P50       float64 `json:"p50_ms"`
	P99       float64 `json:"p99_ms"`
	memory    float64 // of the server after it, in MiB
}

// pairing is what of Muster stands beside what of Kafka. The name says when each syncs.
type pairing struct {
	name          string
	acks          string
	muster, kafka string // flush.messages
}

// syncs reports whether Muster does.
func (p pairing) syncs() bool { return p.muster == flushDefault }

// flushAt returns the flush.messages of one server.
func (p pairing) flushAt(s *store) string {
	if s.server.isJVM() {
		return p.kafka
	}
	return p.muster
}

var (
	asByDefault = pairing{"acks=all, fsync : page cache", "all", flushDefault, flushDefault}
	bothSynced  = pairing{"acks=all, fsync : fsync", "all", flushDefault, flushEach}
	bothCached  = pairing{"acks=all, page cache : page cache", "all", flushNever, flushDefault}
)

var pairings = []pairing{
	{"acks=1, page cache : page cache", "1", flushNever, flushDefault},
	{"acks=1, fsync : page cache", "1", flushDefault, flushDefault}, // the defaults
	bothSynced,
	bothCached,
	asByDefault,
}

// transfers are of all sizes and numbers of partitions.
func transfers(prepared bool) (all []transfer) {
	for _, partitions := range []int{1, 100} {
		for _, size := range []int{100, 1000} {
			all = append(all, transfer{size: size, partitions: partitions, prepared: prepared})
		}
	}
	return all
}

// wanted tells whether -transfers has it.
func (b *bench) wanted(name string) bool {
	ok, err := regexp.MatchString(b.transfers, name)
	return ok && err == nil // the flags were checked
}

func (b *bench) runLength() time.Duration { return time.Duration(b.seconds * float64(time.Second)) }

// move runs the client once, for -seconds.
func (b *bench) move(ctx context.Context, s *store, topic string, t transfer, verb string, more ...string) (r transferred, err error) {
	long := b.runLength()
	args := []string{filepath.Join(b.dir, "transfer"), "-broker", s.address, "-pid", strconv.Itoa(s.server.Pid()), "-topic", topic,
		"-partitions", strconv.Itoa(t.partitions), "-size", strconv.Itoa(t.size), "-acks", cmp.Or(t.acks, "all"), "-long", long.String(), fmt.Sprintf("-prepared=%t", t.prepared)}
	text, err := b.capture(ctx, max(long, b.synced)+transferLimit, "transfer", append(append(args, more...), verb)...)
	if err != nil {
		return r, fmt.Errorf("%s: %w", s.name, err)
	}
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		return r, fmt.Errorf("%s: what the client says: %w", s.name, err)
	}
	r.memory, err = s.server.memory("VmRSS")
	return r, err
}

// warmStores warms each server up with a load. turn returns its rate.
func (b *bench) warmStores(ctx context.Context, stores []*store, load string, turn func(*store) (float64, error)) error {
	for _, s := range stores {
		if err := b.warmServer(ctx, s.server, s.name+": "+load, func(int) (float64, error) { return turn(s) }); err != nil {
			return err
		}
	}
	return nil
}

// warmProduce warms each server up with its side of a pairing.
func (b *bench) warmProduce(ctx context.Context, stores []*store, t transfer, p pairing) error {
	t.acks = p.acks
	return b.warmStores(ctx, stores, t.String()+", "+p.name, func(s *store) (float64, error) {
		r, err := b.produceOnce(ctx, s, t, p.flushAt(s), "-long", warmSample.String())
		return r.speed(), err
	})
}

// measureProduce writes records to both servers in turn, each run into a topic of its own.
func (b *bench) measureProduce(ctx context.Context) error {
	return b.withStores(ctx, "produce", func(stores []*store) error {
		// What a producer has, and what the server could take from one that costs nothing.
		var failed []error
		for _, t := range append(transfers(false), transfers(true)...) {
			failed = append(failed, b.produceAll(ctx, stores, t))
		}
		return errors.Join(append(failed, b.measureLatency(ctx, stores))...)
	})
}

func (b *bench) withStores(ctx context.Context, dir string, f func([]*store) error) error {
	if _, err := b.goBuild(ctx, "bench", "./transfer"); err != nil {
		return err
	}
	stores, stop, err := b.startStores(ctx, dir)
	if err != nil {
		return err
	}
	for _, s := range stores {
		defer s.server.Kill()
	}
	if err := f(stores); err != nil {
		return err
	}
	return stop()
}

// produceAll takes all pairings of a transfer, and leaves out the rest of one that fails.
func (b *bench) produceAll(ctx context.Context, stores []*store, t transfer) error {
	var chosen []pairing
	for _, p := range pairings {
		// Prepared batches are for what the processors can do, not the disk.
		if b.wanted(t.String()+", "+p.name) && (!t.prepared || p == pairings[0] && t.partitions > 1) {
			chosen = append(chosen, p)
		}
	}
	var failed []error
	try := func(p pairing, f func() error) bool {
		err := f()
		if err != nil {
			b.progress("%s, %s has failed: %v", t, p.name, err)
			failed = append(failed, fmt.Errorf("%s, %s: %w", t, p.name, err))
		}
		return err != nil
	}
	chosen = slices.DeleteFunc(chosen, func(p pairing) bool {
		return try(p, func() error { return b.warmProduce(ctx, stores, t, p) })
	})
	for range b.runs {
		if t.size == 1000 && !t.prepared && slices.ContainsFunc(chosen, pairing.syncs) {
			failed = append(failed, b.measureDisk(t.partitions))
		}
		had := make(map[produced]transferred)
		chosen = slices.DeleteFunc(chosen, func(p pairing) bool {
			return ctx.Err() != nil || try(p, func() error { return b.produceBoth(ctx, stores, t, p, had) })
		})
	}
	return errors.Join(failed...)
}

// produced is a run that more than one pairing may need.
type produced struct {
	store       *store
	acks, flush string
	long        time.Duration
}

// produceBoth adds a run of each server; had are those of this round.
func (b *bench) produceBoth(ctx context.Context, stores []*store, t transfer, p pairing, had map[produced]transferred) error {
	t.acks = p.acks
	long := b.runLength()
	if p.syncs() { // a disk takes a short burst faster than it can sustain
		long = b.synced
	}
	both := make([]transferred, len(stores))
	for _, i := range rand.Perm(len(stores)) { // the second gets pages that the first has just freed, which is faster
		s := stores[i]
		is := produced{s, p.acks, p.flushAt(s), long}
		r, ok := had[is]
		if !ok {
			var err error
			if r, err = b.produceOnce(ctx, s, t, is.flush, "-long", long.String()); err != nil {
				return err
			}
			had[is] = r
		}
		both[i] = r
	}
	b.addTransfer(stores, "produce", t.String()+", "+p.name, both)
	return nil
}

func (b *bench) produceOnce(ctx context.Context, s *store, t transfer, flush string, more ...string) (r transferred, err error) {
	err = s.with(ctx, "produce", t.partitions, flush, func() (err error) {
		r, err = b.move(ctx, s, "produce", t, "produce", more...)
		return err
	})
	return r, err
}

// measureLatency produces 100 MB/s to each server with its defaults, and to the build of -baseline.
func (b *bench) measureLatency(ctx context.Context, stores []*store) error {
	t := transfer{size: 1000, partitions: 100, acks: asByDefault.acks}
	name := t.String() + ", acks=all, at 100 MB/s"
	if !b.wanted(name) {
		return nil
	}
	compared := len(stores)
	if b.baseline != "" {
		builds, err := b.builds()
		if err != nil {
			return err
		}
		earlier, err := builds[0].startStore(ctx, buildNames[0], "latency-baseline")
		if err != nil {
			return err
		}
		defer earlier.server.Kill()
		stores = append(slices.Clone(stores), earlier)
	}
	turn := func(s *store, long time.Duration) (transferred, error) {
		return b.produceOnce(ctx, s, t, flushDefault, "-rate", "100000", "-long", long.String())
	}
	err := b.warmStores(ctx, stores, name, func(s *store) (float64, error) {
		r, err := turn(s, warmSample)
		return r.speed(), err
	})
	if err != nil {
		return err
	}
	c := b.comparison("latency", name)
	for range b.runs {
		all := make([]transferred, len(stores))
		for _, i := range rand.Perm(len(stores)) {
			if all[i], err = turn(stores[i], b.synced); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		c.addBoth(recordsMeasure, nil, all[:compared], transferred.thousands)
		c.addBoth("p50, ms", nil, all[:compared], func(r transferred) float64 { return r.P50 })
		c.addBoth("p99, ms", atMost(targetLatency), all[:compared], func(r transferred) float64 { return r.P99 })
		for _, earlier := range all[compared:] {
			b.figure("baseline", name+", p99, baseline", "ms").add(earlier.P99)
			b.figure("baseline", name+", p99, of the baseline's", "times").target(1).add(all[0].P99 / earlier.P99)
		}
	}
	return nil
}

// stored is how many bytes the topics have that are fetched, again and again.
const stored = 500_000_000

// filled makes a topic with records at each server for the time of f.
func (b *bench) filled(ctx context.Context, stores []*store, t transfer, f func() error) error {
	if len(stores) == 0 {
		return f()
	}
	return stores[0].with(ctx, "fetch", t.partitions, flushDefault, func() error {
		t.acks, t.prepared = "1", true
		if _, err := b.move(ctx, stores[0], "fetch", t, "produce", "-records", strconv.Itoa(stored/t.size)); err != nil {
			return fmt.Errorf("fill: %w", err)
		}
		return b.filled(ctx, stores[1:], t, f)
	})
}

const recordsMeasure = "1000 records/s"

func (r transferred) thousands() float64 { return r.Records / r.Seconds / 1000 }

// speed rises as a server warms up. It is the inverse of the latency if the run has one, because such a run may have a fixed rate.
func (r transferred) speed() float64 {
	if r.P50 > 0 {
		return 1000 / r.P50
	}
	return r.thousands()
}

func (b *bench) addTransfer(stores []*store, section, name string, both []transferred) {
	least, most := targetThroughput, targetTransferCPU
	throughput, cpu := &judged{Target: &least, Least: true}, &judged{Target: &most}
	c := b.comparison(section, name)
	c.addBoth("MB/s", throughput, both, func(r transferred) float64 { return r.Bytes / r.Seconds / 1e6 })
	c.addBoth(recordsMeasure, nil, both, transferred.thousands)
	c.addBoth("CPU s/GB", cpu, both, func(r transferred) float64 { return r.ServerCPU / r.Bytes * 1e9 })
	c.addBoth("client's CPU s/GB", nil, both, func(r transferred) float64 { return r.ClientCPU / r.Bytes * 1e9 })
	c.addBoth("memory, MiB", nil, both, func(r transferred) float64 { return r.memory })
}

// addBoth takes one value out of what Muster had and, if it ran, Kafka.
func (c *comparison) addBoth(name string, ratio *judged, both []transferred, value func(transferred) float64) {
	var kafka *float64
	if len(both) > 1 {
		v := value(both[1])
		kafka = &v
	}
	c.measure(name, ratio).add(value(both[0]), kafka)
}
