package zookeeper

import (
	"iter"
	"time"

	"github.com/muster-io/muster/registry"
)

// A handshake is the first frame in each direction.
type handshake struct {
	lastZxid    int64 // in the request only
	timeout     time.Duration
	session     registry.LeaseID
	password    []byte
	hasReadOnly bool // the response has this field only if the request had it
}

func decodeHandshake(frame []byte) (handshake, error) {
	d := decoder{rest: frame}
	d.int32() // the protocol version, which ZooKeeper ignores too
	h := handshake{lastZxid: d.int64(), timeout: time.Duration(d.int32()) * time.Millisecond,
		session: registry.LeaseID(d.int64()), password: d.buffer()}
	h.hasReadOnly = len(d.rest) > 0
	return h, d.err
}

func (h handshake) encode(e *encoder) {
	e.int32(0)
	e.int32(int32(h.timeout.Milliseconds()))
	e.int64(int64(h.session))
	e.buffer(h.password)
	if h.hasReadOnly {
		e.bool(false)
	}
}

// An operation is a request about one node, or an item of a multi.
type operation struct {
	op         opcode
	wirePath   string
	data       []byte // also the credentials of an auth
	acl        []aclEntry
	mode       int32
	version    int32
	ttlMs      int64
	watch      bool
	serialized bool // data is the text of a serialized offset
	shown      bool // setData may create the node; see isShown
}

type request struct {
	operation
	xid    int32
	items  []operation // of a multi
	scheme string      // of an auth

	// These belong to setWatches.
	relativeZxid                            int64
	dataWatches, existWatches, childWatches iter.Seq[string]
}

const requestHeaderBytes = 8

func decodeRequest(frame []byte) (request, error) {
	d := decoder{rest: frame}
	r := request{xid: d.int32()}
	r.op = opcode(d.int32())
	switch r.op {
	case opPing, opCloseSession:
	case opExists, opGetData, opGetChildren, opGetChildren2:
		r.wirePath, r.watch = d.path(), d.bool()
	case opGetACL, opSync:
		r.wirePath = d.path()
	case opSetACL:
		r.wirePath, r.acl, r.version = d.path(), d.acl(), d.int32()
	case opAuth:
		_, r.scheme, r.data = d.int32(), d.string(), d.buffer()
	case opSetWatches:
		r.relativeZxid, r.dataWatches, r.existWatches, r.childWatches = d.int64(), d.paths(), d.paths(), d.paths()
	case opMulti:
		r.items = d.multi()
	default:
		r.operation = d.operation(r.op)
	}
	return r, d.err
}

// operation reads a request that may also be an item of a multi.
func (d *decoder) operation(op opcode) operation {
	o := operation{op: op}
	switch {
	case op.creates():
		o.wirePath, o.data, o.acl, o.mode = d.path(), d.buffer(), d.acl(), d.int32()
		o.ttlMs = -1
		if op == opCreateTTL {
			o.ttlMs = d.int64()
		}
	case op == opDelete || op == opCheck:
		o.wirePath, o.version = d.path(), d.int32()
	case op == opSetData:
		o.wirePath, o.data, o.version = d.path(), d.buffer(), d.int32()
	default:
		d.fail(unserved(op))
	}
	return o
}

func (d *decoder) multi() (items []operation) {
	for {
		op, done, _ := opcode(d.int32()), d.bool(), d.int32()
		if done || d.err != nil {
			return items
		}
		if !op.creates() && op != opDelete && op != opSetData && op != opCheck {
			d.fail(errMarshalling)
		}
		items = append(items, d.operation(op))
		if len(items) > maxMultiOps {
			d.fail(errSystem.because("a multi has more than %d operations", maxMultiOps))
		}
	}
}

func (d *decoder) path() string {
	b := d.buffer()
	if len(b) > maxPathBytes {
		d.fail(errBadArguments.because("a path has more than %d bytes", maxPathBytes))
		return ""
	}
	return string(b)
}

// paths checks a list and leaves it in the frame. A slice could take four times the room.
func (d *decoder) paths() iter.Seq[string] {
	start := *d
	d.vector(func() { d.path() })
	return func(yield func(string) bool) {
		list := start
		for n := list.int32(); n > 0 && yield(list.path()); n-- {
		}
	}
}

func (d *decoder) acl() (list []aclEntry) {
	d.vector(func() {
		list = append(list, aclEntry{Perms: d.int32(), Scheme: d.string(), ID: d.string()})
		if len(list) > maxACLEntries {
			d.fail(errACLTooLong)
		}
	})
	return list
}

func (e *encoder) acl(list []aclEntry) {
	e.int32(int32(len(list)))
	for _, a := range list {
		e.int32(a.Perms)
		e.string(a.Scheme)
		e.string(a.ID)
	}
}

func (e *encoder) strings(list []string) {
	e.int32(int32(len(list)))
	for _, s := range list {
		e.string(s)
	}
}

func (e *encoder) stat(z znode) {
	e.int64(z.czxid)
	e.int64(z.mzxid)
	e.int64(z.Ctime)
	e.int64(z.Mtime)
	e.int32(z.version())
	e.int32(z.childVersion())
	e.int32(z.ACLVersion)
	e.int64(int64(z.lease))
	e.int32(int32(len(z.wireData())))
	e.int32(int32(z.children))
	e.int64(z.pzxid)
}

// result appends the reply to a write.
func (e *encoder) result(r result) {
	if r.op.creates() {
		e.string(r.wirePath)
	}
	if r.op != opCreate && r.op != opDelete && r.op != opCheck {
		e.stat(r.node)
	}
}

func (e *encoder) multiHeader(op opcode, done bool, c code) {
	e.int32(int32(op))
	e.bool(done)
	e.int32(int32(c))
}

// multi appends the reply to a multi of n items. If the item after the results has failed,
// all items are reported as errors.
func (e *encoder) multi(n int, results []result, failure code) {
	for i := range n {
		var c code
		switch {
		case failure == 0:
			r := results[i]
			switch r.op { // as ZooKeeper 3.8 answers
			case opCreate2:
				r.op = opCreate
			case opCreateContainer, opCreateTTL:
				r.op = opCreate2
			}
			e.multiHeader(r.op, false, 0)
			e.result(r)
			continue
		case i == len(results):
			c = failure
		case i > len(results):
			c = errNotAttempted
		}
		e.multiHeader(opError, false, c)
		e.int32(int32(c))
	}
	e.multiHeader(opError, true, -1)
}
