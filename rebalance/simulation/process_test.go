package simulation

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/internal/registration"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// process is one member: the real machines, and a driver that does what the real one
// does, in virtual time. It can be stopped for a while and it can crash.
type process struct {
	w            *world
	id           string
	machine      *rebalance.Member
	registration *registration.Machine
	link         link
	offsets      offsets.Store
	storage      storage
	record       registry.ConsumerRecord
	largest      bool // reset policy; else smallest

	window      time.Duration // for a successor; 0 is none
	denied      string        // a topic that it may not claim until deniedUntil
	deniedUntil time.Duration

	session  *session
	former   *session // the one that has ended last
	refused  string   // why the group cannot be divided
	dead     bool     // it has crashed, or left
	standing bool     // it is stopped: nothing of it happens
	backlog  []queued
	slow     time.Duration // until then its watches lag
	deposed  time.Duration // until then it reaches only a deposed leader

	view             int // the last one that was taken, in world.views
	coming           int // the last one that is on its way
	wake             time.Duration
	registrationWake time.Duration
	watches          map[registry.Partition]*ownerWatch
	table            map[registry.Partition]*delivery
	workers          map[registry.Partition]*delivery
	turns            map[streamID]*turnState

	confirming bool // the step answers a claim that etcd has not checked against the registrations
	committing bool
	asks       []*delivery

	early map[registry.Partition]offsets.Position // with offsetsAfterClaim off
}

// channel keeps order among what comes by one way; free things come in any order.
type channel int

const (
	free channel = iota
	viewChannel
	firstWatch // and one more for each watch
)

type queued struct {
	from channel
	f    func()
}

func (p *process) at(at time.Duration, from channel, f func()) {
	p.w.at(at, func() { p.happen(from, f) })
}

func (p *process) happen(from channel, f func()) {
	switch {
	case p.dead:
	case p.standing:
		p.backlog = append(p.backlog, queued{from, f})
	default:
		f()
	}
}

// post lets the loop do something soon.
func (p *process) post(f func()) {
	p.at(p.w.now+p.w.between(0, 200*time.Microsecond), free, f)
}

// stop is SIGSTOP, and SIGCONT after a time.
func (p *process) stop(d time.Duration) {
	w := p.w
	if p.standing {
		return
	}
	w.tell("%s stands for %s", p.id, d)
	p.standing = true
	w.after(d, func() {
		if p.dead {
			return
		}
		w.tell("%s goes on", p.id)
		p.standing = false
		list := p.backlog
		p.backlog = nil
		at := w.now
		for _, q := range w.mixed(list) {
			p.at(at, q.from, q.f)
			at += w.between(0, 300*time.Microsecond)
		}
	})
}

// mixed brings what queued into any order, but for what came by one way.
func (w *world) mixed(list []queued) []queued {
	places := w.r.Perm(len(list))
	byChannel := map[channel][]int{}
	for i, q := range list {
		if q.from != free {
			byChannel[q.from] = append(byChannel[q.from], i)
		}
	}
	for _, mine := range byChannel {
		sorted := make([]int, len(mine))
		for i, at := range mine {
			sorted[i] = places[at]
		}
		slices.Sort(sorted)
		for i, at := range mine {
			places[at] = sorted[i]
		}
	}
	out := make([]queued, len(list))
	for i, q := range list {
		out[places[i]] = q
	}
	return out
}

func (w *world) start(id string, rec registry.ConsumerRecord, largest bool) *process {
	w.started++
	if len(w.profile.storages) > 1 {
		// The start that one member named may come late to the store that the next one does
		// not read; where both go by the same policy it does no harm there.
		largest = w.profile.largest
	}
	p := &process{w: w, id: id, machine: rebalance.NewMemberWithout(id, w.off.inMachine(w.profile.allLarge)), record: rec, largest: largest, view: -1,
		watches: map[registry.Partition]*ownerWatch{}, table: map[registry.Partition]*delivery{},
		workers: map[registry.Partition]*delivery{}, turns: map[streamID]*turnState{}, early: map[registry.Partition]offsets.Position{}}
	p.link = link{w, p}
	p.drawKind()
	p.setWindow(p.window)
	p.offsets = w.store(p)
	w.procs = append(w.procs, p)
	w.tell("%s starts: %v %v", id, rec.Subscription, rec.Strategy)
	p.viewSoon(len(w.views) - 1)
	p.post(func() { p.advance(registration.Tick{}) })
	p.tick()
	return p
}

