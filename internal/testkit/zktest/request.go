package zktest

import (
	"encoding/binary"
	"fmt"
)

// Opcodes.
const (
	OpError           = -1 // an item of a failed multi
	OpCreate          = 1
	OpDelete          = 2
	OpExists          = 3
	OpGetData         = 4
	OpSetData         = 5
	OpGetACL          = 6
	OpSetACL          = 7
	OpGetChildren     = 8
	OpSync            = 9
	OpPing            = 11
	OpGetChildren2    = 12
	OpCheck           = 13
	OpMulti           = 14
	OpCreate2         = 15
	OpCreateContainer = 19
	OpCreateTTL       = 21
	OpAuth            = 100
	OpSetWatches      = 101
	OpCloseSession    = -11
)

// Flags of a create request.
const (
	Persistent = iota
	Ephemeral
	Sequential
	EphemeralSequential
	Container
	TTL
	TTLSequential
)

// Request is an opcode with its encoded body.
type Request struct {
	Op   int
	Body []byte
}

// Frame returns the request as it is sent.
func (r Request) Frame(xid int) []byte { return Encode(Encode(xid, r.Op, Raw(r.Body))) }

// ACL is one entry of an access control list.
type ACL struct {
	Perms      int
	Scheme, ID string
}

// Open returns the list that allows everything to everyone.
func Open() []ACL { return []ACL{{31, "world", "anyone"}} }

// Raw is encoded without a length.
type Raw []byte

// Encode returns the fields in ZooKeeper's encoding. An int has 32 bits, and a nil []byte is null.
func Encode(fields ...any) []byte { return appendFields([]byte{}, fields...) }

func appendFields(b []byte, fields ...any) []byte {
	for _, field := range fields {
		switch v := field.(type) {
		case int:
			b = binary.BigEndian.AppendUint32(b, uint32(v))
		case int64, bool:
			b, _ = binary.Append(b, binary.BigEndian, v)
		case Raw:
			b = append(b, v...)
		case string:
			b = append(appendFields(b, len(v)), v...)
		case []byte:
			if v == nil {
				b = appendFields(b, -1)
			} else {
				b = append(appendFields(b, len(v)), v...)
			}
		case []string:
			b = appendFields(b, len(v))
			for _, s := range v {
				b = appendFields(b, s)
			}
		case []ACL:
			b = appendFields(b, len(v))
			for _, a := range v {
				b = appendFields(b, a.Perms, a.Scheme, a.ID)
			}
		default:
			panic(fmt.Sprintf("zktest: cannot encode %T", field))
		}
	}
	return b
}

// NewRequest returns a request with any fields.
func NewRequest(op int, fields ...any) Request { return Request{op, Encode(fields...)} }

// Create creates a node with the open ACL.
func Create(path, data string, flags int) Request {
	return NewRequest(OpCreate, path, data, Open(), flags)
}

// Mkdir creates a persistent node with null data.
func Mkdir(path string) Request { return NewRequest(OpCreate, path, []byte(nil), Open(), Persistent) }

// Delete deletes a node. Version -1 matches any, here and in the other requests.
func Delete(path string, version int) Request { return NewRequest(OpDelete, path, version) }

// Exists reads a node's Stat.
func Exists(path string, watch bool) Request { return NewRequest(OpExists, path, watch) }

// GetData reads a node's data and Stat.
func GetData(path string, watch bool) Request { return NewRequest(OpGetData, path, watch) }

// SetData writes a node's data.
func SetData(path, data string, version int) Request {
	return NewRequest(OpSetData, path, data, version)
}

// GetChildren lists a node's children.
func GetChildren(path string, watch bool) Request { return NewRequest(OpGetChildren, path, watch) }

// Check is the item of a multi that compares a node's version.
func Check(path string, version int) Request { return NewRequest(OpCheck, path, version) }

// Sync waits until the server has seen all earlier writes.
func Sync() Request { return NewRequest(OpSync, "/") }

// Ping renews the session.
func Ping() Request { return NewRequest(OpPing) }

// CloseSession ends the session.
func CloseSession() Request { return NewRequest(OpCloseSession) }

// SetWatches restores the watches of a client that has seen everything up to zxid.
func SetWatches(zxid int64, data, exist, child []string) Request {
	return NewRequest(OpSetWatches, zxid, data, exist, child)
}

// Multi applies all items or none.
func Multi(items ...Request) Request {
	var fields []any
	for _, item := range items {
		fields = append(fields, item.Op, false, -1, Raw(item.Body))
	}
	return NewRequest(OpMulti, append(fields, -1, true, -1)...)
}
