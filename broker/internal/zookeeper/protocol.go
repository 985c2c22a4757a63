package zookeeper

import (
	"cmp"
	"errors"
	"fmt"
)

type opcode int32

const (
	opError           opcode = -1 // a failed item of a multi
	opCreate          opcode = 1
	opDelete          opcode = 2
	opExists          opcode = 3
	opGetData         opcode = 4
	opSetData         opcode = 5
	opGetACL          opcode = 6
	opSetACL          opcode = 7
	opGetChildren     opcode = 8
	opSync            opcode = 9
	opPing            opcode = 11
	opGetChildren2    opcode = 12
	opCheck           opcode = 13
	opMulti           opcode = 14
	opCreate2         opcode = 15
	opCreateContainer opcode = 19
	opCreateTTL       opcode = 21
	opAuth            opcode = 100
	opSetWatches      opcode = 101
	opSASL            opcode = 102
	opCloseSession    opcode = -11
)

func (o opcode) creates() bool {
	return o == opCreate || o == opCreate2 || o == opCreateContainer || o == opCreateTTL
}

// defined reports whether ZooKeeper 3.8 has a request with this number.
func (o opcode) defined() bool {
	return o >= 1 && o <= 22 && o != 10 || o >= 100 && o <= 107 || o == opCloseSession
}

// unservedNames has the requests of ZooKeeper 3.8 that the port does not serve.
var unservedNames = map[opcode]string{
	16: "reconfig", 17: "checkWatches", 18: "removeWatches", 20: "deleteContainer", 22: "multiRead", 103: "getEphemerals", 104: "getAllChildrenNumber",
	105: "setWatches2 (persistent watches)", 106: "addWatch (persistent watches, as in Curator's CuratorCache and GroupMember)", 107: "whoAmI",
}

// unserved is the refusal of a kind of request, or of an item of a multi.
type unserved opcode

func (u unserved) Unwrap() error { return errUnimplemented }

func (u unserved) Error() string {
	return fmt.Sprintf("this port does not serve the request %s, type %d", cmp.Or(unservedNames[opcode(u)], opNames[opcode(u)].label, "unknown"), int32(u))
}

// The flags of a create are an enumeration, not bits.
const (
	modePersistent = iota
	modeEphemeral
	modeSequential
	modeEphemeralSequential
	modeContainer
	modeTTL
	modeTTLSequential
)

type eventType int32

const (
	nodeCreated eventType = iota + 1
	nodeDeleted
	dataChanged
	childrenChanged
)

const (
	xidEvent       = -1
	xidPing        = -2
	stateConnected = 3
	anyVersion     = -1
	passwordBytes  = 16
)

// A code is an error that the client gets as an answer. Any other error ends the connection,
// which is the protocol's way to say that an outcome is unknown.
type code int32

const (
	errSystem          code = -1
	errNotAttempted    code = -2
	errMarshalling     code = -5
	errUnimplemented   code = -6
	errBadArguments    code = -8
	errNoNode          code = -101
	errNoAuth          code = -102
	errBadVersion      code = -103
	errEphemeralParent code = -108
	errNodeExists      code = -110
	errNotEmpty        code = -111
	errSessionExpired  code = -112
	errInvalidACL      code = -114
	errAuthFailed      code = -115
	errSessionMoved    code = -118
)

func (c code) Error() string { return fmt.Sprintf("ZooKeeper error %s (%d)", codeNames[c], int32(c)) }

// because explains a refusal that ZooKeeper would not make. The protocol carries no text, so
// the daemon logs it.
func (c code) because(format string, args ...any) error {
	return fmt.Errorf("%s (%w)", fmt.Sprintf(format, args...), c)
}

// codeOf returns the answer for err, and false if there is none.
func codeOf(err error) (code, bool) {
	c, ok := errors.AsType[code](err)
	return c, ok || err == nil
}
