package etcdclient

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/base/libtext"
	"github.com/muster-io/muster/internal/base/pause"
)

const (
	// questionLimit bounds a question to a member, and dialLimit the way to one, where etcd takes
	// its time to check a password. Both are long, because the others are asked meanwhile, and a
	// second question would only queue behind the first.
	questionLimit = 20 * time.Second
	dialLimit     = 20 * time.Second
	// localLimit bounds a request that needs no quorum, and that is not repeated.
	localLimit = 3 * time.Second
	// doubtLimit is how long a call without a deadline waits while the member in use
	// is in doubt; one with a deadline waits until lastWord before it, but no longer
	// than patientLimit, which an election on a busy machine takes. It is then made
	// all the same, so that its error is that of the store.
	doubtLimit   = 1500 * time.Millisecond
	patientLimit = 5 * time.Second
	lastWord     = time.Second
	// electedLimit is how long the calls of before an election may take after it. What
	// a member has sent to a leader that is lost is not answered otherwise.
	electedLimit = 300 * time.Millisecond
	// renewedLimit is how long calls may take on a connection that was replaced though
	// its member answers.
	renewedLimit = 5 * time.Second
)

// conns holds the connection in use, and drives failover. Its goroutine alone opens
// and leaves connections.
type conns struct {
	dial   func(ctx context.Context, endpoint string, shared *login) (*conn, error)
	log    *slog.Logger
	ctx    context.Context
	cancel context.CancelFunc
	work   sync.WaitGroup
	events chan connEvent

	began time.Time

	renewing sync.Mutex // one at a time
	findings findings
	identity identity

	watches atomic.Int64 // that are running and not quiet
	renews  atomic.Bool  // a session has used the Store
	late    atomic.Int64 // failover.lateAfter
	inFleet bool         // the Store is that of a group's member, even before its first session
	// These count from began.
	sessionEnd atomic.Int64 // when the last of the Store's leases expires at the earliest
	lastSign   atomic.Int64 // failover.lastSign

	mu      sync.Mutex
	current *conn
	settled chan struct{} // closed when doubt ends, nil without doubt
	why     string        // with doubt
	// leader ends when the Store learns of an election.
	leader    context.Context
	endLeader context.CancelFunc
}

// connEvent is an answer, the loss of a connection, a new one to the same member, or a request
// that is late. The zero event only wakes the machine.
type connEvent struct {
	conn       *conn // that was asked, lost, or is new; nil if there is none
	answer     *answer
	lost       bool
	late       bool
	reached    string
	greeted    greeting
	leaderless bool // conn's member has said so
	renewed    time.Duration
	former     *conn         // in place of which conn is new
	taken      chan struct{} // if there, closed when the event has had its effect
}

// newConns takes over c, the member that gave the first answer.
func newConns(o Options, dial func(context.Context, string, *login) (*conn, error), c *conn, first *answer) *conns {
	m := &conns{dial: dial, log: o.Logger, events: make(chan connEvent), current: c, began: time.Now(), inFleet: o.inFleet()}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	f := newFailover(0, o.Endpoints, first)
	f.rotation = rand.N(1 << 16)
	m.leader, m.endLeader = context.WithCancel(m.ctx)
	m.show(f)
	m.watch(c)
	m.work.Go(func() { m.run(f) })
	return m
}

func (m *conns) close() {
	m.cancel()
	m.work.Wait()
}

// closed reports whether close has begun. That precedes each failure that close causes.
func (m *conns) closed() bool { return m.ctx.Err() != nil }

// use returns the connection to make a call on, with the context that a call on it
// must end with. While the member in use is in doubt it waits for a better one, but
// not for long.
func (m *conns) use(ctx context.Context) (*conn, context.Context) {
	c, term, settled := m.now()
	if settled == nil && c.down() {
		// What was lost a moment ago may not have been noticed yet.
		m.tellAndWait(connEvent{conn: c, lost: true})
		c, term, settled = m.now()
	}
	if settled == nil {
		return c, term
	}
	late := time.NewTimer(patience(ctx))
	defer late.Stop()
	select {
	case <-settled:
	case <-ctx.Done():
	case <-late.C:
	case <-m.ctx.Done():
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.current, m.current.term
}

func (m *conns) now() (c *conn, term context.Context, settled chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.current, m.current.term, m.settled
}

// patience is how long a call waits for doubt to end.
func patience(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return doubtLimit
	}
	return min(max(time.Until(deadline)-lastWord, doubtLimit), patientLimit)
}

// elected gives the calls under way a limit.
func (m *conns) elected(slack time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	time.AfterFunc(electedLimit+slack, m.current.endTerm)
	m.current.newTerm()
	m.endLeader()
	m.leader, m.endLeader = context.WithCancel(m.ctx)
}

// untilElection returns a context that ends when the Store learns of a new leader.
func (m *conns) untilElection() context.Context {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.leader
}

// A request is late after this multiple of failover.lateAfter. A call gets longer than a renewal, because
// it waits for a disk, and no session depends on it.
const renewalLateness, callLateness = 1, 4

