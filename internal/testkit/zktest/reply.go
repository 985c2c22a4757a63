package zktest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
)

// Error codes.
const (
	OK             = 0
	SystemError    = -1
	ConnectionLoss = -4 // made by Client when the server closes the connection
	Marshalling    = -5
	Unimplemented  = -6
	BadArguments   = -8
	NoNode         = -101
	NoAuth         = -102
	BadVersion     = -103
	NodeExists     = -110
	NotEmpty       = -111
	SessionExpired = -112
	InvalidACL     = -114
	AuthFailed     = -115
	SessionMoved   = -118
)

// Stat is a node's metadata.
type Stat struct {
	Czxid, Mzxid, Ctime, Mtime  int64
	Version, Cversion, Aversion int32
	EphemeralOwner              int64
	DataLength, NumChildren     int32
	Pzxid                       int64
}

// Reply is the answer to a request, or to one item of a multi.
type Reply struct {
	Op       int
	Zxid     int64
	Err      int
	Path     string
	Data     []byte   // nil if null
	Children []string // sorted
	ACL      []ACL
	Stat     Stat
	Items    []Reply
}

// reader decodes a frame, and remembers whether anything was wrong with it.
type reader struct {
	*bytes.Buffer
	bad bool
}

func read[T any](r *reader) (v T) {
	r.require(binary.Read(r, binary.BigEndian, &v) == nil)
	return v
}

func (r *reader) require(ok bool) { r.bad = r.bad || !ok }

func (r *reader) int() int { return int(read[int32](r)) }

func (r *reader) buffer() []byte {
	n := r.int()
	r.require(n >= -1 && n <= r.Len())
	if n < 0 {
		return nil
	}
	return append([]byte{}, r.Next(n)...)
}

func (r *reader) event() string {
	kind := map[int]string{1: "created", 2: "deleted", 3: "data", 4: "children"}[r.int()]
	const connected = 3
	r.require(kind != "" && r.int() == connected)
	return fmt.Sprintf("%s %s", kind, r.buffer())
}

func (r *reader) body(reply *Reply) {
	switch reply.Op {
	case OpError:
		r.require(r.int() == reply.Err)
	case OpCreate, OpSync:
		reply.Path = string(r.buffer())
	case OpCreate2, OpCreateContainer, OpCreateTTL:
		reply.Path, reply.Stat = string(r.buffer()), read[Stat](r)
	case OpExists, OpSetData, OpSetACL:
		reply.Stat = read[Stat](r)
	case OpGetData:
		reply.Data, reply.Stat = r.buffer(), read[Stat](r)
	case OpGetACL:
		for n := r.int(); n != 0 && !r.bad; n-- {
			reply.ACL = append(reply.ACL, ACL{r.int(), string(r.buffer()), string(r.buffer())})
		}
		reply.Stat = read[Stat](r)
	case OpGetChildren, OpGetChildren2:
		for n := r.int(); n != 0 && !r.bad; n-- {
			reply.Children = append(reply.Children, string(r.buffer()))
		}
		slices.Sort(reply.Children)
		if reply.Op == OpGetChildren2 {
			reply.Stat = read[Stat](r)
		}
	case OpMulti:
		for !r.bad {
			op, done, code := r.int(), read[bool](r), r.int()
			if done {
				r.require(op == -1 && code == -1)
				break
			}
			item := Reply{Op: op, Err: code}
			r.body(&item)
			reply.Items = append(reply.Items, item)
		}
	case OpDelete, OpCheck, OpPing, OpAuth, OpSetWatches, OpCloseSession:
	default:
		reply.Data = r.Next(r.Len())
	}
}
