package broker

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// A sim runs whole daemons in virtual time. One daemon keeps the offsets topic on disk, and three
// keep it in the registry. Rules can delay or fail these events of a daemon:
//
//	request peer NAME, request client NAME   a request is about to reach it
//	reply peer NAME, reply client NAME       its response is on the way
//	file OPERATION DIRECTORY                 see storage.Op
//	registry, watch KEY                      it calls the registry, or hears of a key
//	sync                                     it makes records of topic "out" durable
//	store                                    it makes records of an internal topic durable
//	confirm                                  the registry has stored them, and says so
//
// Do not delay "file" or "registry". Their callers may hold a mutex, and virtual time stands still
// while a goroutine waits for one.
//
// The seed chooses the faults, but not the order of goroutines, so a failure may need several runs.
// LOG=1 prints the daemons' logs and the clients' requests.
type sim struct {
	t     *testing.T
	seed  uint64
	log   *slog.Logger
	store *memory.Store
	nodes []*simNode
	work  sync.WaitGroup

	mu      sync.Mutex
	random  *rand.Rand
	rules   []*simRule
	echoes  []func()       // each repeats a request or registry write that may safely arrive late
	routes  map[string]int // the node that last served a name
	groups  []string       // a transaction commits its offset to each
	history []*simTransaction
}

type simNode struct {
	dir  string
	boot atomic.Pointer[simBoot]
}

// A simBoot is a daemon from its start to its power cut, after which nothing gets out of it.
type simBoot struct {
	registry.Store
	sim    *sim
	node   int
	daemon *Daemon
	up     atomic.Bool // daemon is set
	ln     *pipeListener
	power  context.Context
	cut    func() *storage.MemFS // returns what is left on the disk
}

const (
	simTimeout    = 20 * time.Second // the longest of a transaction
	simExpiration = 40 * time.Second
	anyNode       = -1
)

var errInjected = errors.New("injected fault")

// simulate runs a schedule of transactions and checks its result.
func simulate(t *testing.T, daemons int, seed uint64, schedule func(*sim)) {
	runSim(t, daemons, seed, storage.NewMemFS, func(s *sim) { schedule(s); s.check() })
}

// realFiles is the disk for schedules that delete logs or set them aside, which bypasses storage.FS.
// A power cut then loses nothing, like kill -9.
func realFiles() *storage.MemFS { return nil }

// runSim starts the daemons and runs a schedule. The bubble fails if a goroutine is left.
func runSim(t *testing.T, daemons int, seed uint64, newDisk func() *storage.MemFS, schedule func(*sim)) {
	bubble.Test(t, func(t *testing.T) {
		s := &sim{t: t, seed: seed, log: soak.Logger(t), store: memory.New(), random: rand.New(rand.NewPCG(seed, 0)), routes: map[string]int{}}
		for range daemons {
			s.nodes = append(s.nodes, &simNode{dir: scratch.Dir(t)})
		}
		t.Cleanup(s.work.Wait)
		for n := range s.nodes {
			t.Cleanup(func() { s.stop(n) })
			s.start(n, newDisk())
		}
		time.Sleep(time.Second)
		s.createTopic("in", simJobs)
		s.createTopic("out", simOutputs)
		s.groups = []string{s.nameAt(1%daemons, "g"), s.nameAt(2%daemons, "h")}
		schedule(s)
	})
}

func (s *sim) errorf(format string, args ...any) {
	s.t.Helper()
	s.t.Errorf("SEED=%d, at %s: "+format, append([]any{s.seed, time.Now().UTC().Format("04:05.000")}, args...)...)
}

func (s *sim) intN(n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.random.IntN(n)
}

func (s *sim) upTo(d time.Duration) time.Duration { return d * time.Duration(1+s.intN(1000)) / 1000 }

func (s *sim) start(n int, disk *storage.MemFS) {
	power, off := context.WithCancel(context.Background())
	b := &simBoot{Store: s.store, sim: s, node: n, ln: newPipeListener(), power: power}
	b.cut = sync.OnceValue(func() *storage.MemFS {
		off()
		s.log.Info("power cut", "node", n)
		if disk == nil {
			return nil
		}
		return disk.CrashClone(uint64(s.intN(1 << 30)))
	})
	b.ln.port = n + 1
	b.ln.dialPeer = func(_ context.Context, addr string) (net.Conn, error) {
		return s.dial(power, "peer", int(netip.MustParseAddrPort(addr).Port())-1)
	}
	s.nodes[n].boot.Store(b)
	files := &storage.FaultFS{FS: disk, Before: b.beforeFile}
	if disk == nil {
		files.FS = storage.OS{}
	}
	var err error
	b.daemon, err = startVirtual(configWith(func(c *Config) {
		c.ID = int32(n)
		c.DataDir = s.nodes[n].dir
		c.FS = files
		c.GroupShareMinRecordLockDuration = time.Second
		c.DeadLetterTopicPrefix = "dlq."
		c.GroupConsumerHeartbeatHold = 5 * time.Second
		c.OffsetsTopicPartitions = 3
		c.OffsetMetadataMaxBytes = 10_000
		c.TransactionalIDExpiration = simExpiration
		c.Logger = s.log.With("node", n)
	}), b, b.ln)
	if err != nil {
		s.t.Fatalf("start daemon %d: %v", n, err)
	}
	b.up.Store(true)
}

