package cutovercoord

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/registry"
)

const (
	probeEvery = 2 * time.Second
	// probeLimit is how long the old ZooKeeper may be silent before its session is replaced.
	probeLimit = 10 * time.Second
)

// ZooKeeper is a session in the old ZooKeeper; see oldzk.Conn.
type ZooKeeper interface {
	oldzk.Reader
	Unrooted() oldzk.Reader
	Watch(path string, changed func()) ([]string, error)
	Touch(path string) (version int32, err error)
	Multi(ops ...oldzk.Op) error
	CheckRights(group string, offsets bool) error
	Close()
}

// Options configure a Coordinator. All fields are required.
type Options struct {
	BrokerID int32
	// ClusterID returns the id of Muster's cluster.
	ClusterID func() string
	// Fill gives a group the start of the log in each partition that it cannot have read; see copier.Copier.FillAtTake.
	Fill func(ctx context.Context, group string, take cutover.Take) error
	// Audit compares a group's offsets in the registry with the logs; see copier.Copier.Audit.
	Audit func(ctx context.Context, group string) cutover.Findings
	// AuditReturn is Audit before a return; see copier.Copier.AuditReturn.
	AuditReturn func(ctx context.Context, group string) cutover.Findings
	// ClientsAtKafka names the consumers that read the group at Kafka; see copier.Copier.ClientsAtKafka.
	ClientsAtKafka func(ctx context.Context, group string) (string, error)
	// Address is --zookeeper-from, or empty.
	Address string
	// Dial opens a session there; see the function Dial.
	Dial func(context.Context) (ZooKeeper, error)
	// Release ends the hold on a group in Kafka, if there is one. It fails with groupapi.ErrInUse
	// while the group has members here.
	Release func(ctx context.Context, group string) error
	// Session returns the daemon's newest session.
	Session func() *registry.Session
	// NoteAttempt gets the outcomes of the work that no group's report shows; see upstream.Cluster.NoteAttempt.
	NoteAttempt func(retrylog.Subject, error)

	Store registry.Store
	// ViewStore is Store, but it may omit the keys that Keep rejects.
	ViewStore registry.Store
	Root      registry.Root
	Metrics   prometheus.Registerer
	Logger    *slog.Logger
}

// A Coordinator moves groups while its daemon is elected.
type Coordinator struct {
	opts  Options
	paths cutover.Paths
	log   *slog.Logger
	moves *prometheus.CounterVec

	census *prometheus.GaugeVec
}

// New returns a Coordinator. It starts nothing.
func New(o Options) *Coordinator {
	return &Coordinator{opts: o, paths: cutover.In(o.Root), log: o.Logger,
		census: metric.Gauges(o.Metrics, "cutover_groups", "Groups, by the side that has them.", "state"),
		moves:  metric.CountersBy(o.Metrics, "cutover_moves_total", "Groups that this daemon has moved between the old ZooKeeper and Muster.", "to", "muster", "zookeeper")}
}

// Dial opens a session in the ZooKeeper of the Kafka with the given cluster id, and refuses any other.
func Dial(ctx context.Context, address string, login oldzk.Login, kafkaID string) (ZooKeeper, error) {
	conn, err := oldzk.Dial(ctx, address, login)
	if err != nil {
		return nil, err
	}
	limited, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	defer context.AfterFunc(limited, conn.Close)()
	if err := conn.CheckKafka(kafkaID); err != nil {
		conn.Close()
		return nil, fmt.Errorf("ZooKeeper %s: %w", address, err)
	}
	return conn, nil
}

// Announce makes the daemon's Source agree with its flag. It checks a new address first. One that
// the daemon has used before need not answer, because the groups that are here do not depend on it.
func (c *Coordinator) Announce(ctx context.Context) error {
	key := c.paths.Source(c.opts.BrokerID)
	kv, _, err := registry.GetKey(ctx, c.opts.Store, key)
	if err != nil {
		return fmt.Errorf("read %s: %w", key, err)
	}
	op := cutover.Put(key, cutover.Source{Version: 1, Address: c.opts.Address}, 0)
	switch {
	case c.opts.Address == "" && kv == nil, kv != nil && bytes.Equal(kv.Value, op.Value):
		return nil
	case c.opts.Address == "":
		op = c.paths.DeleteSource(c.opts.BrokerID)
		c.log.Info("--zookeeper-from is gone; once no daemon has it, the groups that have not moved from the old ZooKeeper wait, and all others start without it")
	default:
		session, err := c.opts.Dial(ctx)
		if err != nil {
			return fmt.Errorf("--zookeeper-from: %w", err)
		}
		defer session.Close()
		defer context.AfterFunc(ctx, session.Close)()
		if err := c.firstCensus(ctx, session); err != nil {
			return fmt.Errorf("--zookeeper-from: %w", err)
		}
	}
	if _, err := c.opts.Store.Txn(ctx, registry.Txn{Then: []registry.Op{op}}); err != nil {
		return fmt.Errorf("write %s: %w", key, err)
	}
	return nil
}

