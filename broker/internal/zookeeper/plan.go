package zookeeper

import (
	"errors"
	"slices"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// A plan tries writes on an overlay of the tree, and turns them into one transaction. That
// compares each node that the plan has read, so it applies only if the tree was right.
type plan struct {
	tree      *tree
	nowMs     int64
	maxOps    int
	sharedOps int // replaces maxOps for more than one write
	// lean omits optional puts, so that a full etcd takes deletions.
	lean bool
	room room
	// checked is set if etcd checks all keys of a lease at each put; see registry.NeedsShortTxns.
	checked bool

	drafts []draft
	index  map[string]int  // into drafts, by path
	conds  []registry.Cond // beside those of the drafts
	ops    []registry.Op   // likewise

	// These undo the write that is being added.
	earlier int // drafts of the writes before it
	saved   map[int]draft
}

// A draft is a node as the plan would leave it.
type draft struct {
	znode
	keyChanged, statChanged bool
}

// pending stands for the revision of the plan's transaction.
const pending = -1

// errNextPlan means that a write cannot share a transaction with those before it.
var errNextPlan = errors.New("the write needs another transaction")

// A write is a request that changes nodes: a single operation or a multi.
type write struct {
	session *session // nil for the daemon's own writes
	items   []operation
	// record, if set, returns writes of keys that are no nodes.
	record func(*plan) []registry.Op
	// current is set once the tree has all that was written before the request arrived.
	// Until then, a failure may be due to a stale tree.
	current bool

	revision int64    // of its transaction, once that has succeeded
	results  []result // up to the item that failed
	err      error
}

type result struct {
	op       opcode
	wirePath string
	node     znode
	dropped  error // why a commit succeeds without effect
	audited  bool  // see isAudited
}

// committed fills in the revision of the write's transaction.
func (w *write) committed(revision int64) {
	w.revision = revision
	for i := range w.results {
		z := &w.results[i].node
		for _, zxid := range []*int64{&z.czxid, &z.mzxid, &z.pzxid} {
			if *zxid == pending {
				*zxid = revision
			}
		}
	}
}

func newPlan(t *tree, nowMs int64, maxOps int, r room) *plan {
	return &plan{tree: t, nowMs: nowMs, maxOps: maxOps, sharedOps: registry.MaxTxnOps, room: r, index: map[string]int{}, saved: map[int]draft{}}
}

// add plans w and sets its outcome, which holds if the transaction succeeds.
func (p *plan) add(w *write) {
	w.results = w.results[:0]
	create := len(w.items) == 1 && w.items[0].op.creates()
	w.err = p.atomically(w.session, func() error {
		for _, o := range w.items {
			r, err := p.operation(w.session, o)
			if err != nil {
				return err
			}
			w.results = append(w.results, r)
		}
		if w.record != nil {
			p.ops = append(p.ops, w.record(p)...)
		}
		if create {
			p.updateRefusals(w.session, w.results[0].node.path)
		}
		return nil
	})
	if create && w.current && w.err == errNodeExists {
		// The client now relies on the directory, or waits for the owner key.
		if err := p.atomically(w.session, func() error {
			path := p.tree.resolve(w.items[0].wirePath)
			if p.get(path).czxid == pending {
				return errNextPlan
			}
			if w.session.has(p.tree.writeRight(path, nil)) {
				p.pin(path)
				p.updateRefusals(w.session, path)
			}
			return nil
		}); err != nil {
			w.err = err
		}
	}
}

// atomically runs change under the fence of s, and undoes it if it fails or does not fit.
func (p *plan) atomically(s *session, change func() error) error {
	conds, ops, room := p.conds, p.ops, p.room
	p.earlier, p.room.small = len(p.drafts), smallWriteBytes
	clear(p.saved)
	if s != nil {
		if err := p.tree.checkFence(s); err != nil {
			return err
		}
		p.conds = append(p.conds, s.guard(p.tree.root))
	}
	err := change()
	switch shared := p.earlier > 0 || len(conds)+len(ops) > 0; {
	case err != nil:
	case shared && !p.fits(p.sharedOps), shared && p.checksTooMany():
		err = errNextPlan
	case !shared && !p.fits(p.maxOps):
		err = errSystem.because("the request exceeds one etcd transaction of %d operations and %d bytes; split it", p.maxOps, maxTxnBytes)
	default:
		return nil
	}
	for _, d := range p.drafts[p.earlier:] {
		delete(p.index, d.path)
	}
	for i, d := range p.saved {
		p.drafts[i] = d
	}
	p.drafts, p.conds, p.ops, p.room = p.drafts[:p.earlier], conds, ops, room
	return err
}

func (t *tree) checkFence(s *session) error {
	switch t.fences[s.id] {
	case s.fence:
		return nil
	case 0:
		return errSessionExpired
	}
	return errSessionMoved
}

// fits compares an upper bound of the transaction's size with etcd's limits.
func (p *plan) fits(maxOps int) bool {
	const framing, stat, escaped = 32, 256, 6 // JSON may need 6 bytes for one
	bytes := 0
	for i := range p.drafts {
		d := &p.drafts[i]
		bytes += 4*(len(d.path)+framing) + stat + len(d.ACL)*escaped*maxIdentityBytes
		if d.keyChanged {
			bytes += len(d.data)
		}
	}
	for _, c := range p.conds {
		bytes += 2*len(c.Key) + framing
	}
	for _, op := range p.ops {
		bytes += 2*len(op.Key) + len(op.Value) + framing
	}
	return 2*len(p.drafts)+max(len(p.conds), len(p.ops)) <= maxOps && bytes <= maxTxnBytes
}

// keysPerNode is how many keys an ephemeral node adds to its lease: the node and its metadata.
const keysPerNode = 2

// leaseKeys returns about how many keys the lease of a session has.
func (t *tree) leaseKeys(id registry.LeaseID) int { return keysPerNode * len(t.ephemerals[id]) }

// checksTooMany reports whether the puts of ephemeral nodes would hold up etcd's other writes.
func (p *plan) checksTooMany() bool {
	if !p.checked {
		return false
	}
	checks := 0
	for i := range p.drafts {
		d := &p.drafts[i]
		if changed := d.keyChanged || d.statChanged; changed && d.exists && d.lease != 0 {
			checks += keysPerNode * p.tree.leaseKeys(d.lease)
		}
	}
	for _, op := range p.ops {
		if op.Lease != 0 {
			checks += p.tree.leaseKeys(op.Lease)
		}
	}
	return checks > registry.MaxLeaseChecks
}

// get returns a node, and makes the transaction depend on it.
func (p *plan) get(path string) draft {
	i, ok := p.index[path]
	if !ok {
		i = len(p.drafts)
		p.index[path] = i
		p.drafts = append(p.drafts, draft{znode: p.tree.znode(path)})
	}
	return p.drafts[i]
}

// peek is get for a node of which only the key matters. That saves etcd a comparison. It overlooks
// an inert node.
func (p *plan) peek(path string) znode {
	if i, ok := p.index[path]; ok && !p.drafts[i].inert {
		return p.drafts[i].znode
	}
	n := p.tree.nodes[path]
	if n == nil || n.inert {
		p.require(registry.ModifiedAt(p.tree.key(path), 0))
		return znode{path: path}
	}
	p.require(registry.ModifiedAt(p.tree.key(path), n.kv.ModRevision))
	return p.tree.znode(path)
}

// set replaces a draft that get has returned.
func (p *plan) set(d draft) {
	i := p.index[d.path]
	if _, ok := p.saved[i]; !ok && i < p.earlier {
		p.saved[i] = p.drafts[i]
	}
	p.drafts[i] = d
}

// require adds a condition once.
func (p *plan) require(c registry.Cond) {
	for i := len(p.conds) - 1; i >= 0; i-- { // a write repeats its own conditions
		if have := &p.conds[i]; have.Field == c.Field && have.Key == c.Key {
			return
		}
	}
	p.conds = append(p.conds, c)
}

// txn returns the transaction. The tree must not have changed since newPlan.
func (p *plan) txn() registry.Txn {
	t := p.tree
	txn := registry.Txn{If: slices.Grow(p.conds, 2*len(p.drafts)), Then: slices.Grow(p.ops, 2*len(p.drafts))}
	var deleted []registry.Op // after the puts, which may pin their parents
	for i := range p.drafts {
		d := &p.drafts[i]
		if len(d.path) < len(t.root) {
			continue // etcd may not let the daemon read above the root
		}
		if t.foreign.has(d.path) {
			continue // the node is only implied by its children, and metadata would make the key a node
		}
		key, statKey := t.key(d.path), keys.ZooKeeperStat(t.root, d.path)
		if d.inert {
			key = keys.ZooKeeperNode(t.root, d.path)
		}
		var was registry.KV
		if n := t.nodes[d.path]; n != nil && !n.derived {
			was = n.kv
		}
		txn.If = append(txn.If, registry.ModifiedAt(statKey, t.stats[d.path].revision))
		if !d.fixed {
			txn.If = append(txn.If, registry.ModifiedAt(key, was.ModRevision))
		}
		if !d.exists {
			if d.keyChanged && was.Key != "" {
				deleted = append(deleted, registry.Delete(key), registry.Delete(statKey))
			}
			continue
		}
		if d.keyChanged && d.positioned {
			txn.Then = append(txn.Then, registry.Put(key, nil, 0)) // the group has no offset here
		} else if d.keyChanged {
			txn.Then = append(txn.Then, registry.Put(key, d.data, d.lease))
		}
		if d.keyChanged || d.statChanged {
			d.Null = d.data == nil
			txn.Then = append(txn.Then, registry.Put(statKey, d.encode(), d.lease))
		}
	}
	txn.Then = append(txn.Then, deleted...)
	return txn
}
