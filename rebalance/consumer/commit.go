package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// committer commits the offsets of finished records: every CommitInterval for all deliveries,
// and once more before a partition is released. One goroutine makes all commits, so that the
// commits of a partition stay in order.
type committer struct {
	d      *driver
	asks   chan lastCommit
	orders chan *order
	veto   error // of Config.BeforeCommit; no commit follows it
}

// A failed commit to the registry is retried after a pause that doubles between these bounds.
const (
	minCommitPause = 100 * time.Millisecond
	maxCommitPause = time.Second
)

type lastCommit struct {
	o    *delivery
	done chan bool
}

func commitBackoff() pause.Backoff {
	return pause.Backoff{Min: minCommitPause, Max: maxCommitPause, Jitter: true}
}

func newCommitter(d *driver) *committer {
	return &committer{d: d, asks: make(chan lastCommit), orders: make(chan *order)}
}

func (c *committer) run() {
	tick := time.NewTicker(c.d.c.cfg.CommitInterval)
	defer tick.Stop()
	var waiting []lastCommit // final commits that have not succeeded yet
	arrived, obeyed := true, true
	backoff := commitBackoff()
	for {
		var retry <-chan time.Time
		if len(waiting) > 0 || !arrived || !obeyed {
			retry = time.After(c.d.storage.pause(&backoff))
		} else {
			backoff.Reset()
		}
		select {
		case <-c.d.ctx.Done():
			for _, w := range waiting {
				w.done <- false
			}
			return
		case o := <-c.orders:
			c.carryOut(o)
		case <-c.d.storage.changed:
			arrived = c.follow()
		case <-c.d.resets.changed:
			obeyed = c.obey()
		case <-tick.C:
			c.commit(c.d.table.all())
			waiting = c.settle(waiting) // the tick may come faster than the retry
			if !arrived {
				arrived = c.follow()
			}
			if !obeyed {
				obeyed = c.obey()
			}
		case ask := <-c.asks:
			waiting = c.settle(c.gather(append(waiting, ask)))
		case <-retry:
			waiting = c.settle(waiting)
			if !arrived {
				arrived = c.follow()
			}
			if !obeyed {
				obeyed = c.obey()
			}
		}
	}
}

// gather appends the other pending requests to list, so that partitions that are released
// together are committed together.
func (c *committer) gather(list []lastCommit) []lastCommit {
	for {
		select {
		case ask := <-c.asks:
			list = append(list, ask)
		default:
			return list
		}
	}
}

// settle makes one attempt at the final commits in list. It answers those that have succeeded
// or lost their partition, and returns the others.
func (c *committer) settle(list []lastCommit) (rest []lastCommit) {
	if len(list) == 0 {
		return nil
	}
	deliveries := make([]*delivery, len(list))
	for i, w := range list {
		deliveries[i] = w.o
	}
	failures := c.commit(deliveries)
	for _, w := range list {
		w.o.lastCommit.Store(new(failures[w.o]))
		switch {
		case !w.o.Alive():
			w.done <- false
		case w.o.dirty() && c.veto == nil:
			rest = append(rest, w)
		default:
			w.done <- true
		}
	}
	return rest
}

// last makes the final commit of a delivery whose worker has ended, and retries until it is
// stored. It returns false if the ownership ends first.
func (c *committer) last(o *delivery) bool {
	o.lastCommit.Store(new(error))
	ask := lastCommit{o, make(chan bool, 1)}
	select {
	case c.asks <- ask:
	case <-c.d.ctx.Done():
		return false
	}
	return <-ask.done
}

// dirty reports whether the finished offset differs from the committed one. An offset that
// the application has committed itself stays until it finishes another record.
func (o *delivery) dirty() bool {
	next, epoch, ordered := o.nextSince(o.ordered)
	if next == offsets.None || ordered {
		return false
	}
	// After a loss, the same offset may follow another record.
	epochChanged := epoch != o.committedEpoch && o.committedEpoch != offsets.Epoch{}
	return next != o.committed.Offset || epochChanged
}

// due returns the commit for a delivery, if one is due. With ManualCommit it only
// copies the application's last commit to a store that lacks it.
func (c *committer) due(o *delivery) (_ offsets.Commit, is bool) {
	switch {
	case !c.d.c.cfg.ManualCommit && o.dirty():
		next, epoch, _ := o.nextSince(o.ordered)
		return o.commitOf(next, epoch), true
	case c.owed(o):
		return o.commitOf(c.toCarry(o)), true
	}
	return offsets.Commit{}, false
}

