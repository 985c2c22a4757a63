package cutover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/registry"
)

const (
	// OpenRequests is the largest number of groups whose take or return one command waits for at the same time.
	OpenRequests = 32
	callLimit    = 10 * time.Second
	releaseLimit = 2 * time.Second
	pollEvery    = 50 * time.Millisecond
)

// A Refusal is the reason why the daemons do not carry out a Request, such as a take or a return.
type Refusal string

func (r Refusal) Error() string { return string(r) }

const (
	errBusy Refusal = "another command is moving it"
	// ErrKnown is the answer to ActionInquire if the old ZooKeeper has offsets or consumers of the group.
	ErrKnown Refusal = "ZooKeeper has offsets or consumers of the group"
)

// Lead runs an election on key. It waits until this daemon owns the key, and then calls serve with a
// context that ends when the daemon loses the key.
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

// withSession opens an etcd session, calls f, and closes the session. Closing it deletes the keys of
// any Requests that f has left unanswered.
func withSession(ctx context.Context, st registry.Store, f func(*registry.Session) error) error {
	opening, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	session, err := registry.OpenSession(opening, st, registry.SessionOptions{TTL: 2 * callLimit, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	err = f(session)
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), callLimit)
	defer cancel()
	_ = session.Close(closing) // if Close fails, the lease expires by itself
	return err
}

// send writes r to key, and waits until a daemon has carried r out or has refused it.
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
				// The key is gone. That means success only if the lease is still alive, because an expired lease deletes the key too.
				_, err := st.Remaining(ctx, session.Lease())
				return err
			}
			if json.Unmarshal(e.Value, &r) == nil && r.Refused != "" {
				_, _ = st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Delete(key)}}) // if this fails, the key goes with the session
				return Refusal(r.Refused)
			}
		}
	}
	return cmp.Or(err, context.Cause(ctx))
}

// Inquire asks the daemons whether the old ZooKeeper has offsets or consumers of the group, and stores the answer in
// g. It asks only if the answer decides whether op is allowed. The question is needed because every group without a
// cut-over record is assumed to be in the old ZooKeeper, even a new group or one that runs at Kafka. g may be nil.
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

// Admit decides whether a client that is not a member of a group may commit offsets, as Gate.Admit does, for a
// program without a Gate. If the old ZooKeeper has the group, Admit asks for a take, and waits for it until ctx ends.
// If the group last ran at Kafka, Admit also waits until the daemons have corrected its offsets; see ReadToStart.
func Admit(ctx context.Context, st registry.Store, root registry.Root, group string) ([]registry.Cond, error) {
	var asked time.Time
	read := func() (*Group, error) {
		backoff := pause.Backoff{Min: pollEvery, Max: rescueWait}
		for {
			side, err := ReadToStart(ctx, st, root, group)
			if !errors.Is(err, errUnchecked) || !backoff.Wait(ctx) {
				return side, err
			}
		}
	}
	return admit(ctx, st, group, read, func() (err error) {
		if time.Since(asked) >= answerWait {
			asked = time.Now()
			_, err = st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(In(root).Wanted(group), nil, 0)}})
		}
		return err
	})
}

// admit keeps asking for the take of a group, until a client that is not a member is either allowed to commit offsets or refused for good.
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
			// Delete the key that asks for the take. Otherwise a client would seem to be waiting for the group until the key expires.
			if asked {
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

// A Move is the result of a request to take or return one group.
type Move struct {
	Group string  `json:"group"`
	Moved bool    `json:"moved"`
	State *State  `json:"state"`          // which side has the group after the move; nil if the group has not moved
	Error *string `json:"error"`          // why the daemons refused the move; nil if they did not
	Kept  string  `json:"kept,omitempty"` // describes the offsets in the old ZooKeeper that the take did not copy
}

// Send asks the daemons to take or return each group in moves, as r.Action says. It stores each group's result in
// moves, and counts the finished groups in done. It gives up when no result has arrived for the duration patience.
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
	if g, _ := ReadGroup(ctx, st, root, open[0]); g != nil { // a failure of this read only makes the error less detailed
		err = fmt.Errorf("%w: %s", err, cmp.Or(g.Outage, g.Summary()))
	}
	return fmt.Errorf("%s may not have moved: %w; a move that has begun goes on; see: muster cutover status", safetext.Escape(safetext.List(open, 5)), err)
}

// finish stores in m the result of the request to move m's group: either the reason for a refusal, or
// the group's new state. It returns an outcome that is neither a success nor a refusal as its error.
func (m *Move) finish(ctx context.Context, st registry.Store, root registry.Root, outcome error) error {
	if refusal, ok := outcome.(Refusal); ok {
		m.Error = new(string(refusal))
		return nil
	} else if outcome != nil {
		return outcome
	}
	kv, _, err := registry.GetKey(ctx, st, In(root).Record(m.Group))
	if err == nil {
		rec, _ := ParseRecord(*cmp.Or(kv, &registry.KV{})) // the record is readable, because a daemon has just written it
		m.Moved, m.State, m.Kept = true, &rec.State, rec.Kept
	}
	return err
}