func (s *sim) boot(n int) *simBoot { return s.nodes[n].boot.Load() }

func (s *sim) stop(n int) *storage.MemFS {
	b := s.boot(n)
	disk := b.cut()
	if b.daemon != nil {
		_ = b.daemon.Close() // it can reach neither disk nor registry
	}
	return disk
}

func (s *sim) reboot(n int) { s.start(n, s.stop(n)) }

// A simRule acts on the events whose names have a prefix.
type simRule struct {
	node   int
	prefix string
	act    func(ctx context.Context, event string) error
}

func (s *sim) on(node int, prefix string, act func(ctx context.Context, event string) error) (remove func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	rule := &simRule{node, prefix, act}
	s.rules = append(s.rules, rule)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.rules = slices.DeleteFunc(slices.Clone(s.rules), func(r *simRule) bool { return r == rule })
	}
}

func (s *sim) fail(node int, prefix string) (heal func()) {
	return s.on(node, prefix, func(context.Context, string) error { return errInjected })
}

func (s *sim) delay(node int, prefix string, d time.Duration) (remove func()) {
	return s.on(node, prefix, func(ctx context.Context, _ string) error { pause.Sleep(ctx, d); return nil })
}

// fill refuses the appends to some logs, which unlike a failed log stay in use.
func (s *sim) fill(node int, prefix string) (heal func()) {
	return s.on(node, "file write "+prefix, func(context.Context, string) error { return syscall.ENOSPC })
}

// fillIdle is fill for a test that needs the next append to fail. A busy log would buffer it.
func (s *sim) fillIdle(node int, prefix string) (heal func()) {
	time.Sleep(20 * time.Millisecond)
	return s.fill(node, prefix)
}

// hold lets some events pass, and delays the others. Its release reports whether there were any.
func (s *sim) hold(node int, prefix string, pass int32) (release func() bool) {
	var seen atomic.Int32
	released := make(chan struct{})
	remove := s.on(node, prefix, func(ctx context.Context, _ string) error {
		if seen.Add(1) > pass {
			select {
			case <-released:
			case <-ctx.Done():
			}
		}
		return nil
	})
	return func() bool { remove(); close(released); return seen.Load() > pass }
}

// depose ends a daemon's session without its knowledge, and cuts it off from the registry.
func (s *sim) depose(n int) (heal func()) {
	connect, release := s.fail(n, "registry"), s.hold(n, "watch", 0)
	s.log.Info("deposed", "node", n)
	s.store.Expire(s.boot(n).daemon.dir.Lease())
	return func() { connect(); release() }
}

func (b *simBoot) event(name string) error {
	b.sim.mu.Lock()
	rules := b.sim.rules
	b.sim.mu.Unlock()
	for _, r := range rules {
		if b.power.Err() == nil && (r.node == b.node || r.node == anyNode) && strings.HasPrefix(name, r.prefix) {
			if err := r.act(b.power, name); err != nil {
				return err
			}
		}
	}
	if b.power.Err() != nil {
		return errInjected
	}
	return nil
}

func (b *simBoot) beforeFile(op storage.Op, name string) error {
	if err := b.event("file " + string(op) + " " + filepath.Base(filepath.Dir(name))); err != nil || op != storage.OpSync {
		return err
	}
	switch stack := callers(); { // other syncs, such as those of a recovery, hold mutexes
	case strings.Contains(stack, "(*Journal).writeFrame"):
		return b.event("store")
	case strings.Contains(name, "/out-") && strings.Contains(stack, "(*Log).syncLoop"):
		return b.event("sync")
	}
	return nil
}

// callers names the functions on the stack. debug.Stack would take most of a sync's time.
func callers() string {
	var pcs [32]uintptr
	var names strings.Builder
	frames := runtime.CallersFrames(pcs[:runtime.Callers(2, pcs[:])])
	for {
		frame, more := frames.Next()
		names.WriteString(frame.Function)
		if !more {
			return names.String()
		}
	}
}

func (b *simBoot) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if err := b.event("registry"); err != nil {
		return registry.TxnResult{}, err
	}
	if !writesTransactions(&t) {
		return b.Store.Txn(ctx, t)
	}
	if err := b.event("store"); err != nil {
		b.sim.addEcho(func() { _, _ = b.Store.Txn(context.Background(), t) }) // nobody waits for it
		return registry.TxnResult{}, err
	}
	res, err := b.Store.Txn(ctx, t)
	return res, cmp.Or(err, b.event("confirm"))
}

