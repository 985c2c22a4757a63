package proxymember

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

const (
	// leaseTTL outlasts any outage of a coordinator. The lease is there because members ignore a
	// registration without one.
	leaseTTL   = 7 * 24 * time.Hour
	renewEvery = time.Hour
	// roundTimeout lets a round hand over many thousands of partitions.
	roundTimeout = time.Minute
)

var errChanged = errors.New("the group's keys or its coordinator changed meanwhile")

// driver carries out the steps of one group.
type driver struct {
	opts *Options
	name string
	log  *slog.Logger

	term Term
	*memory
	renewed time.Time
	pruneAt uint64 // number of entries
}

func newDriver(o *Options, name string) *driver {
	return &driver{opts: o, name: name, log: o.Logger.With("group", name)}
}

// converge runs rounds until the group must wait, or needs no driver any more.
func (d *driver) converge(ctx context.Context) (done bool, err error) {
	for {
		if last, err := d.round(ctx); err != nil || last != stepAgain {
			return err == nil && last == stepDone, err
		}
	}
}

// round takes steps until one changes the registry. It returns stepWait, stepDone or stepAgain.
func (d *driver) round(ctx context.Context) (step, error) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	s, err := d.read(ctx)
	m := d.term.Machine
	var unaligned error
	for err == nil {
		switch next, changes := s.next(); next {
		case stepSteer:
			err = d.steer(ctx, s)
		case stepAlign:
			list := s.handovers()
			unaligned = s.noteAligned(list, d.opts.Align(ctx, d.name, list))
		case stepMix:
			return stepWait, d.mix(ctx, s)
		case stepUnmix:
			return stepAgain, d.term.Do(ctx, func(now time.Time) group.Output { return m.Unmix(d.name, s.protocol.Key != "", now) })
		case stepEvict:
			return stepWait, d.term.Do(ctx, func(now time.Time) group.Output { return m.Evict(d.name, now) })
		case stepReclaim:
			return stepWait, d.term.Do(ctx, func(now time.Time) group.Output { return m.Audit(d.name, false, now) })
		case stepWrite:
			return stepAgain, d.write(ctx, s, changes)
		case stepDismantle:
			return stepAgain, d.dismantle(ctx, s, changes[0])
		case stepClose:
			return stepAgain, d.closeGroup(ctx, s, changes[0])
		case stepTidy:
			return stepAgain, d.tidy(ctx, changes)
		case stepDone:
			d.revoke(ctx)
			return next, nil
		case stepWait:
			return next, errors.Join(unaligned, d.maintain(ctx, s))
		case stepAgain:
			return next, nil
		}
	}
	return stepWait, err
}

// read reads the group before its keys. If it is mixed, only this driver changes its protocol key.
func (d *driver) read(ctx context.Context) (*state, error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	term, err := d.opts.Term(ctx, d.name)
	if err != nil {
		return nil, err
	}
	if root, paths := d.opts.Root, d.opts.Root.Group(d.name); term.Machine != d.term.Machine {
		d.renewed, d.pruneAt = time.Time{}, 0
		d.memory = &memory{root: root, paths: paths, reader: rebalance.NewReader(root, paths, ""),
			aligned: map[registry.Partition]int64{}, chronicle: chronicle{departed: map[string]string{}}}
	}
	d.term = term
	lineup, err := d.lineupAfter(ctx, func(time.Time) group.Output { return group.Output{} })
	if err != nil {
		return nil, err
	}
	res, err := d.opts.Store.Txn(ctx, registry.Txn{Then: readOps(d.paths)})
	if err != nil {
		return nil, fmt.Errorf("read the group's keys: %w", err)
	}
	cluster, err := d.opts.Roster.Keys(ctx, true)
	if err != nil {
		return nil, err
	}
	s := newState(d.memory, lineup, res, cluster, time.Now())
	d.limitPuts(ctx, s)
	return s, nil
}

// limitPuts sets s.maxPuts by the number of keys that the stand-ins have or are due.
func (d *driver) limitPuts(ctx context.Context, s *state) {
	keys := len(s.lineup.Members) + max(len(s.owners)-s.foreignOwners, len(s.held), len(s.due))
	s.maxPuts = registry.MaxTxnOps
	if registry.NeedsShortTxns(ctx, d.opts.Store, keys) {
		s.maxPuts = registry.MaxLeasePuts(keys)
	}
}

func (d *driver) lineupAfter(ctx context.Context, event func(time.Time) group.Output) (group.Lineup, error) {
	var lineup group.Lineup
	m := d.term.Machine
	err := d.term.Do(ctx, func(now time.Time) group.Output {
		out := event(now)
		lineup = m.Lineup(d.name)
		return out
	})
	if err != nil {
		return group.Lineup{}, fmt.Errorf("read the group's members: %w", err)
	}
	return lineup, nil
}

