package simulation

import (
	"errors"
	"time"

	"github.com/muster-io/muster/internal/group/admission"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/internal/registration"
	"github.com/muster-io/muster/rebalance/internal/registration/idkey"
	"github.com/muster-io/muster/registry"
)

// This file drives the registration's machine.

// setWindow makes the machine of a process that has not begun to join.
func (p *process) setWindow(window time.Duration) {
	p.window = window
	p.registration = registration.New(registration.Config{
		Group:          "g",
		SessionTimeout: p.w.profile.ttl,
		RestartWindow:  window,
		ComplaintPause: time.Minute,
		Seed:           uint64(p.w.started),
	})
}

// leaveTimeout bounds an orderly stop.
const leaveTimeout = 10 * sec

// leave is an orderly stop.
func (p *process) leave() {
	if p.registration.Stopping() {
		return
	}
	p.advance(registration.Stop{})
	p.at(p.w.now+sec, free, func() { p.advance(registration.InTheWay{}) }) // which is safe whether it is true or not
	p.at(p.w.now+leaveTimeout, free, func() { p.advance(registration.GiveUp{Err: errTimeout}) })
}

func (p *process) advance(e registration.Event) {
	w := p.w
	for a := range p.registration.Step(w.now, e) {
		switch a := a.(type) {
		case registration.Request:
			w.tell("%s is %s", p.id, p.registration.State())
			w.spawn(p, func(t *task) { p.send(t, a) })
		case registration.Cancel:
		// The request runs to its end, as one does whose answer is already on its way.
		case registration.Enter:
			w.tell("%s is registered at %d", p.id, a.Registration.Revision)
			p.step(rebalance.Registered{Registration: a.Registration})
		case registration.ReleaseAll:
			p.step(rebalance.Leaving{})
		case registration.EndSession:
			p.session.over = true
			p.session, p.former = nil, p.session
			p.step(rebalance.SessionLost{})
		case registration.ReplaceMember:
			p.machine = rebalance.NewMemberWithout(p.id, w.off.inMachine(w.profile.allLarge))
			p.takeSnapshot(&w.views[p.view])
		case registration.Log:
			w.tell("%s: %s %v", p.id, a.Message, a.Attrs)
		}
	}
	if p.registration.Done() && !p.dead {
		w.tell("%s has left", p.id)
		p.end()
	}
	if at, ok := p.registration.Wake(); ok && at != p.registrationWake {
		p.registrationWake = at
		p.at(at, free, func() { p.advance(registration.Tick{}) })
	}
}

// send carries out a request. The simulated view needs no request, and there is no cut-over or Kafka group.
func (p *process) send(t *task, r registration.Request) {
	w := p.w
	t.within(r.Limit)
	a := registration.Answer{}
	key := idkey.Key{Store: p.link, Group: w.group, ID: p.id}
	s, rec := p.session, registration.Record(p.record, r)
	if s != nil {
		key.Lease = s.lease
	}
	var opened *session
	switch r.Call {
	case registration.Probe:
		a.Key, a.Err = admission.CheckMember(ctx, p.link, w.root, "g", p.id)
	case registration.Queue:
		_, a.Err = p.link.AwaitTurn(ctx, "g")
	case registration.RevokeFormer, registration.Close:
		a.Err = p.former.close()
	case registration.OpenSession:
		if opened, a.Err = p.openSession(); a.Err == nil {
			a.Lease = opened.lease
		}
	case registration.Register:
		a.Registration, a.Err = p.register(s, rec)
	case registration.TakePlace:
		a.Err = w.countSuccess(takenReservations, key.TakePlace(ctx, r.Reservation, rec))
	case registration.Withdraw:
		a.Err = w.countSuccess(followedDrains, key.Withdraw(ctx, r.Revision, nil))
	case registration.Reserve:
		_, err := key.Reserve(ctx, p.window, w.wall(), nil)
		a.Err = w.countSuccess(reservations, err)
	case registration.Unregister:
		a.Key, a.Err = key.Unregister(ctx, nil)
		a.Err = errors.Join(a.Err, s.close())
	}
	p.post(func() {
		if opened != nil {
			p.session = opened
			opened.begin()
		}
		a.Wall = w.wall()
		p.advance(a)
	})
}

func (w *world) wall() time.Time { return time.Unix(0, int64(w.now)) }

func (w *world) countSuccess(c count, err error) error {
	if err == nil {
		w.counts[c]++
	}
	return err
}

func (p *process) openSession() (*session, error) {
	asked := p.w.now
	lease, err := p.link.Grant(ctx, p.w.profile.ttl)
	if err != nil {
		return nil, err
	}
	return &session{p: p, lease: lease.ID, ttl: lease.TTL, asked: asked}, nil
}

// begin sets the session's first deadline, and starts its renewals.
func (s *session) begin() {
	s.extend(s.asked, s.ttl)
	s.p.at(s.asked+s.ttl/3, free, s.renew)
}

// close is registry.Session.Close.
func (s *session) close() error {
	s.over = true
	if err := s.p.link.Revoke(ctx, s.lease); !errors.Is(err, registry.ErrLeaseNotFound) {
		return err
	}
	return nil
}

// register is registry.Register, which needs a real session.
func (p *process) register(s *session, rec registry.ConsumerRecord) (registry.Registration, error) {
	if !s.alive() {
		return registry.Registration{}, registry.ErrSessionExpired
	}
	key := p.w.group.ID(p.id)
	value, err := registry.Encode(rec)
	p.w.must(err)
	res, err := p.link.Txn(ctx, registry.Txn{
		If:   []registry.Cond{registry.Absent(key)},
		Then: []registry.Op{registry.Put(key, value, s.lease)},
		Else: []registry.Op{registry.Get(key)},
	})
	if err != nil || res.Succeeded {
		return registry.Registration{Key: key, Revision: res.Revision}, err
	}
	kv := res.Items[0].KVs[0]
	if kv.Lease == s.lease {
		return registry.Registration{Key: key, Revision: kv.ModRevision}, nil
	}
	if !p.record.Obeys {
		kv.Value = nil // an old member cannot tell a reservation from a live process
	}
	return registry.Registration{}, &registry.HeldError{KV: kv}
}