func (o *delivery) commitOf(offset int64, epoch offsets.Epoch) offsets.Commit {
	return offsets.Commit{Partition: o.Partition, Offset: offset, Token: o.Token, Previous: o.committed.Revision, Epoch: epoch, TopicID: o.topicID()}
}

// commit tries once to commit the deliveries that are due and still owned. It returns the errors
// of those that have failed.
func (c *committer) commit(list []*delivery) map[*delivery]error {
	var commits []offsets.Commit
	var owners []*delivery
	for _, o := range list {
		if commit, due := c.due(o); due && o.Alive() {
			owners = append(owners, o)
			commits = append(commits, commit)
		}
	}
	outcomes, err := c.attempt(owners, commits)
	failures := map[*delivery]error{}
	for i, o := range owners {
		if i >= len(outcomes) {
			failures[o] = err
		} else if outcomes[i].Err != nil {
			failures[o] = outcomes[i].Err
		}
		err = cmp.Or(err, failures[o])
	}
	if errors.Is(err, registry.ErrStoreClosed) {
		c.d.log.Warn("commit failed", "partitions", len(failures), "error", err)
	} else if len(failures) > 0 && c.veto == nil && c.d.sessionContext().Err() == nil {
		c.d.log.Warn("commit failed, trying again", "partitions", len(failures), "error", err)
	}
	c.clearLostLogs(list)
	return failures
}

// attempt sends the commits once and records the outcomes. Only the committer's goroutine
// commits or switches stores.
func (c *committer) attempt(owners []*delivery, commits []offsets.Commit) ([]offsets.Outcome, error) {
	if len(commits) == 0 {
		return nil, nil
	}
	store, switches := c.d.storage.now()
	return c.attemptIn(store, switches, owners, commits)
}