// end takes the process away: crashed, or gone in order.
func (p *process) end() {
	p.dead = true
	p.w.procs = slices.DeleteFunc(p.w.procs, func(x *process) bool { return x == p })
	p.w.observer.gone(p)
	for _, w := range p.watches {
		w.ended = true
	}
}

// session is a lease with the deadline that registry.Session keeps.
type session struct {
	p        *process
	lease    registry.LeaseID
	ttl      time.Duration
	asked    time.Duration // when the lease was asked for
	deadline time.Duration
	over     bool
}

// margin is registry's.
func margin(ttl time.Duration) time.Duration { return max(ttl/10, 200*ms) }

// alive is Session.Alive: death is final once it was looked at.
func (s *session) alive() bool {
	if !s.over && s.p.w.now >= s.deadline && s.p.w.off != ownDeadline {
		s.end("deadline")
	}
	return !s.over
}

func (s *session) end(why string) {
	if s.over {
		return
	}
	s.over = true
	p := s.p
	p.w.counts[endedSessions]++
	p.w.tell("%s session %x is over: %s", p.id, s.lease, why)
	for _, o := range p.deliveries() {
		if o.session == s {
			o.pump() // its context has ended
		}
	}
	p.post(func() {
		if p.session == s {
			p.advance(registration.SessionEnded{})
		}
	})
}

func (s *session) extend(sent, ttl time.Duration) {
	s.deadline = max(s.deadline, sent+ttl-margin(ttl))
	deadline := s.deadline
	s.p.at(deadline, free, func() {
		if s.deadline == deadline {
			s.alive()
		}
	})
}

// renew sends a renewal every third of the time to live.
func (s *session) renew() {
	p, w := s.p, s.p.w
	if p.session != s || !s.alive() {
		return
	}
	sent := w.now
	if sent < p.deposed {
		s.renewAtDeposedLeader()
	} else {
		s.renewAtLeader(sent)
	}
	p.at(sent+s.ttl/3, free, s.renew)
}

// renewAtDeposedLeader gets an answer at once, of which the registry knows nothing. The quorum read ends
// only with the cut, in the successor's term.
func (s *session) renewAtDeposedLeader() {
	const answerTerm, readTerm = 1, 2
	p, w, sent := s.p, s.p.w, s.p.w.now
	w.counts[deposedAnswers]++
	confirmed := p.deposed
	if w.off == confirmRenewal {
		confirmed = sent
	}
	p.at(confirmed+w.latency(), free, func() {
		switch {
		case !s.alive():
		case w.off == confirmRenewal || etcdclient.ConfirmsRenewal(readTerm, answerTerm):
			s.extend(sent, s.ttl)
		default:
			s.renewAtLeader(sent)
		}
	})
}

// renewAtLeader sends a renewal whose answer counts from sent.
func (s *session) renewAtLeader(sent time.Duration) {
	p, w := s.p, s.p.w
	fate := p.link.fate()
	if fate == fine || fate == lostReply {
		w.serve(0, func() {
			var ttl time.Duration
			ka, err := w.twin.KeepAlive(ctx, s.lease)
			w.must(err)
			w.must(ka.Send())
			ttl, err = ka.Recv()
			w.must(err)
			if fate == lostReply {
				w.counts[lostRenewals]++
				return
			}
			p.at(w.now+w.latency(), free, func() {
				switch {
				case !s.alive():
				case ttl <= 0:
					s.end("lease is gone")
				default:
					s.extend(sent, ttl)
				}
			})
		})
	} else {
		w.counts[lostRenewals]++
	}
}

const (
	minJoinPause = 100 * ms
	maxJoinPause = 2 * sec
)

func (p *process) doubt(s *session, err error) {
	if errors.Is(err, registry.ErrLeaseNotFound) {
		s.end("the store does not know the lease")
	}
}

// viewSoon lets the view of the group come to a member: late, and several at once.
func (p *process) viewSoon(i int) {
	w := p.w
	if p.coming >= i && p.coming > 0 || i < 0 {
		return
	}
	p.coming = i
	p.at(w.now+p.lag(), viewChannel, func() {
		// Two changes that come together are seen as one.
		if last := len(w.views) - 1; last > i && w.chance(2) {
			i += w.r.IntN(last - i + 1)
		}
		if i <= p.view {
			return
		}
		p.view = i
		p.takeSnapshot(&w.views[i])
	})
}

// lag is what it takes until a watch tells.
func (p *process) lag() time.Duration {
	if w, cut := p.w, max(p.w.outage, p.deposed); cut > w.now {
		return cut - w.now + w.latency()
	}
	if p.slow > p.w.now {
		p.w.counts[lateWatches]++
		return p.w.between(0, 2*(p.slow-p.w.now))
	}
	return p.w.latency()
}

