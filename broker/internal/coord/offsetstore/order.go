package offsetstore

import (
	"errors"
	"fmt"
	"hash/maphash"
	"math"
	"math/bits"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
)

// A client that gives a connection up cannot take back what it has sent, and TCP may deliver that
// after its commits on the next connection. Two rules keep such a commit from undoing them:
//
//   - This daemon knows the newest connection on which each client has committed in a Scope. An older
//     one moves no offset back. After a step back it moves none at all, since that would skip
//     the records which the client wants to read again.
//   - It does not know the connections to other daemons. So a connection does not move an offset
//     back that another daemon may have stored since it was opened, unless it has passed that offset.
//
// A daemon that stood still dates the connections that waited for it too late. So if a client has
// closed a connection before its first commit is admitted, the connection counts as an older one.
//
// Either rule can hit a living client, such as the second of two processes that commit one
// partition with one client id. That client gets api.ErrOldConnection,
// and succeeds on its next connection.

// maxRemembered bounds each map of Order, to about 10 MB. A full map is cleared, which makes
// the connections that are open count as old.
const maxRemembered = 250_000

// Order applies these rules for both stores. Its keys are hashes, so that long names take
// no memory.
type Order struct {
	seed  maphash.Seed
	began time.Time

	mu        sync.Mutex
	clients   map[uint64]clientConnections // by Scope and client
	forgotten time.Duration                // when clients was last cleared
	passed    map[uint64]struct{}          // of ForeignOffset
	admitted  map[Shape]struct{}
	changes   uint64 // counts the steps back, and the times that clients was cleared
}

// clientConnections names connections by when they were opened, counted from Order.began.
type clientConnections struct {
	newest  time.Duration
	rewound time.Duration // the newest that has moved an offset back
}

const noConnection = time.Duration(math.MinInt64)

// backlogTime bounds how long a daemon takes to accept the connections that have waited for it.
// Only a step back within that time can have overtaken their commits.
const backlogTime = 10 * time.Second

// NewOrder returns an Order that knows no client.
func NewOrder() *Order {
	return &Order{seed: maphash.MakeSeed(), began: time.Now(), forgotten: noConnection,
		clients: map[uint64]clientConnections{}, passed: map[uint64]struct{}{}, admitted: map[Shape]struct{}{}}
}

// A Scope is a set of offsets within which the connections of a client are ordered. A member id
// names one process, so a member's scope is its whole group. Several tasks on one host may share
// a client id, so other clients have a scope for each partition.
type Scope struct {
	Group, Topic string
	Partition    int32
}

// client returns the key of a client and what is known of it. The caller holds o.mu.
func (o *Order) client(in Scope, s *api.Sender) (uint64, clientConnections) {
	key := maphash.Comparable(o.seed, struct {
		Scope
		client string
	}{in, s.Client})
	c, known := o.clients[key]
	if !known {
		c = clientConnections{newest: o.forgotten, rewound: noConnection}
	}
	return key, c
}

// IsOld reports whether a client has committed on a newer connection.
func (o *Order) IsOld(in Scope, s *api.Sender) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	_, c := o.client(in, s)
	return s.Connected.Sub(o.began) < c.newest
}

// Admit applies the first rule to a commit, and notes it. back says that it moves an offset back.
func (o *Order) Admit(in Scope, s *api.Sender, back bool) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	key, was := o.client(in, s)
	opened := s.Connected.Sub(o.began)
	if opened < was.rewound || back && opened < was.newest {
		return false
	}
	if opened > was.newest && s.Abandoned() {
		return !back && was.rewound < opened-backlogTime
	}
	c := clientConnections{newest: max(was.newest, opened), rewound: was.rewound}
	if back {
		c.rewound = opened
		o.changes++
	}
	if c == was {
		return true
	}
	if len(o.clients) >= maxRemembered {
		clear(o.clients)
		o.forgotten = time.Since(o.began)
		o.changes++
	}
	o.clients[key] = c
	return true
}

// A Shape stands for a connection and the partitions of a commit, until any client steps back.
type Shape uint64

// Admitted returns the shape of a commit, and reports whether NoteAdmitted was called for it. Admit
// would then accept each partition again, unless the commit moves it back.
func (o *Order) Admitted(group string, s *api.Sender, commits []api.OffsetCommit) (Shape, bool) {
	sum := maphash.Comparable(o.seed, [2]string{group, s.Client})
	mix := func(n uint64) { sum = bits.RotateLeft64((sum^n)*0x9e3779b97f4a7c15, 31) }
	mix(uint64(s.Connected.Sub(o.began)))
	for i := range commits {
		c := &commits[i]
		if i == 0 || c.Topic != commits[i-1].Topic {
			mix(maphash.String(o.seed, c.Topic))
		}
		if c.Err == nil {
			mix(uint64(c.Partition))
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	mix(o.changes)
	_, known := o.admitted[Shape(sum)]
	return Shape(sum), known
}

// NoteAdmitted remembers that Admit has accepted all partitions of a commit.
func (o *Order) NoteAdmitted(shape Shape) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.admitted) >= maxRemembered {
		clear(o.admitted)
	}
	o.admitted[shape] = struct{}{}
}

// ForeignOffset is an offset that another daemon may have stored after a connection was opened.
type ForeignOffset struct {
	Group, Topic string
	Partition    int32
	Stored       int64 // tells this write from later ones of other daemons
	Connected    int64
}

// AdmitOver applies the second rule to a commit that would replace the offset from with to.
func (o *Order) AdmitOver(f ForeignOffset, from, to int64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	key := maphash.Comparable(o.seed, f)
	_, passed := o.passed[key]
	if to > from && !passed {
		if len(o.passed) >= maxRemembered {
			clear(o.passed)
		}
		o.passed[key] = struct{}{}
	}
	return to >= from || passed
}

// ErrOldOrigin is api.ErrOldConnection for the client of a forwarding daemon. It has a code of its
// own, since that daemon would repeat the commit in vain after the other.
var ErrOldOrigin = fmt.Errorf("%w: the origin may have committed on a newer connection", kerr.StaleMemberEpoch)

// ForwardedError returns the error for a client whose commit has got err from the coordinator.
func ForwardedError(err error) error {
	if errors.Is(err, kerr.StaleMemberEpoch) {
		return api.ErrOldConnection
	}
	return err
}

// SenderOf returns nil if commits are the daemon's own.
func SenderOf(commits []api.OffsetCommit) *api.Sender {
	if len(commits) == 0 {
		return nil
	}
	return commits[0].Sender
}