func (c *committer) attemptIn(store offsets.Store, switches uint64, owners []*delivery, commits []offsets.Commit) ([]offsets.Outcome, error) {
	if err := c.askApplication(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(c.d.sessionContext(), c.d.storage.limit())
	defer cancel()
	outcomes, err := store.Commit(ctx, commits)
	c.d.countCommits(len(commits), outcomes)
	for i, out := range outcomes {
		c.enter(owners[i], commits[i], out, switches)
	}
	return outcomes, err
}

// askApplication calls Config.BeforeCommit, until that has failed once.
func (c *committer) askApplication() error {
	if before := c.d.c.cfg.BeforeCommit; before != nil && c.veto == nil {
		if err := before(); err != nil {
			c.veto = fmt.Errorf("the latest records are not committed: %w", err)
			c.d.fail(c.veto)
		}
	}
	return c.veto
}

func (c *committer) enter(o *delivery, commit offsets.Commit, out offsets.Outcome, switches uint64) {
	log := c.d.log.With("topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", commit.Offset)
	switch {
	case out.Stored:
		o.committed, o.ordered, o.carried = out.Now, offsets.None, switches
		o.committedEpoch = commit.Epoch
		if f := c.d.c.cfg.Listener.Committed; f != nil {
			f(o.Partition, commit.Offset)
		}
	case out.Fenced:
		log.Warn("commit was fenced", "token", o.Token)
		o.Fenced()
	case out.Err != nil:
		if out.Now.Revision != 0 {
			o.committed.Revision = out.Now.Revision // one of the two stores has the commit
		}
	case out.Now.Offset == commit.Offset:
		o.committed = out.Now // an earlier attempt, whose reply was lost
	default:
		// The offset has an unexpected revision. The cause is an earlier attempt of this
		// consumer, a writer without a token such as a Kafka 0.8 tool, or a newly added
		// store. The owner's offset wins, so the next attempt overwrites this revision.
		if out.Now.Offset != o.committed.Offset && o.carried == switches {
			log.Warn("somebody else wrote this offset; writing ours again", "theirs", out.Now.Offset, "rev", out.Now.Revision)
		}
		o.committed.Revision = out.Now.Revision
	}
}

// order is a commit that the application asked for.
type order struct {
	ctx  context.Context // bounds the attempts
	list []orderedOffset
	done chan struct{} // closed when every entry of list has its result
}

type orderedOffset struct {
	o                   *delivery
	offset              int64
	unlessIn            *extent // if not nil, only a committed offset outside it is replaced
	err                 error
	overwrites, retries int
}

// extent is the offsets at which a reader of a log can start.
type extent struct{ first, last int64 }

func (e extent) excludes(offset int64) bool {
	return offset != offsets.None && (offset < e.first || offset > e.last)
}

// replaceCommit commits offset for a consumer with ManualCommit, if the committed one is outside
// the log. The next owner would otherwise start elsewhere, and skip records that were delivered and
// not committed. log is nil if the caller has checked that. It returns false if the delivery ends first.
func (d *driver) replaceCommit(o *delivery, log *extent, offset int64) bool {
	if !d.c.cfg.ManualCommit || d.c.cfg.NoStartCommit {
		return true
	}
	for backoff := commitBackoff(); o.waiting(); backoff.Wait(o.Context()) {
		ord := &order{ctx: o.Context(), list: []orderedOffset{{o: o, offset: offset, unlessIn: log}}, done: make(chan struct{})}
		select {
		case d.commits.orders <- ord:
		case <-o.Context().Done():
			return false
		}
		<-ord.done
		if ord.list[0].err == nil {
			return true
		}
		d.warnings.Waiting("cannot commit the start, trying again", "error", ord.list[0].err)
	}
	return false
}

// orderTries bounds how often an order is tried when another writer keeps changing the
// offset.
const orderTries = 3

// carryOut commits an order, and retries failures up to Config.CommitRetries times.
func (c *committer) carryOut(ord *order) {
	defer close(ord.done)
	defer c.clearLostLogs(c.d.table.all()) // with ManualCommit, a release makes no commit that would
	ctx, cancel := context.WithCancel(ord.ctx)
	defer cancel()
	defer context.AfterFunc(c.d.ctx, cancel)()
	left := make([]*orderedOffset, len(ord.list))
	for i := range ord.list {
		left[i] = &ord.list[i]
	}
	for backoff := commitBackoff(); len(left) > 0; {
		left = c.orderOnce(left)
		if slices.ContainsFunc(left, func(l *orderedOffset) bool { return l.err != nil }) && !pause.Sleep(ctx, c.d.storage.pause(&backoff)) {
			for _, l := range left {
				l.err = cmp.Or(l.err, offsets.ErrOverwritten) // no error yet means that another writer came first
			}
			return
		}
	}
}

// orderOnce tries the commits once, and returns those that must be tried again.
func (c *committer) orderOnce(list []*orderedOffset) (again []*orderedOffset) {
	var commits []offsets.Commit
	var alive []*orderedOffset
	var owners []*delivery
	for _, l := range list {
		if !l.o.Alive() {
			l.err = ErrNotOwned
			continue
		}
		if needless := l.unlessIn != nil && !l.unlessIn.excludes(l.o.committed.Offset); needless || l.o.precedesReset(l.offset) {
			l.err = nil
			continue
		}
		alive, owners = append(alive, l), append(owners, l.o)
		commits = append(commits, l.o.commitOf(l.offset, l.o.epochBefore(l.offset)))
	}
	next := make([]int64, len(owners))
	for i, o := range owners {
		next[i] = o.next.Load()
	}
	outcomes, err := c.attempt(owners, commits)
	for i, l := range alive {
		if i >= len(outcomes) {
			outcomes = append(outcomes, offsets.Outcome{Err: err})
		}
		switch out := outcomes[i]; {
		case out.Fenced:
			l.err = ErrNotOwned
		case out.Err != nil:
			l.err = fmt.Errorf("commit %s: %w", safetext.Partition(l.o.Partition.Topic, l.o.Partition.Number), out.Err)
			l.retries++
			if l.retries <= c.d.c.cfg.CommitRetries && mayPass(out.Err) {
				again = append(again, l)
			}
		case out.Stored, out.Now.Offset == l.offset:
			l.err = nil
			l.o.ordered = next[i]
			if !c.d.c.cfg.ManualCommit {
				l.o.finishBelow(l.offset)
			}
		default:
			l.err = nil
			l.overwrites++
			if l.overwrites == orderTries {
				l.err = offsets.ErrOverwritten
				continue
			}
			again = append(again, l)
		}
	}
	return again
}

func isDenial(err error) bool {
	return errors.Is(err, registry.ErrPermission) || client.IsDenial(err)
}

// mayPass reports whether a retry may succeed.
func mayPass(err error) bool {
	if errors.Is(err, registry.ErrStoreClosed) {
		return false
	}
	var code *kerr.Error
	return !errors.As(err, &code) || code.Retriable
}