// steer also reads the group again, because members could take partitions until then.
func (d *driver) steer(ctx context.Context, s *state) error {
	m, epoch, shares, ending := d.term.Machine, s.lineup.Epoch, s.divide(), !s.wanted()
	lineup, err := d.lineupAfter(ctx, func(now time.Time) group.Output { return m.Steer(d.name, epoch, shares, ending, now) })
	if err == nil {
		s.setLineup(lineup)
		d.limitPuts(ctx, s)
	}
	return err
}

func (d *driver) mix(ctx context.Context, s *state) error {
	var refusal error
	m := d.term.Machine
	err := d.term.Do(ctx, func(now time.Time) (out group.Output) {
		out, refusal = m.Mix(d.name, now)
		return out
	})
	if err != nil || refusal == nil {
		return err
	}
	d.log.Warn("registration refused", "error", refusal)
	return d.tidy(ctx, s.refuseRequests(refusal))
}

// commit runs a transaction on condition that this daemon still coordinates the group.
func (d *driver) commit(ctx context.Context, t registry.Txn) (revision int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	t.If = slices.Concat(t.If, d.term.Lead)
	switch res, err := d.opts.Store.Txn(ctx, t); {
	case err != nil:
		return 0, fmt.Errorf("write the group's keys: %w", err)
	case !res.Succeeded:
		return 0, errChanged
	default:
		return res.Revision, nil
	}
}

func (d *driver) tidy(ctx context.Context, changes []registry.Txn) error {
	t, _ := pack(changes, registry.MaxTxnOps) // the next round takes the others
	_, err := d.commit(ctx, t)
	return err
}

// fenced commits t with a change of the mixed key, so that no earlier transaction can follow it.
func (d *driver) fenced(ctx context.Context, s *state, t registry.Txn, op registry.Op) (err error) {
	t.If, t.Then = append(t.If, unchanged(s.mixed, op.Key)), append(t.Then, op)
	d.fence, err = d.commit(ctx, t)
	s.mixed.ModRevision = d.fence
	if errors.Is(err, registry.ErrLeaseNotFound) {
		d.lease = 0
	}
	return err
}

func (d *driver) write(ctx context.Context, s *state, changes []registry.Txn) error {
	if d.lease == 0 {
		limited, cancel := context.WithTimeout(ctx, registration.CallTimeout)
		defer cancel()
		lease, err := d.opts.Store.Grant(limited, leaseTTL)
		if err != nil {
			return fmt.Errorf("get a lease for the proxy members: %w", err)
		}
		d.lease, d.renewed = lease.ID, time.Now()
	}
	value, err := registry.Encode(record{Version: 1, Topics: s.shared})
	for err == nil && len(changes) > 0 {
		var t registry.Txn
		t, changes = pack(changes, s.maxPuts)
		err = d.fenced(ctx, s, t, registry.Put(d.paths.Mixed(), value, d.lease))
	}
	if err == nil && s.mixed.Key == "" {
		d.log.Info("group is mixed: its Kafka clients get proxy members in the registry")
	}
	return err
}

// closeGroup first hands over what only members in the registry have read. A Kafka client that
// subscribes to it later looks only in the topic.
func (d *driver) closeGroup(ctx context.Context, s *state, t registry.Txn) error {
	limited, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	kvs, _, err := registry.List(limited, d.opts.Store, d.paths.Offsets(), 0)
	if err != nil {
		return fmt.Errorf("read the group's offsets: %w", err)
	}
	if err := cmp.Or(d.opts.Align(ctx, d.name, s.unowned(kvs))...); err != nil {
		return err
	}
	return d.dismantle(ctx, s, t)
}

func (d *driver) dismantle(ctx context.Context, s *state, t registry.Txn) error {
	if err := d.fenced(ctx, s, t, registry.Delete(d.paths.Mixed())); err != nil {
		return err
	}
	d.log.Info("group is no longer mixed")
	d.revoke(ctx)
	return nil
}

// revoke ends the lease. That cannot be fenced, so the mixed key must be gone, by which another
// coordinator would find the lease.
func (d *driver) revoke(ctx context.Context) {
	if d.lease == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	if err := d.opts.Store.Revoke(ctx, d.lease); err != nil && !errors.Is(err, registry.ErrLeaseNotFound) {
		d.log.Warn("the lease of the proxy members is left to expire", "error", err)
	}
	d.lease = 0
}

// maintain renews the lease and trims the history, when that is due.
func (d *driver) maintain(ctx context.Context, s *state) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	if s.mixed.Lease != 0 && time.Since(d.renewed) >= renewEvery {
		stream, err := d.opts.Store.KeepAlive(ctx, s.mixed.Lease)
		if err == nil {
			err = stream.Send()
		}
		if err == nil {
			_, err = stream.Recv()
		}
		if err != nil {
			return fmt.Errorf("renew the lease of the proxy members: %w", err)
		}
		d.renewed = time.Now()
	}
	if d.entries <= d.pruneAt {
		return nil
	}
	d.pruneAt = d.entries + pruneEvery
	return history.Prune(ctx, d.opts.Store, d.paths, 0)
}
