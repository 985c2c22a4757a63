package simulation

import (
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// This file adds reservations, pauses, drains and denied claims to every fourth schedule. The other
// schedules draw no random number here, so the seeds that have found faults stay as they are.

// drawPlacement decides whether the run has these features, and whether it has members that know none.
func (w *world) drawPlacement(seed uint64) {
	if w.profile.placement = seed%4 == 0; w.profile.placement {
		w.profile.oldMembers = w.chance(3)
	}
}

// drawKind decides what a new process knows.
func (p *process) drawKind() {
	w := p.w
	p.record.Obeys = w.profile.placement && !(w.profile.oldMembers && w.chance(4))
	if p.record.Obeys && !w.chance(4) {
		p.window = w.between(2*sec, longestWindow).Truncate(sec)
	}
	if w.profile.placement && !p.record.Obeys {
		w.counts[oldMembers]++
	}
}

// orders returns the pauses and drains as the process has last seen them.
func (p *process) orders() placement.Record {
	if !p.record.Obeys || p.view < 0 {
		return placement.Record{}
	}
	return p.w.views[p.view].orders
}

func parsed(kv registry.KV) registry.ConsumerRecord {
	rec, _ := registry.ParseConsumer(kv) // an absent key gives the zero record
	return rec
}

// isDenied reports whether the process lacks the right to a topic now.
func (p *process) isDenied(topic string) bool { return topic == p.denied && p.w.now < p.deniedUntil }

// withDenials returns the outcomes of all wants, given those of the permitted ones. Like theirs, the
// list ends early after an error.
func withDenials(all, permitted []rebalance.Want, outcomes []rebalance.ClaimOutcome) (list []rebalance.ClaimOutcome) {
	for _, want := range all {
		switch {
		case !slices.Contains(permitted, want):
			list = append(list, rebalance.ClaimOutcome{Denied: true})
		case len(outcomes) == 0:
			return list
		default:
			list, outcomes = append(list, outcomes[0]), outcomes[1:]
		}
	}
	return list
}

// disturbPlacement is one thing that an operator or a deploy does.
func (w *world) disturbPlacement(p *process) {
	switch w.r.IntN(10) {
	case 0, 1:
		w.pause(w.someScope())
	case 2:
		w.pauseDuringClaims(w.someScope())
	case 3:
		w.resume(w.someScope())
	case 4:
		if p.record.Obeys {
			w.counts[drains]++
			w.order("drain "+p.id, w.orders.WithDrain(placement.Drain{Member: p.id}))
		}
	case 5:
		if list := w.orders.Drains; len(list) > 0 {
			d := list[w.r.IntN(len(list))]
			w.order("undo the drain of "+d.Member, w.orders.WithoutDrain(d))
		}
	case 6:
		p.denied, p.deniedUntil = topicNames[w.r.IntN(2)], w.now+w.between(100*ms, 4*sec)
	case 7, 8:
		// The successor comes within the window or after it.
		p.leave()
		w.after(w.between(0, 2*p.window), func() {
			if w.profile.storming && w.named(p.id) == 0 {
				w.start(p.id, p.record, p.largest)
			}
		})
	case 9:
		if w.named(p.id) == 1 {
			w.start(p.id, p.record, p.largest)
			p.at(w.now+w.between(0, sec), free, p.leave)
		}
	}
}

func (w *world) someScope() placement.Scope {
	switch topic := topicNames[w.r.IntN(2)]; w.r.IntN(4) {
	case 0:
		return placement.Scope{}
	case 1:
		return placement.Scope{Topic: topic}
	default:
		return placement.Scope{Topic: topic, Partitions: []int32{int32(w.r.IntN(max(len(w.lists[topic]), 1)))}}
	}
}

func (w *world) order(what string, r placement.Record) {
	w.tell("the operator orders: %s", what)
	op, err := r.Write(w.group.Paused())
	w.must(err)
	w.byHand(registry.Txn{Then: []registry.Op{op}})
}

// A promise is a pause that the operator has asked for. It has returned once no owner key of its
// scope was left. A resume ends it.
type promise struct {
	scope    placement.Scope
	returned bool
}

// pause does what the command does, but does not refuse old members: they may as well join afterwards.
func (w *world) pause(s placement.Scope) {
	w.order("pause "+s.String(), w.orders.WithPause(s, placement.Order{}))
	asked := &promise{scope: s}
	w.promises = append(w.promises, asked)
	var look func()
	look = func() {
		if !slices.Contains(w.promises, asked) {
			return
		}
		for part := range w.owners() {
			if s.Has(part, "") {
				w.after(50*ms, look)
				return
			}
		}
		asked.returned = true
		w.counts[returnedPauses]++
		w.tell("the pause of %s has returned", s)
	}
	look()
}

// pauseDuringClaims pauses a scope again just after its resume, and lets the members hear of that late.
func (w *world) pauseDuringClaims(s placement.Scope) {
	w.pause(s)
	w.run(w.between(0, sec))
	w.resume(s)
	w.run(w.between(0, 4*ms))
	for _, p := range w.procs {
		p.slow = w.now + sec
	}
	w.pause(s)
}

func (w *world) resume(s placement.Scope) {
	w.promises = slices.DeleteFunc(w.promises, func(p *promise) bool { return s.Topic == "" || p.scope.Topic == "" || p.scope.Topic == s.Topic })
	w.order("resume "+s.String(), w.orders.WithoutPause(s, len(w.lists[s.Topic])))
}

// checkPromises fails if a member that obeys hands over a record after the partition's pause has returned.
func (w *world) checkPromises(o *delivery) {
	for _, p := range w.promises {
		if p.returned && o.p.record.Obeys && p.scope.Has(o.partition, "") {
			w.fail("%s hands over %s after the pause of %s has returned", o.p.id, o.partition, p.scope)
		}
	}
}

// restsPaused reports whether a partition that is due to the thread must have no owner.
func (w *world) restsPaused(part registry.Partition, thread string) bool {
	if w.orders.PauseOf(part, "") == nil {
		return false
	}
	id, _, _ := rebalance.ParseThread(thread, func(id string) bool { return w.ids[id].Lease != 0 })
	return parsed(w.ids[id]).Obeys
}

// disobedience tells how the members of a quiet group differ from the orders; "" if they do not. It
// applies to a group that cannot be divided too.
func (w *world) disobedience() string {
	if !w.profile.placement {
		return ""
	}
	for _, p := range w.procs {
		drained := p.record.Obeys && w.orders.DrainOf(p.id, "") != nil
		if rec := parsed(w.ids[p.id]); drained != (rec.Drained != nil) || rec.Reserved != "" {
			return p.id + " is not registered as the drains say"
		}
	}
	owners := w.owners()
	for _, part := range sortedPartitions(owners) {
		if w.restsPaused(part, owners[part].thread) {
			return part.String() + " is paused, and owned by " + owners[part].thread
		}
	}
	return ""
}

// calmPlacement restarts a member of a quiet group, and pauses and resumes a scope. Only the
// partitions of that member or scope may be claimed, once each, and by their former owners.
func (w *world) calmPlacement() {
	if _, err := w.views[len(w.views)-1].assign(); err != nil || len(w.procs) == 0 {
		return
	}
	if p := w.someone(); p.window > 0 && parsed(w.ids[p.id]).Drained == nil {
		w.counts[calmRestarts]++
		w.movesOnly(func(_ registry.Partition, o owned) bool { return strings.HasPrefix(o.thread, p.id+"-") }, func() {
			first := w.chance(2)
			if first {
				w.startLike(p)
				w.run(w.between(0, 200*ms))
			}
			p.leave()
			for !p.dead {
				w.run(10 * ms)
			}
			if !first {
				w.run(w.between(0, p.window/2))
				w.startLike(p)
			}
			w.settle(calmBound + p.window)
		})
	}
	if before, s := w.orders, w.someScope(); !w.profile.oldMembers {
		w.movesOnly(func(part registry.Partition, _ owned) bool { return s.Has(part, "") }, func() {
			w.pause(s)
			w.settle(calmBound)
			w.promises = nil
			w.order("as before the last pause", before)
			w.settle(calmBound)
		})
	}
}

// startLike starts a successor that knows what p knows.
func (w *world) startLike(p *process) {
	next := w.start(p.id, p.record, p.largest)
	next.record = p.record
	next.setWindow(p.window)
}

// movesOnly runs a change after which each partition has its former owner. Those for which anew
// holds are claimed once, and the others are not touched.
func (w *world) movesOnly(anew func(registry.Partition, owned) bool, change func()) {
	before, claimed, want := w.owners(), w.counts[claimedKeys], 0
	w.observer.ended = map[ownership]int{}
	change()
	after := w.owners()
	for _, part := range sortedPartitions(before) {
		was, is := before[part], after[part]
		touched := is.token != was.token || w.observer.ended[ownership{part, was.token}] > 0
		if is.thread != was.thread || touched != anew(part, was) {
			w.fail("%s was owned as %v, and is owned as %v; touched: %v", part, was, is, touched)
		}
		if touched {
			want++
		}
	}
	if got := w.counts[claimedKeys] - claimed; got != want {
		w.fail("%d owner keys were claimed in a change that needs %d", got, want)
	}
	w.observer.ended = nil
}

// endOrders resumes and undrains everything, so that all records can be read.
func (w *world) endOrders() {
	w.promises = nil
	w.order("end all pauses and drains", placement.Record{})
	w.settle(quietBound)
}

// longestWindow bounds how long a reservation delays a rebalance.
const longestWindow = 4 * sec
