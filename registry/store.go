package registry

import (
	"context"
	"errors"
	"strings"
	"time"
)

// LeaseID names a lease of the store; 0 is no lease.
type LeaseID int64

// MaxTxnOps is the most operations in one transaction, which is etcd's default limit. The
// operations of a nested transaction count in addition to those of the enclosing one.
const MaxTxnOps = 128

// MaxNested is how many nested transactions of one operation each fit into one transaction,
// with room left for a few conditions and operations of the enclosing transaction.
const MaxNested = MaxTxnOps - 8

// Store is the key-value store that holds a registry: etcd, or an in-memory store for tests
// and simulations. It is safe for concurrent use. A call that returns an error may still have
// taken effect, if only its reply was lost.
type Store interface {
	// Txn runs t atomically. All conditions, including those of nested transactions, are
	// evaluated on the state before t. No key may be put twice, or both put and deleted.
	Txn(ctx context.Context, t Txn) (TxnResult, error)

	// Range reads keys in byte order.
	Range(ctx context.Context, r RangeRequest) (RangeResult, error)

	// Watch sends the changes under prefix, starting at the revision from, which must be at
	// least 1. It sends whole revisions, in order. All watches of a Store share one gRPC
	// stream, except that the watches of each [View] go on one of several separate streams.
	//
	// The channel is closed when ctx ends, or after a response with Err set. ErrCompacted
	// means that the history before CompactRevision is gone. The caller must keep receiving
	// until ctx ends. The watches of a View end when their connection breaks, because the
	// store may come back restored from a backup.
	Watch(ctx context.Context, prefix string, from int64, hints ...WatchHints) <-chan WatchResponse

	// WatchKey is like Watch for one key, but does not replay history. If the store has
	// already reached the revision from, the first response shows the key's current state: a
	// put if it was written since, or a deletion if it does not exist. The changes in between
	// are skipped, so they may have been compacted.
	//
	// WatchKey uses a separate stream and ignores RequestProgress. A group member watches many
	// keys, and on a shared stream each new watch would delay the progress reports of all
	// other watches.
	WatchKey(ctx context.Context, key string, from int64, hints ...WatchHints) <-chan WatchResponse

	// RequestProgress asks each Watch on the given streams, or without any on all streams, to send a
	// response with Progress set and the revision that it has reached. The store may ask more watches
	// than those, and may ignore the request while a watch lags.
	RequestProgress(ctx context.Context, streams ...WatchStream) error

	// Grant creates a lease. The store may grant a longer time to live than requested.
	Grant(ctx context.Context, ttl time.Duration) (Lease, error)

	// Revoke ends a lease and deletes its keys. It returns ErrLeaseNotFound if the lease is
	// already gone.
	Revoke(ctx context.Context, id LeaseID) error

	// KeepAlive opens a stream on which a lease is renewed. It ends with ctx.
	KeepAlive(ctx context.Context, id LeaseID, hints ...KeepAliveHints) (KeepAliver, error)

	// Remaining returns the time until a lease expires if it is not renewed.
	Remaining(ctx context.Context, id LeaseID) (time.Duration, error)

	// Now reads the clock for lease deadlines. The clock is monotonic and keeps running while
	// the computer is suspended.
	Now() time.Duration

	// RoundTrip returns how long the network takes to carry a request and its answer, or 0 if that is
	// unknown. It tells a distant store from a busy one.
	RoundTrip() time.Duration

	// AwaitTurn is for a member that is about to join its group, and has found the store slow. It waits until the store has
	// room for that, and returns the function to call once the member has registered. A store without a queue
	// returns [errors.ErrUnsupported] at once.
	AwaitTurn(ctx context.Context, group string) (end func(), _ error)

	// ChecksLeases reports whether a put with a lease makes the store check each key of that lease, as etcd does
	// for a user without the role root. The caller is about to have so many keys on one lease.
	ChecksLeases(ctx context.Context, keys int) bool
}

// KeepAliveHints tell a store how to judge the answers on a keep-alive stream.
type KeepAliveHints struct {
	// MayBeExpired says that the lease may have expired. etcd answers for such a lease only when it
	// has revoked it, so a late answer says nothing about the node.
	MayBeExpired bool
}