func writesTransactions(t *registry.Txn) bool {
	return t != nil && slices.ContainsFunc(t.Then, func(op registry.Op) bool { return isTransactionKey(op.Key) || writesTransactions(op.Txn) })
}

func isTransactionKey(key string) bool {
	return strings.Contains(key, "/transactions/") || strings.Contains(key, "/pending/")
}

func (b *simBoot) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if err := b.event("registry"); err != nil {
		return registry.RangeResult{}, err
	}
	return b.Store.Range(ctx, r)
}

func (b *simBoot) Revoke(ctx context.Context, id registry.LeaseID) error {
	if err := b.event("registry"); err != nil {
		return err
	}
	return b.Store.Revoke(ctx, id)
}

// Watch leaves out the keys whose event fails.
func (b *simBoot) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	in, out := b.Store.Watch(ctx, prefix, from, hints...), make(chan registry.WatchResponse)
	b.sim.work.Go(func() {
		defer close(out)
		for res := range in {
			res.Events = slices.DeleteFunc(slices.Clone(res.Events), func(e registry.Event) bool { return b.event("watch "+e.KV.Key) != nil })
			select {
			case out <- res:
			case <-ctx.Done():
			}
		}
	})
	return out
}

// dial connects a sender, which has power while ctx lasts, to a node. A failed event breaks the connection.
func (s *sim) dial(ctx context.Context, sender string, node int) (net.Conn, error) {
	b := s.boot(node)
	if ctx.Err() != nil || b.power.Err() != nil {
		return nil, syscall.ECONNREFUSED
	}
	server, err := b.ln.Dial()
	if err != nil {
		return nil, err
	}
	conn, client := net.Pipe()
	hangUp := func() { client.Close(); server.Close() }
	relay := func(from, to net.Conn, event func(frame []byte) string) {
		defer hangUp()
		defer context.AfterFunc(b.power, hangUp)()
		for {
			frame, err := readSimFrame(from)
			if err != nil || ctx.Err() != nil || b.event(event(frame)) != nil {
				return
			}
			if _, err := to.Write(frame); err != nil {
				return
			}
		}
	}
	unanswered := make(chan string, 64)
	s.work.Go(func() { relay(server, client, func([]byte) string { return "reply " + <-unanswered }) })
	s.work.Go(func() {
		relay(client, server, func(frame []byte) string {
			key, version := kmsg.Key(binary.BigEndian.Uint16(frame[4:])), binary.BigEndian.Uint16(frame[6:])
			// The first protocol cannot tell a late EndTxn or TxnOffsetCommit from one of the next transaction.
			safe := key == kmsg.Produce || key == kmsg.WriteTxnMarkers || key >= kmsg.AddPartitionsToTxn && key <= kmsg.TxnOffsetCommit && version >= 5
			changesShares := sender == "peer" && (key == kmsg.InitializeShareGroupState || key == kmsg.DeleteShareGroupState)
			if (safe || changesShares) && sender != "echo" {
				s.addEcho(func() { s.exchange("echo", node, frame) })
			}
			unanswered <- sender + " " + key.Name()
			return "request " + sender + " " + key.Name()
		})
	})
	return conn, nil
}

func (s *sim) addEcho(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.echoes = append(s.echoes, f)
}

func (s *sim) takeEchoes() (list []func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	list, s.echoes = s.echoes, nil
	return list
}

// exchange sends a frame on a new connection, and returns the response or nil.
func (s *sim) exchange(sender string, node int, frame []byte) []byte {
	conn, err := s.dial(s.t.Context(), sender, node)
	if err != nil {
		return nil
	}
	defer conn.Close()
	defer time.AfterFunc(simPatience, func() { conn.Close() }).Stop()
	_, _ = conn.Write(frame) // the read fails too
	frame, _ = readSimFrame(conn)
	return frame
}

func readSimFrame(r io.Reader) ([]byte, error) {
	frame := make([]byte, 4)
	if _, err := io.ReadFull(r, frame); err != nil {
		return nil, err
	}
	frame = append(frame, make([]byte, binary.BigEndian.Uint32(frame))...)
	if _, err := io.ReadFull(r, frame[4:]); err != nil {
		return nil, err
	}
	return frame, nil
}

// disturb delays all messages and durable writes, a few beyond their timeouts, and fails some.
func (s *sim) disturb() (calm func()) {
	var removes []func()
	for _, prefix := range []string{"request", "reply", "file sync", "sync", "store", "confirm"} {
		rarity := 50 << s.intN(5)
		removes = append(removes, s.on(anyNode, prefix, func(ctx context.Context, _ string) error {
			limit := 10 * time.Millisecond
			if s.intN(4*rarity) == 0 {
				limit = 8 * time.Second
			}
			if prefix != "file sync" && !pause.Sleep(ctx, s.upTo(limit)) || s.intN(rarity) == 0 {
				return errInjected
			}
			return nil
		}))
	}
	return func() {
		for _, remove := range removes {
			remove()
		}
	}
}
