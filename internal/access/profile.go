package access

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/muster-io/muster/registry"
)

// A Profile lets Muster's own processes act as a user. Its certificates come from a CA of their own, and their
// subject has the user's name and ID. They are valid only while the user's record has that ID.
//
// In place of the cluster key, etcd gives such a process a key that is derived for this ID. With that it logs
// in to the daemons.
type Profile struct {
	ID      string    `json:"id"`
	Viewer  bool      `json:"viewer,omitempty"`
	Agent   bool      `json:"agent,omitempty"`
	Issued  time.Time `json:"issued"`
	Expires time.Time `json:"expires"` // of the newest certificate
}

// A Source has the rights of profiles for the embedded etcd.
type Source interface {
	// AwaitRights waits until the users and ACLs are loaded.
	AwaitRights(context.Context) (*Authorizer, error)
	// SyncRights waits until they have all completed changes.
	SyncRights(context.Context) error
}

// HasProfile reports whether id is that of the user's profile.
func (u User) HasProfile(id string) bool { return u.Profile != nil && u.Profile.ID == id }

// ProfileClient returns c as the holder of the user's profile, which must exist.
func (u User) ProfileClient(c Client) Client {
	return Client{Principal: UserPrefix + u.Name, Address: c.Address, Profile: true, Viewer: u.Profile.Viewer, Agent: u.Profile.Agent}
}

// Administers reports whether the user's profile may do everything.
func (u User) Administers() bool { return u.Super && u.Profile != nil && !u.Profile.Viewer }

// ForProfile is like ForViewer, for the profile of a user of the registry at root.
func ForProfile(root registry.Root, u User, kv registry.KV) []byte {
	if kv.Key == KeyPath(root) {
		if k, err := ParseKey(kv); err == nil {
			holder := &keyHolder{User: u.Name, Viewer: u.Profile.Viewer, Super: u.Administers(), Cluster: k.cluster}
			value, _ := registry.Encode(keyRecord{Version: recordVersion, Seed: k.profileSeed(u), Holder: holder}) // after an error, it gets nothing
			return value
		}
	}
	if u.Administers() {
		return kv.Value
	}
	if strings.HasSuffix(kv.Key, KeyPath("")) { // the viewers' key of another root would open its records
		return nil
	}
	return ForViewer(kv)
}

// etcd does not record who has a lease. So the id of a profile's lease proves it: its lower half is a hash
// of the upper half and the principal. The hash also says whether the lease is longer than a session.

// MaxLeaseTTL bounds the leases of a profile, and so for how long a key outlasts its revocation.
const MaxLeaseTTL = time.Hour

// NewLease returns the id for a new lease of c.
func (c Client) NewLease(ttl time.Duration) registry.LeaseID {
	return c.lease(int64(rand.Int32()|1), ttl > registry.MaxTTL)
}

func (c Client) lease(upper int64, long bool) registry.LeaseID {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %t %s", upper, long, c.Principal))
	return registry.LeaseID(upper<<32 | int64(binary.BigEndian.Uint32(sum[:])))
}

func (c Client) ownsSession(id registry.LeaseID) bool {
	return id != 0 && id == c.lease(int64(id)>>32, false)
}

// OwnsLease reports whether NewLease has made id for c.
func (c Client) OwnsLease(id registry.LeaseID) bool {
	return c.ownsSession(id) || (id != 0 && id == c.lease(int64(id)>>32, true))
}

// ErrNeedsSuper refuses a change of the registry that no ACL can allow.
var ErrNeedsSuper = errors.New("that needs an administrator, or the profile of a super user")

// ErrRevoked ends the sentence with which the embedded etcd refuses a profile that no user has. Clients get only its text.
var ErrRevoked = errors.New("has been revoked, or is newer than a restored backup")

var errLease = errors.New("a member's keys need its own session, and other keys no lease")

// A Lack is the error for a missing right.
type Lack struct {
	Operation
	Resource
	Decision
}

func (l Lack) Error() string {
	return fmt.Sprintf("%s lacks the right %s on %s %.200q", l.Principal, l.Operation, l.Type, l.Name)
}

func (t *Table) need(c Client, op Operation, r Resource) error {
	if d := t.decideRepeated(c, op, r); !d.Allowed {
		return Lack{op, r, d}
	}
	return nil
}

// Root returns the root of the table's registry.
func (t *Table) Root() registry.Root { return t.root }

