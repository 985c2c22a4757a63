package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/registry"
)

// DeskOptions are the parts of a daemon that a Desk uses.
type DeskOptions struct {
	Root registry.Root
	// NeedsProfile is set on a secure cluster; see access.Authorizer.CheckAgent.
	NeedsProfile bool
	// CheckSession returns an error if the daemon may be cut off from etcd.
	CheckSession func() error
	Logger       *slog.Logger
}

// A Desk is the part of a daemon that serves agents. It is safe for concurrent use.
type Desk struct {
	o DeskOptions
	// Open sets these before the first request.
	deathwatch *deathwatch.Server
	clusterID  string

	mu     sync.Mutex
	visits map[context.Context]*visit // by Caller.Conn
}

// A Caller is the sender of an agent's request.
type Caller struct {
	Conn   context.Context // the same for all requests of a connection, with which it ends
	Remote string
	Client access.Client
	Rights *access.Authorizer
}

// A visit is one connection of an agent. Its requests come one at a time.
type visit struct {
	Caller
	record Record
	heard  time.Time                   // zero after a refusal
	groups map[registry.LeaseID]string // of the sessions that the agent watches
}

// NewDesk returns a Desk that must be opened before it serves.
func NewDesk(o DeskOptions) *Desk { return &Desk{o: o, visits: map[context.Context]*visit{}} }

// Open gives the Desk the server that checks and revokes sessions.
func (d *Desk) Open(s *deathwatch.Server, clusterID string) { d.deathwatch, d.clusterID = s, clusterID }

// Serve carries out a request, and returns the response.
func (d *Desk) Serve(ctx context.Context, c Caller, value []byte) []byte {
	res, err := d.serve(ctx, c, value)
	if err != nil {
		d.o.Logger.Debug("an agent is refused", "remote", c.Remote, "error", err)
		res = response{Refusal: err.Error()}
		d.mu.Lock()
		if v := d.visits[c.Conn]; v != nil {
			v.heard = time.Time{}
			clear(v.groups)
		}
		d.mu.Unlock()
	}
	value, _ = json.Marshal(res) // it has only text and numbers
	return value
}

func (d *Desk) serve(ctx context.Context, c Caller, value []byte) (res response, _ error) {
	if err := d.checkRight(c, ""); err != nil {
		return res, err
	}
	req, err := parseRequest(value)
	switch {
	case err != nil:
		return res, err
	case req.Cluster != d.clusterID:
		return res, errors.New("it belongs to another cluster")
	}
	if err := d.o.CheckSession(); err != nil {
		return res, err
	}
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	if res.Denied, err = d.revoke(ctx, c, req); err != nil {
		return res, err
	}
	watched, err := d.check(ctx, c, req.Watch, &res)
	if err != nil {
		return res, err
	}
	return res, d.note(c, req, watched)
}

func parseRequest(value []byte) (req request, _ error) {
	if len(value) > maxRequestBytes {
		return req, fmt.Errorf("a request of %d bytes; the limit is %d", len(value), maxRequestBytes)
	}
	switch a := &req.Agent; {
	case json.Unmarshal(value, &req) != nil: // the error might quote a secret
		return req, errors.New("the request cannot be read")
	case max(len(req.Forget), len(req.Watch), len(req.Dead)) > maxItems:
		return req, fmt.Errorf("the request has a list of more than %d sessions", maxItems)
	case max(len(a.ID), len(a.Host), len(a.MusterVersion)) > 2*maxTextBytes:
		return req, errors.New("the agent's description is too long")
	}
	return req, nil
}

func (d *Desk) checkRight(c Caller, group string) error {
	return c.Rights.CheckAgent(c.Client, group, d.o.NeedsProfile)
}

// checkKey returns the group of a registration, if the caller may report its deaths. It keeps keys of
// other kinds from the registry, which would refuse a whole transaction for one that is invalid.
func (d *Desk) checkKey(c Caller, key string) (group string, _ error) {
	at := d.o.Root.Locate(key)
	if at.Kind != registry.KindMember || at.Problem != nil {
		return "", deathwatch.ErrProof
	}
	return at.Group, d.checkRight(c, at.Group)
}