// expectAnswer tells the machine that a request is late, unless answered is called in time.
func (m *conns) expectAnswer(lateness int64) (answered func() bool) {
	return time.AfterFunc(time.Duration(lateness*m.late.Load()), func() { m.tell(connEvent{late: true}) }).Stop
}

// noteSign records that the member in use has answered.
func (m *conns) noteSign() { m.lastSign.Store(int64(time.Since(m.began))) }

// noteLease records a lease that was granted or renewed for ttl, on a request from the given time.
func (m *conns) noteLease(sent time.Time, ttl time.Duration) {
	end := int64(sent.Sub(m.began) + ttl)
	for known := m.sessionEnd.Load(); known < end && !m.sessionEnd.CompareAndSwap(known, end); {
		known = m.sessionEnd.Load()
	}
}

// keepAsking has the member in use asked often until stop is called. A watch needs that, because it
// cannot tell a frozen member from keys that do not change.
func (m *conns) keepAsking() (stop func()) {
	if m.watches.Add(1) == 1 {
		m.tell(connEvent{})
	}
	return func() { m.watches.Add(-1) }
}

// left tells whether the Store has turned away from a connection, and to another.
func (m *conns) left(c *conn) bool { return c.ctx.Err() != nil && !m.closed() }

// doubt returns why no member is known that can serve; empty if one is.
func (m *conns) doubt() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.why
}

func (m *conns) tell(e connEvent) bool {
	select {
	case m.events <- e:
		return true
	case <-m.ctx.Done():
		return false
	}
}

// tellAndWait is tell, and waits until the event has had its effect.
func (m *conns) tellAndWait(e connEvent) bool {
	e.taken = make(chan struct{})
	if !m.tell(e) {
		return false
	}
	<-e.taken // run does not end between the two
	return true
}

// run drives the machine until close. spare holds the connections on which others
// are asked.
func (m *conns) run(f *failover) {
	spare := map[string]*conn{}
	defer func() {
		for _, c := range spare {
			c.close()
		}
		m.current.close()
	}()
	wake := time.NewTimer(0)
	defer wake.Stop()
	for {
		var in failoverInput
		var e connEvent
		select {
		case <-m.ctx.Done():
			return
		case <-wake.C:
		case e = <-m.events:
			switch {
			case e.former != nil:
				if e.former == m.current {
					m.turnTo(e.conn, renewedLimit)
				} else {
					m.work.Go(e.conn.close)
				}
				close(e.taken)
				continue
			case e.lost && e.conn == m.current:
				in.broken = e.conn.endpoint
			case e.leaderless:
				in.leaderless = e.conn == m.current
			case e.answer != nil:
				if e.conn != nil && e.conn.ctx.Err() != nil && e.answer.endpoint == m.current.endpoint {
					// It was asked on a connection that was replaced meanwhile.
					c := m.current
					m.work.Go(func() { m.ask(c.endpoint, c, false) })
					continue
				}
				in.answer = e.answer
				switch {
				case e.conn == nil || e.conn == m.current:
				case e.conn.ctx.Err() != nil:
					in.answer.err = "connection closed"
				default:
					spare[e.answer.endpoint] = e.conn
				}
			}
		}
		in.late, in.reached, in.greeted, in.renewed = e.late, e.reached, e.greeted, e.renewed
		now := time.Since(m.began)
		m.inform(now, f)
		cluster := f.cluster
		act := f.step(now, in)
		if f.cluster != cluster {
			m.log.Warn("etcd has another cluster id than before; unless it was rebuilt, its address also leads to another etcd",
				"endpoint", f.current, "before", strconv.FormatUint(cluster, 16), "now", strconv.FormatUint(f.cluster, 16))
		}
		if c := spare[act.use]; c != nil {
			delete(spare, act.use)
			m.log.Info("switched to another etcd member", "from", m.current.endpoint, "to", c.endpoint, "etcd_member", strconv.FormatUint(f.member, 16), "reason", m.doubt())
			m.turnTo(c, act.slack)
			m.identity.revision.Store(f.lineage.revision)
		}
		if act.elected {
			m.elected(act.slack)
		}
		m.show(f)
		if e.taken != nil {
			close(e.taken)
		}
		for target, c := range spare {
			if act.dropSpares || target == act.drop {
				m.work.Go(c.close)
				delete(spare, target)
			}
		}
		for _, target := range act.ask {
			c := spare[target]
			if target == m.current.endpoint {
				c = m.current
			}
			endpoint, _ := addressOf(target)
			identify := f.suspects[endpoint]
			m.work.Go(func() { m.ask(target, c, identify) })
		}
		wake.Reset(act.wake)
	}
}

// inform gives the machine what changes without an event.
func (m *conns) inform(now time.Duration, f *failover) {
	f.quiet = m.watches.Load() == 0
	isMember := m.inFleet || m.renews.Load()
	f.sessionless = f.quiet && isMember && now >= time.Duration(m.sessionEnd.Load())
	f.lastSign = time.Duration(m.lastSign.Load())
	f.lineage = m.identity.lineage()
}