func (p *process) takeSnapshot(v *view) {
	s := v.snapshot
	s.Registered = v.registered[p.id].ModRevision
	if !p.record.Obeys {
		s.Paused, s.PausedRecord = nil, 0
	}
	p.advance(registration.Seen{Revision: s.Revision, Key: v.registered[p.id], Drain: p.orders().DrainOf(p.id, "")})
	p.step(s)
}

func (p *process) step(e rebalance.Event) {
	w := p.w
	if w.trace != nil {
		w.tell("%s ← %s", p.id, eventText(e))
	}
	starts := map[int32][]*delivery{}
	homes := []int32(nil)
	for _, a := range p.machine.Step(w.now, e) {
		if w.trace != nil {
			w.tell("%s → %s", p.id, actionText(a))
		}
		if o := p.act(a); o != nil {
			home := o.partition.Home
			if starts[home] == nil {
				homes = append(homes, home)
			}
			starts[home] = append(starts[home], o)
		}
	}
	for _, home := range homes {
		list := starts[home]
		w.spawn(p, func(t *task) { p.begin(t, list) })
	}
	if at, ok := p.machine.Wake(); ok && at != p.wake {
		p.wake = at
		p.at(at, free, func() {
			if p.wake == at {
				p.wake = 0
				p.step(rebalance.Tick{})
			}
		})
	}
}

func (p *process) act(a rebalance.Action) *delivery {
	w := p.w
	switch a := a.(type) {
	case rebalance.Claim:
		s := p.session
		w.spawn(p, func(t *task) { p.claim(t, s, a) })
	case rebalance.Release:
		s := p.session
		w.spawn(p, func(t *task) { p.release(t, s, a) })
	case rebalance.Deliver:
		if p.confirming {
			w.observer.confirmed(p, a)
		}
		return p.deliver(a)
	case rebalance.Revoke:
		p.revoke(a)
	case rebalance.Lose:
		p.lose(a)
	case rebalance.Watch:
		p.watch(a)
	case rebalance.Unwatch:
		if p.watches[a.Partition] == nil {
			w.fail("%s unwatches %s, which it does not watch", p.id, a.Partition)
		}
		p.watches[a.Partition].ended = true
		delete(p.watches, a.Partition)
	case rebalance.Reregister:
		w.counts[reregistered]++
		if w.off != reregister {
			p.advance(registration.Vanished{})
		}
	case rebalance.Propose:
		s := p.session
		w.spawn(p, func(t *task) { p.propose(t, s, a) })
	case rebalance.Rebalanced:
		if w.off == keepFlowing {
			for _, o := range p.deliveries() {
				p.post(func() {
					if !o.revoked && o.alive() {
						p.step(rebalance.Fenced{Partition: o.partition, Token: o.token})
					}
				})
			}
		}
	case rebalance.Refused:
		w.counts[refusals]++
		p.refused = a.Reason
	case rebalance.Left:
		if w.off == leaveInOrder {
			p.end()
		} else {
			p.advance(registration.Released{})
		}
	}
	return nil
}

