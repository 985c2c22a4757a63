// Package pausedrain carries out an operator's orders for a group: it pauses and resumes partitions, and
// drains members and hosts. Package placement has the record that it edits.
//
// Each order is one compare-and-swap of that record, together with an entry in the group's history.
// The write fails if a member has registered since the decision, so no member that cannot obey is
// overlooked. A claim is conditional on the record. Once the owner key of a paused partition is
// gone, no member that obeys can therefore deliver it.
package pausedrain

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/registry"
)

// An Operator gives orders in the name of one person.
type Operator struct {
	Store registry.Store
	Root  registry.Root
	Order placement.Order
	// Wait bounds the wait for the members. With 0 an order returns once it is stored.
	Wait time.Duration
}

// A Result is what an order has done in one group.
type Result struct {
	Group   string `json:"group"`
	Subject string `json:"subject"`
	// Changed is false if the group's pauses and drains were already as ordered.
	Changed bool `json:"changed"`
	// Members are the live members that a drain or its end concerns.
	Members []string `json:"members"`
	// Reservations are the members whose reserved places have ended.
	Reservations []string `json:"reservations_ended"`
	// Pending says what the members had yet to do when the wait ended.
	Pending []string `json:"pending"`
	// Error is nil unless the order was refused, or the members have not followed it in time.
	Error *string `json:"error"`

	Record  placement.Record `json:"-"` // after the order
	Stored  bool             `json:"-"` // the order was not refused
	Notices []string         `json:"-"`
}

// Pause pauses the scopes, or with none the whole group. It waits until their owners have released them.
func (s Operator) Pause(ctx context.Context, name string, scopes []placement.Scope) (Result, error) {
	r, _, err := s.give(ctx, name, nil, func(g *group) (change, error) {
		if err := s.refuseForeign(ctx, g); err != nil {
			return change{}, err
		}
		return g.pause(scopes, s.Order)
	})
	if err == nil {
		err = s.await(ctx, time.Now(), &r, func(g *group) ([]string, error) { return g.pausedOwners(scopes), nil })
	}
	return r, r.fail("pause", err)
}

// Resume ends the pauses of the scopes, or with none all pauses. It does not wait for the new owners.
func (s Operator) Resume(ctx context.Context, name string, scopes []placement.Scope) (Result, error) {
	r, _, err := s.give(ctx, name, nil, func(g *group) (change, error) { return g.resume(scopes) })
	return r, r.fail("resume", err)
}

// Drain drains d's member or host in the named groups, and waits until those members own nothing.
// Without names it takes every group but Kafka's. A group that refuses does not stop the others.
func (s Operator) Drain(ctx context.Context, names []string, d placement.Drain, undo bool) ([]Result, error) {
	all := len(names) == 0
	t, err := s.readTopics(ctx)
	if err == nil && all {
		names, err = s.listGroups(ctx)
	}
	if err != nil {
		return nil, err
	}
	d.Order = s.Order
	verb, decide := "drain", func(g *group) (change, error) {
		if err := s.refuseForeign(ctx, g); err != nil {
			return change{}, err
		}
		return g.drain(d)
	}
	if undo {
		verb, decide = "end the drain in", func(g *group) (change, error) { return g.undrain(d) }
	}
	results, errs, leases := []Result{}, []error{}, map[registry.LeaseID]string{}
	for _, name := range names {
		r, g, err := s.give(ctx, name, &t, decide)
		if all && (errors.Is(err, errKafkaGroup) || errors.Is(err, errInZooKeeper) || errors.Is(err, errNoGroup)) {
			continue
		}
		if err == nil {
			for _, m := range g.members {
				if isSubject(d, m) && !m.isReserved() {
					r.Members, leases[m.Lease] = append(r.Members, m.id), m.id
				}
			}
		}
		results, errs = append(results, r), append(errs, err)
	}
	began := time.Now() // the groups hand over at the same time, so they share one wait
	for i := range results {
		r := &results[i]
		unfinished := len(r.Members) > 0 || len(r.Reservations) == maxEndedAtOnce
		if errs[i] == nil && !undo && unfinished {
			errs[i] = s.await(ctx, began, r, func(g *group) ([]string, error) {
				return g.undrainedWork(d, leases), s.endLateReservations(ctx, g, d, r)
			})
		}
		errs[i] = r.fail(verb, errs[i])
	}
	return results, errors.Join(errs...)
}

// endLateReservations ends the reservations of members that have stopped just as they were drained.
func (s Operator) endLateReservations(ctx context.Context, g *group, d placement.Drain, r *Result) error {
	for _, m := range g.members {
		if !m.isReserved() || !isSubject(d, m) {
			continue
		}
		res, err := s.Store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.ModifiedAt(m.Key, m.ModRevision)}, Then: g.endReservation(m)})
		if err != nil {
			return fmt.Errorf("end the reservation of %s: %w", safetext.Name(m.id), err)
		}
		if res.Succeeded {
			r.Reservations = append(r.Reservations, m.id)
		}
	}
	return nil
}

// endReservation returns the deletions of the keys that the reservation's lease holds.
func (g *group) endReservation(m member) []registry.Op {
	return []registry.Op{registry.Delete(m.Key), registry.Delete(g.paths.Storage(m.id))}
}

var (
	errNoGroup     = errors.New("group not found")
	errInZooKeeper = errors.New("the old ZooKeeper has it, and its consumers there cannot obey")
)