// show lets callers see whether there is doubt.
func (m *conns) show(f *failover) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.why = f.why()
	m.late.Store(int64(f.lateAfter()))
	if f.doubt == (m.settled != nil) {
		return
	}
	if f.doubt {
		m.settled = make(chan struct{})
		return
	}
	close(m.settled)
	m.settled = nil
}

// turnTo makes c the connection in use, and ends what runs on the former: streams and
// calls that may be repeated at once, other calls after linger.
func (m *conns) turnTo(c *conn, linger time.Duration) {
	m.mu.Lock()
	former := m.current
	m.current = c
	m.mu.Unlock()
	m.watch(c)
	former.leave()
	m.work.Go(func() {
		pause.Sleep(m.ctx, linger)
		former.close()
	})
}

// dialTarget prepares the connection to another member, or a redial.
func (m *conns) dialTarget(target string) (*conn, error) {
	ctx, cancel := context.WithTimeout(m.ctx, dialLimit)
	defer cancel()
	endpoint, redial := addressOf(target)
	if !redial {
		return m.dial(ctx, endpoint, nil)
	}
	current, _, _ := m.now()
	return m.dial(ctx, endpoint, current.login) // all members accept its token
}

// noteFinding takes what an examination of a target has found.
func (m *conns) noteFinding(target string, c *conn, found error) {
	if _, redial := addressOf(target); redial {
		return
	}
	m.findings.set(target, found)
	switch current, _, _ := m.now(); {
	case c != current:
	case found == nil:
		m.noteSign()
	case found == errNoQuorum:
		m.tell(connEvent{conn: c, leaderless: true})
	}
}

// ask puts the question to a target, on a new connection if c is nil. With identify, it also reads the member's lineage.
func (m *conns) ask(target string, c *conn, identify bool) {
	fresh := c == nil
	if fresh {
		var err error
		if c, err = m.dialTarget(target); err != nil {
			m.tell(connEvent{answer: failedAnswer(target, err)})
			return
		}
	}
	ctx, cancel := context.WithTimeout(m.ctx, questionLimit)
	defer cancel()
	first := examineAfter
	if m.renews.Load() && m.watches.Load() == 0 {
		first = examineMemberAfter
	}
	var greeted func(uint64)
	if current, _, _ := m.now(); c != current {
		defer context.AfterFunc(c.reached, func() { m.tell(connEvent{reached: target}) })()
		// A spare is greeted each time, because its member may have begun a defragmentation since.
		greeted = func(member uint64) { m.tell(connEvent{greeted: greeting{target, member}}) }
	}
	a, err := c.askAndExamine(ctx, first, func(found error) { m.noteFinding(target, c, found) }, greeted)
	if err != nil {
		a = failedAnswer(target, err)
	} else {
		m.findings.clear()
		a.endpoint = target
		a.lineage.revision = c.greeted.Load()
	}
	if err == nil && identify {
		if read := m.identity.read(ctx, c); read.revision > 0 {
			a.lineage = read
		}
	}
	if !m.tell(connEvent{answer: a, conn: c}) && fresh {
		c.close()
	}
}

func failedAnswer(endpoint string, err error) *answer {
	return &answer{endpoint: endpoint, err: reason(err), refused: refused(err), learner: refusedByLearner(err)}
}

// reason spells an error that a person reads beside the name of the endpoint.
func reason(err error) string {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) || status.Code(err) == codes.DeadlineExceeded || status.Code(err) == codes.Canceled {
		return noAnswer
	}
	if refusedByLearner(err) {
		return errLearner.Error()
	}
	text := err.Error()
	if s, ok := status.FromError(err); ok {
		text = s.Message()
	}
	// gRPC wraps what happened in how it came to know.
	text = strings.TrimPrefix(text, libtext.ConnectionPrefix)
	if inner, err := strconv.Unquote(text); err == nil {
		text = inner
	}
	return strings.TrimPrefix(text, libtext.TransportPrefix)
}

// watch reports when the connection is lost, as it is at once if the member's
// process ends.
func (m *conns) watch(c *conn) {
	m.work.Go(func() {
		cc := c.client.ActiveConnection()
		for cc.GetState() != connectivity.Shutdown {
			if !cc.WaitForStateChange(c.ctx, connectivity.Ready) {
				return
			}
			if s := cc.GetState(); s != connectivity.Ready {
				c.login.forget()
				if !m.tell(connEvent{conn: c, lost: true}) || !cc.WaitForStateChange(c.ctx, s) {
					return
				}
			}
		}
	})
}

// renew replaces the connection by a new one to the same member, whose streams get a
// valid token. It returns when that is done or has failed.
func (m *conns) renew(c *conn) {
	m.renewing.Lock()
	defer m.renewing.Unlock()
	if c.ctx.Err() != nil {
		return // somebody else has
	}
	ctx, cancel := context.WithTimeout(m.ctx, dialLimit)
	defer cancel()
	next, err := m.dial(ctx, c.endpoint, c.login)
	if err != nil {
		return // the next use of c says what is wrong
	}
	next.awaitConnected(c.ctx) // gRPC gives up after greetTimeout
	if !m.tellAndWait(connEvent{conn: next, former: c}) {
		next.close()
	}
}