// Packages keys and cutover, which are above this one, have a key for each group below these paths.
const (
	committersPath = "/cluster/committers/"
	keptPath       = "/cluster/kept/"
	wantedPath     = "/cluster/cutover/wanted/"
	startsPath     = "/cluster/cutover/starts/"
)

// Each daemon holds a value several times, so a profile's keys and values have limits. Package layout has
// those of a group's values.
const (
	maxKeyBytes = 16 << 10
	// MaxEntryBytes is the limit for an entry of the audit.
	MaxEntryBytes = 128 << 10
)

// CheckSize returns an error if op puts a key that is too long for a profile, or more than limit bytes.
func CheckSize(op registry.Op, limit int) error {
	switch {
	case op.Kind != registry.OpPut:
	case len(op.Key) > maxKeyBytes:
		return fmt.Errorf("key %.200q has %d bytes: want at most %d", op.Key, len(op.Key), maxKeyBytes)
	case len(op.Value) > limit:
		return fmt.Errorf("the value of %.200q has %d bytes: want at most %d", op.Key, len(op.Value), limit)
	}
	return nil
}

// CheckWrite returns nil if the holder of a profile may put or delete keys. It allows what a member of a group
// writes, and what Kafka's protocol allows for a group's offsets. A member's keys must end with its session,
// so that no registration or fencing token outlasts a revocation by more than that.
func (t *Table) CheckWrite(c Client, op registry.Op) error {
	if c.Agent {
		return t.checkAgentWrite(c, op)
	}
	at, put := t.root.Locate(op.Key), op.Kind == registry.OpPut
	row := at.Kind.Layout()
	tooLarge := CheckSize(op, cmp.Or(row.ProfileLimit, registry.SmallValue))
	if group, ok := t.groupBelow(committersPath, op.Key); ok && put && c.OwnsLease(op.Lease) {
		return cmp.Or(t.need(c, Read, Group(group)), tooLarge)
	}
	if group, ok := t.groupBelow(keptPath, op.Key); ok && put && op.Lease == 0 {
		return cmp.Or(t.need(c, Read, Group(group)), CheckSize(op, registry.KindOffset.Layout().ProfileLimit))
	}
	if group, ok := t.groupBelow(wantedPath, op.Key); ok && !op.Prefix && op.Lease == 0 {
		return cmp.Or(t.need(c, Read, Group(group)), tooLarge)
	}
	if group, ok := t.groupBelow(startsPath, op.Key); ok && put && op.Lease == 0 {
		return cmp.Or(t.need(c, Read, Group(group)), CheckSize(op, registry.KindOffset.Layout().ProfileLimit))
	}
	prefix := t.root.Group(at.Group).Prefix()
	wholeGroup := op.Prefix && op.Key == prefix
	settings := !op.Prefix && op.Key == t.root.GroupConfig(at.Group)
	if !put && (wholeGroup || settings) {
		return t.need(c, Delete, Group(at.Group))
	}
	if op.Prefix || at.Problem != nil || !strings.HasPrefix(op.Key, prefix) || row.ProfileLimit == 0 {
		return ErrNeedsSuper
	}
	right, leaseFits := Read, op.Lease == 0
	if row.Lifetime == registry.LifetimeOfMember {
		leaseFits = !put || c.ownsSession(op.Lease)
	}
	if at.Kind == registry.KindOffset && !put {
		right = Delete
	}
	switch err := t.need(c, right, Group(at.Group)); {
	case err != nil:
		return err
	case !leaseFits:
		return errLease
	case tooLarge != nil:
		return tooLarge
	case put && at.Kind == registry.KindMember:
		return t.checkSubscription(c, op)
	case row.Shape == registry.ShapePerPartition:
		return t.need(c, Read, Topic(at.Topic))
	}
	return nil
}

func (t *Table) groupBelow(path, key string) (group string, ok bool) {
	rest, ok := strings.CutPrefix(key, t.root.Key(path))
	if !ok {
		return "", false
	}
	element, _, _ := strings.Cut(rest, "/")
	group, err := registry.UnescapeName(element)
	return group, err == nil
}

// checkSubscription keeps a member out that would be assigned partitions which it cannot claim.
func (t *Table) checkSubscription(c Client, op registry.Op) error {
	rec, err := registry.ParseConsumer(registry.KV{Key: op.Key, Value: op.Value})
	if err != nil || rec.Pattern != registry.PatternStatic {
		return err
	}
	for topic := range rec.Subscription {
		if err := t.need(c, Read, Topic(topic)); err != nil {
			return err
		}
	}
	return nil
}