// refuseForeign refuses a group whose members are not in the registry.
func (s Operator) refuseForeign(ctx context.Context, g *group) error {
	if g.isKafka {
		return errKafkaGroup
	}
	side, err := cutover.ReadGroup(ctx, s.Store, s.Root, g.name)
	if err == nil && side.Facts(g.name).InZooKeeper {
		return errInZooKeeper
	}
	return err
}

// The delay between two reads of a group doubles between these bounds.
const (
	minReadDelay = 5 * time.Millisecond
	maxReadDelay = 250 * time.Millisecond
)

// give reads the group, decides, and writes the change. It starts over if the group has changed
// meanwhile. It returns the group as it was before the write. known is nil unless the caller has
// read the topics.
func (s Operator) give(ctx context.Context, name string, known *topics, decide func(*group) (change, error)) (Result, *group, error) {
	r := Result{Group: name, Members: []string{}, Reservations: []string{}, Pending: []string{}}
	if known == nil {
		t, err := s.readTopics(ctx)
		if err != nil {
			return r, nil, err
		}
		known = &t
	}
	for backoff := (pause.Backoff{Min: minReadDelay, Max: maxReadDelay, Jitter: true}); ; {
		g, err := s.readGroup(ctx, name)
		if err != nil {
			return r, nil, err
		}
		if !g.exists {
			return r, nil, errNoGroup
		}
		g.addTopics(s.Root, *known)
		current := g.withoutObsolete(time.UnixMilli(s.Order.Time))
		g.record, g.pruned = current, !sameOrders(g.record, current)
		c, err := decide(g)
		if err != nil {
			return r, nil, err
		}
		r.Subject, r.Record, r.Notices = c.subject, c.record, c.notices
		if r.Stored, err = s.write(ctx, g, c, &r); r.Stored || err != nil {
			return r, g, err
		}
		if !backoff.Wait(ctx) {
			return r, nil, fmt.Errorf("its members keep changing: %w", context.Cause(ctx))
		}
	}
}

// maxEndedAtOnce is how many reservations fit into the transaction of an order. The wait ends the others.
const maxEndedAtOnce = 50

// write stores a change, and reports false if the group has changed since it was read.
func (s Operator) write(ctx context.Context, g *group, c change, r *Result) (stored bool, err error) {
	t := registry.Txn{If: []registry.Cond{registry.ModifiedAt(g.paths.Paused(), g.recordAt), registry.UnmodifiedSince(g.paths.IDs(), g.revision)}}
	if !g.isKafka {
		t.If = append(t.If, registry.Absent(g.paths.Protocol()))
	}
	changed := !sameOrders(g.record, c.record)
	if changed || g.pruned || g.recordErr != nil {
		op, err := c.record.Write(g.paths.Paused())
		if err != nil {
			return false, err
		}
		t.Then = append(t.Then, op)
	}
	ended := c.reservations[:min(len(c.reservations), maxEndedAtOnce)]
	for _, m := range ended {
		t.Then = append(t.Then, g.endReservation(m)...)
	}
	if len(t.Then) == 0 {
		return true, nil
	}
	entry := history.Order(g.paths, c.event, c.subject, s.Order.By, s.Order.Reason, time.UnixMilli(s.Order.Time))
	res, err := s.Store.Txn(ctx, registry.Txn{If: t.If, Then: append(slices.Clip(t.Then), entry)})
	if errors.Is(err, registry.ErrNoSpace) {
		res, err = s.Store.Txn(ctx, t) // a full etcd still takes deletions
	}
	if err != nil {
		return false, fmt.Errorf("write %s: %w", g.paths.Paused(), err)
	}
	if !res.Succeeded {
		return false, nil
	}
	r.Changed = changed
	for _, m := range ended {
		r.Reservations = append(r.Reservations, m.id)
	}
	if g.recordErr != nil {
		r.Notices = append(r.Notices, fmt.Sprintf("replaced an unreadable record: %v", g.recordErr))
	}
	// Members prune only after their own entries, and a group may have no members.
	_ = history.Prune(ctx, s.Store, g.paths, 0)
	return true, nil
}

func sameOrders(a, b placement.Record) bool {
	samePause := func(x, y placement.Pause) bool { return reflect.DeepEqual(x, y) }
	return slices.EqualFunc(a.Pauses, b.Pauses, samePause) && slices.Equal(a.Drains, b.Drains)
}

// await reads the group until pending returns nothing, or until s.Wait has passed since began.
func (s Operator) await(ctx context.Context, began time.Time, r *Result, pending func(*group) ([]string, error)) error {
	for backoff := (pause.Backoff{Min: minReadDelay, Max: maxReadDelay}); ; {
		// The clock is read first, so that the last look at the group comes after the limit.
		over := time.Since(began) >= s.Wait
		g, err := s.readGroup(ctx, r.Group)
		var list []string
		if err == nil {
			list, err = pending(g)
		}
		r.Pending = append([]string{}, list...)
		switch {
		case err != nil:
			return fmt.Errorf("the order is stored, but its result is unknown: %w", err)
		case len(list) == 0, s.Wait == 0:
			return nil
		case over:
			return fmt.Errorf("the order is stored, but after %s %s", s.Wait, joinSome(list))
		}
		backoff.Wait(ctx) // the next read reports the end of ctx
	}
}

// fail adds what was attempted to an error, and notes it in r.
func (r *Result) fail(verb string, err error) error {
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%s group %s: %w", verb, safetext.Name(r.Group), err)
	r.Error = new(err.Error())
	return err
}