func (p *process) claim(t *task, s *session, a rebalance.Claim) {
	w := p.w
	t.within(callLimit)
	all := a.Wants
	a.Wants = slices.DeleteFunc(slices.Clone(all), func(want rebalance.Want) bool { return p.isDenied(want.Partition.Topic) })
	if len(a.Wants) < len(all) {
		w.counts[deniedClaims]++
	}
	list := make([]registry.OwnerClaim, len(a.Wants))
	for i, want := range a.Wants {
		topic := want.Partition.Topic
		list[i] = registry.OwnerClaim{Key: w.group.Owner(want.Partition), Value: []byte(rebalance.ThreadID(p.id, want.Stream)),
			Topic: w.root.Topic(topic), Incarnation: a.Incarnations[topic]}
	}
	if w.off == offsetsAfterClaim {
		p.readEarly(a.Wants)
	}
	guard := registry.Guard{Registration: a.Registration, IDs: w.group.IDs(), Snapshot: a.Snapshot}
	if a.Target != 0 {
		guard.IDs, guard.Target, guard.TargetRevision = "", w.group.Target(), a.Target
	}
	if a.Confirm {
		guard.IDs = ""
	}
	if p.record.Obeys {
		guard.Paused, guard.PausedRevision = w.group.Paused(), a.Paused
	}
	results, revision, err := registry.Claim(ctx, p.link, s.lease, guard, list, p.note(registry.ActionClaimed, a.Reason))
	for w.off == recomputeStale && errors.Is(err, registry.ErrStale) && s.alive() {
		guard.Snapshot = w.twin.Revision()
		results, revision, err = registry.Claim(ctx, p.link, s.lease, guard, list, p.note(registry.ActionClaimed, a.Reason))
	}
	granted := slices.ContainsFunc(results, func(r registry.ClaimResult) bool { return r.Holder == nil })
	if a.Confirm && granted && w.off != confirmClaim && !p.catchUp(t, revision) {
		results, err = nil, errTimeout
	}
	answer := rebalance.ClaimAnswered{Number: a.Number, Revision: revision, Stale: errors.Is(err, registry.ErrStale)}
	answer.Unknown = err != nil && !answer.Stale
	if answer.Stale {
		w.counts[staleClaims]++
	}
	if w.off == claimDoubt && answer.Unknown {
		answer.Unknown, answer.Stale = false, true
	}
	for i, r := range results {
		o := rebalance.ClaimOutcome{Mine: r.Holder == nil, Token: r.Token, Stream: a.Wants[i].Stream, Revision: r.Revision}
		if string(r.Value) != string(list[i].Value) {
			o.Stream = -1
		}
		answer.Outcomes = append(answer.Outcomes, o)
	}
	answer.Outcomes = withDenials(all, a.Wants, answer.Outcomes)
	if answer.Unknown {
		p.doubt(s, err)
	}
	p.post(func() {
		if p.session == s {
			p.confirming = a.Confirm
			p.step(answer)
			p.confirming = false
		}
	})
}

// catchUp waits until the member has seen the group as it was at a revision; false if that takes too long.
func (p *process) catchUp(t *task, revision int64) bool {
	for wanted := p.w.viewAt(revision); p.view < wanted; t.sleep(5 * ms) {
		if p.w.now > t.limit {
			return false
		}
	}
	return true
}

// note makes the history entry of one transaction.
func (p *process) note(action, reason string) registry.Note {
	w := p.w
	if !w.profile.history {
		return nil
	}
	return func(keys []string) (string, []byte) {
		rec := registry.HistoryRecord{Version: 1, Time: "1", Member: p.id, Action: action, Reason: reason, Partitions: map[string][]string{}}
		for _, key := range keys {
			part, err := w.group.ParsePartition(key)
			w.must(err)
			rec.Partitions[part.Topic] = append(rec.Partitions[part.Topic], part.Name())
		}
		value, err := registry.Encode(rec)
		w.must(err)
		w.entries++
		return w.group.HistoryEntry(1, p.id, w.entries), value
	}
}

func (p *process) propose(t *task, s *session, a rebalance.Propose) {
	t.within(callLimit)
	guard := registry.Guard{Registration: a.Registration, IDs: p.w.group.IDs(), Snapshot: a.Snapshot}
	revision, err := registry.WriteTarget(ctx, p.link, guard, p.w.group.Target(), a.Value, a.Replace)
	answer := rebalance.ProposeAnswered{Number: a.Number, Revision: revision, Stale: errors.Is(err, registry.ErrStale)}
	answer.Unknown = err != nil && !answer.Stale
	if answer.Stale {
		p.w.counts[staleProposals]++
	}
	p.post(func() {
		if p.session == s {
			p.step(answer)
		}
	})
}

func (p *process) release(t *task, s *session, a rebalance.Release) {
	t.within(callLimit)
	list := make([]registry.OwnerRelease, len(a.Held))
	for i, h := range a.Held {
		list[i] = registry.OwnerRelease{Key: p.w.group.Owner(h.Partition), Token: h.Token}
	}
	_, err := registry.Release(ctx, p.link, s.lease, list, p.note(registry.ActionReleased, a.Reason))
	failed := err != nil && p.w.off != releaseDoubt
	p.post(func() {
		if p.session == s {
			p.step(rebalance.ReleaseAnswered{Number: a.Number, Failed: failed})
		}
	})
}

// ownerWatch follows one owner key for one member.
type ownerWatch struct {
	p         *process
	partition registry.Partition
	key       string
	from      channel
	after     int64 // up to which the key is known
	next      time.Duration
	ended     bool // nobody wants it
	broken    bool // it hears nothing
}