func (d *Desk) revoke(ctx context.Context, c Caller, req request) (denied map[int]string, _ error) {
	denied = map[int]string{}
	var list []deathwatch.Session
	for i, dead := range req.Dead {
		if _, err := d.checkKey(c, dead.Key); err != nil {
			denied[i] = err.Error()
		} else {
			list = append(list, deathwatch.Session{Lease: dead.Lease, Key: dead.Key, Secret: dead.Secret})
		}
	}
	if len(list) == 0 {
		return denied, nil
	}
	return denied, d.deathwatch.Revoke(ctx, list, req.Agent.Host)
}

// check returns the groups of the claims that are true, and refuses the others in res.
func (d *Desk) check(ctx context.Context, c Caller, claims []claim, res *response) (map[registry.LeaseID]string, error) {
	watched := map[registry.LeaseID]string{}
	var list []deathwatch.Session
	for i, w := range claims {
		if _, err := d.checkKey(c, w.Key); err != nil {
			res.refuse(i, err)
		} else {
			list = append(list, deathwatch.Session{Lease: w.Lease, Key: w.Key, Notice: w.Notice})
		}
	}
	if len(list) == 0 {
		return watched, nil
	}
	list, err := d.deathwatch.Standing(ctx, list)
	if err != nil {
		return nil, fmt.Errorf("read the registrations: %w", err)
	}
	stands := map[claim]bool{}
	for _, s := range list {
		stands[claim{s.Lease, s.Key, s.Notice}], watched[s.Lease] = true, d.o.Root.Locate(s.Key).Group
	}
	for i, w := range claims {
		if !stands[w] && res.refusalOf(i) == nil {
			res.refuse(i, deathwatch.ErrProof)
		}
	}
	return watched, nil
}

// note remembers what an agent watches. It returns an error if the agent has lost its right to any of
// that. The agent then names its sessions again, and learns which are refused.
func (d *Desk) note(c Caller, req request, watched map[registry.LeaseID]string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	v := d.visits[c.Conn]
	if v == nil {
		v = &visit{groups: map[registry.LeaseID]string{}}
		d.visits[c.Conn] = v
		context.AfterFunc(c.Conn, func() {
			d.mu.Lock()
			defer d.mu.Unlock()
			delete(d.visits, c.Conn)
		})
	}
	v.Caller, v.record, v.heard = c, req.Agent, time.Now()
	for _, lease := range req.Forget {
		delete(v.groups, lease)
	}
	maps.Copy(v.groups, watched)
	if len(v.groups) > 2*maxSessions { // the agent may be behind with what is to be forgotten
		return errTooMany
	}
	checked := map[string]bool{}
	for _, group := range v.groups {
		if !checked[group] {
			if err := d.checkRight(c, group); err != nil {
				return err
			}
		}
		checked[group] = true
	}
	return nil
}

// eachVisit calls f for each agent that is connected.
func (d *Desk) eachVisit(f func(*visit)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, v := range d.visits {
		if time.Since(v.heard) < silenceLimit && v.Conn.Err() == nil {
			f(v)
		}
	}
}

// Count returns how many agents are connected.
func (d *Desk) Count() (n int) {
	d.eachVisit(func(*visit) { n++ })
	return n
}

// TellAgents returns this daemon's part of the answer to List.
func (d *Desk) TellAgents() []byte {
	list := []connection{}
	d.eachVisit(func(v *visit) { list = append(list, connection{v.record, v.Client.Address.String(), len(v.groups)}) })
	value, _ := json.Marshal(list) // it has only text and numbers
	return value
}

// TellWatched returns this daemon's part of the answer to AskWatched.
func (d *Desk) TellWatched(group string) []byte {
	leases := d.deathwatch.Leases(d.o.Root.Group(group).IDs())
	d.eachVisit(func(v *visit) {
		var own []registry.LeaseID
		for lease, g := range v.groups {
			if g == group {
				own = append(own, lease)
			}
		}
		if len(own) > 0 && d.checkRight(v.Caller, group) == nil {
			leases = append(leases, own...)
		}
	})
	value, _ := json.Marshal(leases) // it has only numbers
	return value
}
