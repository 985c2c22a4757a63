package cutover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/monitor/contain"
	"github.com/muster-io/muster/registry"
)

const (
	// OpenRequests is how many moves a command has asked for at a time.
	OpenRequests = 32
	callLimit    = 10 * time.Second
	releaseLimit = 2 * time.Second
	pollEvery    = 50 * time.Millisecond
)

// A Refusal is the reason why a Request is not carried out.
type Refusal string

func (r Refusal) Error() string { return string(r) }

const (
	errBusy Refusal = "another command is moving it"
	// ErrKnown answers ActionInquire.
	ErrKnown Refusal = "ZooKeeper has offsets or consumers of the group"
)

// Lead waits until a daemon owns a key, and calls serve with a context that ends with that ownership.
func Lead(ctx context.Context, session *registry.Session, key string, broker int32, serve func(context.Context, *registry.Ownership) error) error {
	own, err := registry.Own(ctx, session, key, []byte(strconv.Itoa(int(broker))))
	if err != nil {
		return err
	}
	elected, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(own.Context(), cancel)()
	err = serve(elected, own)
	limited, stop := context.WithTimeout(context.WithoutCancel(ctx), releaseLimit)
	defer stop()
	return errors.Join(err, own.Release(limited))
}

// withSession calls f with a session, whose end withdraws the open requests.
func withSession(ctx context.Context, st registry.Store, f func(*registry.Session) error) error {
	opening, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	session, err := registry.OpenSession(opening, st, registry.SessionOptions{TTL: 2 * callLimit})
	if err != nil {
		return err
	}
	err = f(session)
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), callLimit)
	defer cancel()
	_ = session.Close(closing) // otherwise the lease expires
	return err
}

// send writes a request, and returns when the coordinator has carried it out.
func (r Request) send(ctx context.Context, st registry.Store, session *registry.Session, key string) error {
	ctx, cancel := session.Context(ctx)
	defer cancel()
	r.Version = 1
	res, err := st.Txn(ctx, registry.Txn{If: []registry.Cond{registry.Absent(key)}, Then: []registry.Op{Put(key, r, session.Lease())}})
	if err != nil || !res.Succeeded {
		return cmp.Or[error](err, errBusy)
	}
	for change := range st.WatchKey(ctx, key, res.Revision+1) {
		err = change.Err
		for _, e := range change.Events {
			if e.Lease != session.Lease() {
				_, err := st.Remaining(ctx, session.Lease()) // a request that has expired would pass for one that is done
				return err
			}
			if json.Unmarshal(e.Value, &r) == nil && r.Refused != "" {
				_, _ = st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Delete(key)}}) // otherwise it ends with the session
				return Refusal(r.Refused)
			}
		}
	}
	return cmp.Or(err, context.Cause(ctx))
}

// Inquire asks the coordinator whether the old ZooKeeper knows the group, if op depends on that. Without a
// record, each name counts as ZooKeeper's, even that of a new group or of one at Kafka. g may be nil.
func (g *Group) Inquire(ctx context.Context, st registry.Store, op authority.Op) {
	if !g.Facts("").ObjectsBy(authority.ByCutover, op) || g.Record.State != There || g.Reported() {
		return
	}
	err := errors.New(g.Outage)
	if g.Outage == "" {
		ctx, cancel := context.WithTimeoutCause(ctx, callLimit/2, errors.New("the daemons have not answered"))
		defer cancel()
		err = withSession(ctx, st, func(session *registry.Session) error {
			for {
				err := Request{Action: ActionInquire}.send(ctx, st, session, g.paths.Request(g.Name))
				if err != errBusy || !pause.Sleep(ctx, pollEvery) {
					return err
				}
			}
		})
	}
	g.absent = err == nil
	if err != nil && err != ErrKnown {
		g.doubt = " (whether ZooKeeper knows the group is unknown: " + err.Error() + ")"
	}
}

// Admit is Gate.Admit for a program without a Gate. It waits until ctx ends.
func Admit(ctx context.Context, st registry.Store, root registry.Root, group string) ([]registry.Cond, error) {
	var asked time.Time
	return admit(ctx, st, group, func() (*Group, error) { return ReadToStart(ctx, st, root, group) }, func() (err error) {
		if time.Since(asked) >= answerWait {
			asked = time.Now()
			_, err = st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(In(root).Wanted(group), nil, 0)}})
		}
		return err
	})
}

// admit asks for a group until a commit without membership is allowed or refused.
func admit(ctx context.Context, st registry.Store, group string, read func() (*Group, error), ask func() error) ([]registry.Cond, error) {
	backoff := pause.Backoff{Min: pollEvery / 10, Max: 5 * pollEvery}
	for asked := false; ; asked = true {
		side, err := read()
		if err != nil {
			return nil, err
		}
		switch _, objection := side.Facts(group).Decide(authority.Commit); {
		case objection == nil:
			return side.Unchanged(), nil
		case !objection.Wait:
			if asked { // otherwise the key "wanted" would pass for a waiting reader until it expires
				_, _ = st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Delete(side.paths.Wanted(group))}})
			}
			return nil, objection
		}
		if err := ask(); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrWaits, err)
		}
		if !backoff.Wait(ctx) {
			return nil, ErrWaits
		}
	}
}

// A Move is the result of a Request for one group.
type Move struct {
	Group string  `json:"group"`
	Moved bool    `json:"moved"`
	State *State  `json:"state"`          // after the move; nil if the group has not moved
	Error *string `json:"error"`          // the Refusal
	Kept  string  `json:"kept,omitempty"` // see Record
}

// Send makes the request for the group of each Move, fills in the results, and counts them in done. It
// gives up when no result has come for the duration patience.
func (r Request) Send(ctx context.Context, st registry.Store, root registry.Root, moves []Move, patience time.Duration, done *atomic.Int64) error {
	err := withSession(ctx, st, func(session *registry.Session) error {
		ctx, stop := context.WithCancelCause(ctx)
		defer stop(nil)
		timer := time.AfterFunc(patience, func() { stop(errors.New("no answer within " + patience.String())) })
		defer timer.Stop()
		contain.Each(len(moves), OpenRequests, func(i int) {
			if ctx.Err() != nil {
				return
			}
			if err := moves[i].finish(ctx, st, root, r.send(ctx, st, session, In(root).Request(moves[i].Group))); err != nil {
				stop(err)
			}
			done.Add(1)
			timer.Reset(patience)
		})
		return context.Cause(ctx)
	})
	var open []string
	for _, m := range moves {
		if !m.Moved && m.Error == nil {
			open = append(open, m.Group)
		}
	}
	if len(open) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	if g, _ := ReadGroup(ctx, st, root, open[0]); g != nil { // the cause is only an addition
		err = fmt.Errorf("%w: %s", err, cmp.Or(g.Outage, g.Summary()))
	}
	return fmt.Errorf("%s may not have moved: %w; a move that has begun goes on; see: muster cutover status", safetext.Escape(safetext.List(open, 5)), err)
}

// finish takes in the outcome of the group's request.
func (m *Move) finish(ctx context.Context, st registry.Store, root registry.Root, outcome error) error {
	if refusal, ok := outcome.(Refusal); ok {
		m.Error = new(string(refusal))
		return nil
	} else if outcome != nil {
		return outcome
	}
	kv, _, err := registry.GetKey(ctx, st, In(root).Record(m.Group))
	if err == nil {
		rec, _ := ParseRecord(*cmp.Or(kv, &registry.KV{})) // the coordinator has just written it
		m.Moved, m.State, m.Kept = true, &rec.State, rec.Kept
	}
	return err
}