// Run takes part in the election until ctx ends. It returns at once without an Address.
func (c *Coordinator) Run(ctx context.Context) {
	for ok := c.opts.Address != ""; ok; ok = pause.Sleep(ctx, maxRetry/4) {
		if err := c.campaign(ctx); err != nil {
			c.noteAttempt(ctx, starting, err)
		}
	}
}

// These subjects are the coordinator's work for all groups, in the reports of lasting failures.
var (
	starting  = retrylog.Work("starting to coordinate the cut-over")
	searching = retrylog.Work("searching the old ZooKeeper for blockers")
	counting  = retrylog.Work("listing the groups of the old ZooKeeper")
)

// noteAttempt notes the outcome of work that the coordinator repeats, unless ctx has cut that work short.
func (c *Coordinator) noteAttempt(ctx context.Context, s retrylog.Subject, err error) {
	if ctx.Err() == nil {
		c.opts.NoteAttempt(s, err)
	}
}

func (c *Coordinator) campaign(ctx context.Context) error {
	session := c.opts.Session()
	return cutover.Lead(ctx, session, c.paths.Coordinator(), c.opts.BrokerID, func(ctx context.Context, own *registry.Ownership) error {
		c.log.Info("coordinating the cut-over", "zookeeper", c.opts.Address)
		return c.runTerm(ctx, own, session.Lease())
	})
}

// keepSession keeps a session in the old ZooKeeper until ctx ends.
func (t *term) keepSession(ctx context.Context) {
	for ok := true; ok; ok = pause.Sleep(ctx, maxRetry/4) {
		session, err := t.opts.Dial(ctx)
		if err == nil {
			t.setSession(session, nil)
			var search sync.WaitGroup
			open, closed := context.WithCancel(ctx)
			search.Go(func() {
				for again := true; again; {
					err := t.findBlockers(session)
					t.noteAttempt(open, searching, err)
					again = err != nil && pause.Sleep(open, probeLimit)
				}
			})
			search.Go(func() { t.keepCensus(open, session) })
			t.probe(ctx, session)
			closed()
			search.Wait()
			t.setSession(nil, nil)
		} else if ctx.Err() == nil {
			t.setSession(nil, err)
			t.publishOutage(ctx, err)
		}
	}
}

// findBlockers wakes the groups that have a blocker. After a restore the registry may not know them,
// and their consumers in the old ZooKeeper would wait for ever.
func (t *term) findBlockers(session ZooKeeper) error {
	names, err := oldzk.List(session, "/consumers")
	return cmp.Or(err, oldzk.Each(len(names), func(i int) error {
		switch _, _, err := session.Get("/consumers/" + names[i] + "/ids/" + cutover.BlockerID(names[i])); {
		case errors.Is(err, zk.ErrNoNode), errors.Is(err, zk.ErrNoAuth): // the daemons cannot have written there
			return nil
		case err != nil:
			return err
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.wakeLocked(names[i]).found = true
		return nil
	}))
}

// probe returns, and closes the session, when it fails to answer.
func (t *term) probe(ctx context.Context, session ZooKeeper) {
	defer session.Close()
	defer context.AfterFunc(ctx, session.Close)()
	for ok := true; ok; ok = pause.Sleep(ctx, probeEvery) {
		t.publishOutage(ctx, nil)
		watchdog := time.AfterFunc(probeLimit, session.Close)
		_, _, err := session.Get("/cluster/id")
		watchdog.Stop()
		if err != nil {
			return
		}
	}
}

func (t *term) setSession(session ZooKeeper, outage error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if session != nil || outage != nil && t.outage == nil {
		defer t.wakeAllLocked()
	}
	t.session, t.outage = session, outage
}

// publishOutage writes or deletes the key, if it differs. After a failure the next call does.
func (t *term) publishOutage(ctx context.Context, outage error) {
	kv, exists := t.view.Snapshot().Get(viewCutover, t.paths.Outage())
	op := registry.Delete(t.paths.Outage())
	if outage != nil {
		op = registry.Put(op.Key, []byte(safetext.Abridge(outage.Error(), maxReason)), t.lease)
	}
	if string(kv.Value) == string(op.Value) && exists == (outage != nil) && kv.Lease == op.Lease {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if _, err := t.opts.Store.Txn(ctx, registry.Txn{If: []registry.Cond{t.own.Fence()}, Then: []registry.Op{op}}); err != nil {
		return
	}
	if outage != nil {
		t.log.Warn("groups that are not at Muster yet wait for the old ZooKeeper; if it is switched off, remove --zookeeper-from, so that new groups can start; muster cutover status then names those that still wait", "error", outage)
	} else {
		t.log.Info("the old ZooKeeper answers again")
	}
}