// KeepAliver renews one lease. Recv answers the calls of Send in order; Send and
// Recv may be called from two goroutines.
type KeepAliver interface {
	Send() error
	// Recv returns the time to live that the oldest unanswered Send was granted;
	// 0 or less means that the lease is gone. The lease does not expire within that time
	// from the Send, so a replicated store returns only what a quorum stands behind.
	Recv() (time.Duration, error)
}

// A Lease is a lease that the store has granted.
type Lease struct {
	ID  LeaseID
	TTL time.Duration
}

// KV is a key at one revision.
type KV struct {
	Key            string
	Value          []byte
	CreateRevision int64
	ModRevision    int64
	Lease          LeaseID
	Version        int64 // puts since the key was created; 0 if the store does not count them
}

// RangeRequest reads Key, or all keys that begin with Key if Prefix is set.
type RangeRequest struct {
	Key       string
	Prefix    bool
	After     string // with Prefix: only keys after this one
	Revision  int64  // 0 is now
	Limit     int64  // 0 is all
	ByCreated bool   // sort by create revision instead of by key; ties are in any order
	KeysOnly  bool   // omit values and leases; some versions of etcd return neither
	// Since lets the store omit the keys that were last written before this revision, and count
	// them in RangeResult.Older. A store may ignore it. Do not combine it with Limit.
	Since int64
}

// A RangeResult holds the keys that were found. Revision is the store's current revision,
// even if the request named an older one. More is set if the limit omitted keys.
type RangeResult struct {
	Revision int64
	KVs      []KV
	More     bool
	Older    int64 // how many keys were omitted because of RangeRequest.Since
}

// Event is one change of a key.
type Event struct {
	KV            // for a deletion: the key and the revision of the deletion
	Deleted  bool //
	Previous *KV  // the key before the change, or nil if the store did not have it
}

// A WatchResponse is one message of a watch. With it, the watch has sent all its events up to
// Revision.
type WatchResponse struct {
	Revision        int64
	Events          []Event
	Progress        bool
	Err             error
	CompactRevision int64
}

// Errors that a [Store] returns.
var (
	// ErrCompacted means that the revision of a watch or range has been compacted.
	ErrCompacted = errors.New("revision is compacted")
	// ErrLeaseNotFound means that the lease of a write or revocation is gone.
	ErrLeaseNotFound = errors.New("lease not found")
	// ErrPermission means that the store's user lacks a permission. A retry fails too until
	// someone grants it.
	ErrPermission = errors.New("the store's user lacks a permission")
	// ErrStoreClosed means that the store's owner has closed it, so no retry can succeed. A write
	// that was under way may have been applied.
	ErrStoreClosed = errors.New("the registry's store is closed: close it only after all that uses it has stopped")
	// ErrNoSpace means that the store has reached its quota. It still reads, deletes and
	// renews leases. The write that got this error may have been applied.
	ErrNoSpace = errors.New("etcd is full and rejects writes (alarm NOSPACE): run muster registry compact, which defragments it and disarms the alarm")
)

// Field is the property of a key that a condition compares. A missing key has revisions and
// lease 0.
type Field int

const (
	FieldCreateRevision Field = iota
	FieldModRevision
	FieldLease
	FieldValue
)

// Relation is how a condition compares.
type Relation int

const (
	Equal Relation = iota
	NotEqual
	Less
	Greater
)

// Cond is a condition of a transaction: on one key, or on every key that begins
// with Key if Prefix is set.
type Cond struct {
	Key      string
	Prefix   bool
	Field    Field
	Relation Relation
	Number   int64  // for revisions and leases
	Value    []byte // for values
}

// Absent holds if there is no such key.
func Absent(key string) Cond { return CreatedAt(key, 0) }

// CreatedAt holds if the key exists and was created at exactly that revision. It checks a
// fencing token.
func CreatedAt(key string, revision int64) Cond {
	return Cond{Key: key, Field: FieldCreateRevision, Number: revision}
}

// ModifiedAt holds if the key was last written at exactly that revision.
func ModifiedAt(key string, revision int64) Cond {
	return Cond{Key: key, Field: FieldModRevision, Number: revision}
}

// HeldBy holds if the key is bound to that lease.
func HeldBy(key string, lease LeaseID) Cond {
	return Cond{Key: key, Field: FieldLease, Number: int64(lease)}
}