func (p *process) watch(a rebalance.Watch) {
	w := p.w
	if p.watches[a.Partition] != nil {
		w.fail("%s watches %s twice", p.id, a.Partition)
	}
	w.seq++
	ow := &ownerWatch{p: p, partition: a.Partition, key: w.group.Owner(a.Partition), from: firstWatch + channel(w.seq), after: a.After}
	p.watches[a.Partition] = ow
	w.after(w.latency(), ow.begin)
}

// begin is when the request to watch arrives: it begins with how the key stands, if
// that is news.
func (ow *ownerWatch) begin() {
	w := ow.p.w
	if ow.ended || ow.p.dead {
		return
	}
	list := slices.DeleteFunc(w.watches[ow.key], func(x *ownerWatch) bool { return x.ended || x.p.dead })
	w.watches[ow.key] = append(list, ow)
	kv, revision := w.owner(ow.key)
	if w.off == watchFromClaim {
		return
	}
	switch {
	case kv == nil && revision > ow.after:
		ow.tell(rebalance.OwnerSeen{Partition: ow.partition, Revision: revision}, nil)
	case kv != nil && kv.ModRevision > ow.after:
		ow.tell(rebalance.OwnerSeen{Partition: ow.partition, Revision: kv.ModRevision, Exists: true, Token: kv.CreateRevision, Owner: string(kv.Value)}, kv)
	}
}

func (w *world) owner(key string) (*registry.KV, int64) {
	kv, revision, err := registry.GetKey(ctx, w.twin, key)
	w.must(err)
	return kv, revision
}

// tell lets the member hear of the key, after what it was told before.
func (ow *ownerWatch) tell(seen rebalance.OwnerSeen, kv *registry.KV) {
	p, w := ow.p, ow.p.w
	at := max(w.now+p.lag(), ow.next)
	ow.next = at
	p.at(at, ow.from, func() {
		if ow.ended || p.session == nil {
			return
		}
		seen.Mine = seen.Exists && kv.Lease == p.session.lease
		p.step(seen)
	})
}

// ownerChanged tells of one change of an owner key.
func (w *world) ownerChanged(e *registry.Event) {
	w.observer.ownerChanged(e)
	for _, ow := range w.watches[e.Key] {
		if ow.ended || ow.broken || ow.p.dead {
			continue
		}
		seen := rebalance.OwnerSeen{Partition: ow.partition, Revision: e.ModRevision, Exists: !e.Deleted}
		if seen.Exists {
			seen.Token, seen.Owner = e.CreateRevision, string(e.Value)
		}
		kv := e.KV
		ow.tell(seen, &kv)
	}
}

// cut breaks the watch: nothing is heard until it is noticed, and then the key is
// read, which says all that the member needs.
func (ow *ownerWatch) cut() {
	p, w := ow.p, ow.p.w
	ow.broken = true
	if w.off == rewatch {
		return
	}
	p.at(w.now+w.between(ms, 2*sec), free, func() {
		if ow.ended {
			return
		}
		w.spawn(p, func(t *task) {
			for pause := minJoinPause; !ow.ended; pause = min(2*pause, maxJoinPause) {
				t.sleep(pause)
				t.within(callLimit)
				kv, revision, err := registry.GetKey(ctx, p.link, ow.key)
				if err != nil {
					continue
				}
				if ow.ended || p.session == nil {
					return
				}
				seen := rebalance.OwnerSeen{Partition: ow.partition, Revision: revision}
				if kv != nil {
					seen.Exists, seen.Token, seen.Owner = true, kv.CreateRevision, string(kv.Value)
				}
				ow.tell(seen, kv)
				ow.broken, ow.after = false, revision
				w.after(w.latency(), ow.begin)
				return
			}
		})
	})
}

func eventText(e rebalance.Event) string {
	if s, ok := e.(rebalance.Snapshot); ok {
		text := fmt.Sprintf("Snapshot at %d (registered %d):", s.Revision, s.Registered)
		for _, m := range s.Members {
			text += fmt.Sprintf(" %s%v%v", m.ID, m.Subscription, m.Strategies)
		}
		for _, name := range sortedKeys(s.Topology) {
			text += fmt.Sprintf("; %s has %d, since %d", name, len(s.Topology[name]), s.Incarnations[name])
		}
		return text
	}
	return fmt.Sprintf("%T%+v", e, e)[len("rebalance."):]
}

func actionText(a rebalance.Action) string {
	if p, ok := a.(rebalance.Propose); ok {
		return fmt.Sprintf("Propose %d, from the group at %d, in place of the one of %d: %s", p.Number, p.Snapshot, p.Replace, p.Value)
	}
	return fmt.Sprintf("%T%+v", a, a)[len("rebalance."):]
}