// UnmodifiedSince holds if no key that begins with prefix was written after that
// revision. Deleted keys are not seen.
func UnmodifiedSince(prefix string, revision int64) Cond {
	return Cond{Key: prefix, Prefix: true, Field: FieldModRevision, Relation: Less, Number: revision + 1}
}

// OpKind is the kind of an [Op].
type OpKind int

const (
	OpPut OpKind = iota
	OpDelete
	OpGet
	OpTxn
)

// Op is one operation of a transaction.
type Op struct {
	Kind   OpKind
	Key    string
	Prefix bool // delete, get: all keys that begin with Key
	Any    bool // get with Prefix: the store may return just one of the keys, without its value
	Value  []byte
	Lease  LeaseID
	Txn    *Txn
}

// Put writes a key. A key that had a lease keeps it only if the lease is given again.
func Put(key string, value []byte, lease LeaseID) Op {
	return Op{Kind: OpPut, Key: key, Value: value, Lease: lease}
}

// Delete removes a key if it is there.
func Delete(key string) Op { return Op{Kind: OpDelete, Key: key} }

// Get reads a key.
func Get(key string) Op { return Op{Kind: OpGet, Key: key} }

// Nested runs a transaction inside another one.
func Nested(t Txn) Op { return Op{Kind: OpTxn, Txn: &t} }

// A Txn runs the operations in Then if all conditions in If hold, and otherwise those in
// Else.
type Txn struct {
	If   []Cond
	Then []Op
	Else []Op
}

// A TxnResult holds the results of a transaction's operations, in order. Succeeded is true if
// the Then branch ran.
type TxnResult struct {
	Revision  int64
	Succeeded bool
	Items     []TxnItem
}

// TxnItem is the result of one operation.
type TxnItem struct {
	KVs     []KV
	Deleted int64
	Txn     *TxnResult
}

// PrefixEnd returns the first key after all keys that begin with prefix.
func PrefixEnd(prefix string) string {
	end := []byte(prefix)
	for i := len(end) - 1; i >= 0; i-- {
		if end[i] < 0xff {
			end[i]++
			return string(end[:i+1])
		}
	}
	return "\x00" // no such key: to the end of the key space
}

// listPage is how many keys List reads at a time, so that no answer grows
// without bound.
const listPage = 5000

// List reads all keys under prefix at the given revision, or at the current one if revision
// is 0. It returns the revision that it read.
func List(ctx context.Context, st Store, prefix string, revision int64) ([]KV, int64, error) {
	return listPages(ctx, st.Range, RangeRequest{Key: prefix, Revision: revision}, nil)
}

// listPages is like List for the prefix req.Key, but returns only the keys that keep accepts. A
// nil keep accepts all.
func listPages(ctx context.Context, read func(context.Context, RangeRequest) (RangeResult, error), req RangeRequest, keep func(key string) bool) ([]KV, int64, error) {
	var kvs []KV
	req.Prefix, req.Limit = true, listPage
	for {
		res, err := read(ctx, req)
		if err != nil {
			return nil, 0, err
		}
		if req.Revision == 0 {
			req.Revision = res.Revision
		}
		for _, kv := range res.KVs {
			if keep == nil || keep(kv.Key) {
				kvs = append(kvs, kv)
			}
		}
		if !res.More || len(res.KVs) == 0 {
			return kvs, req.Revision, nil
		}
		req.After = res.KVs[len(res.KVs)-1].Key
	}
}

// GetKey reads one key, and returns it with the store's revision. The KV is nil if the key
// does not exist.
func GetKey(ctx context.Context, st Store, key string) (*KV, int64, error) {
	res, err := st.Range(ctx, RangeRequest{Key: key})
	if err != nil {
		return nil, 0, err
	}
	for _, kv := range res.KVs {
		if kv.Key == key {
			return &kv, res.Revision, nil
		}
	}
	return nil, res.Revision, nil
}

// under reports whether key equals pattern or, if prefix is set, begins with it.
func under(key, pattern string, prefix bool) bool {
	if prefix {
		return strings.HasPrefix(key, pattern)
	}
	return key == pattern
}

// Matches reports whether the condition applies to key.
func (c Cond) Matches(key string) bool { return under(key, c.Key, c.Prefix) }

// Matches reports whether the operation applies to key.
func (o Op) Matches(key string) bool { return under(key, o.Key, o.Prefix) }
