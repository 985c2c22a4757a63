package deathwatch

import (
	"bufio"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"

	"github.com/muster-io/muster/registry"
)

// Messages are lines of JSON. The daemon speaks first, with a greeting, once it has got
// hold of the process; the consumer may then add and remove sessions for as long as it
// likes. Each add is answered. A bye removes all.
//
// A consumer whose work runs in descendants says add-tree in place of add. It is an op of its
// own because earlier daemons ignore an unknown field, but hang up at an unknown op. Unless the
// consumer is a first process, its first add-tree carries a descriptor of its cgroup.events.

// maxMessage bounds a line in both directions, and so the key of a registration.
const maxMessage = 4 << 10

// What a message asks for.
const (
	opAdd     = "add"
	opAddTree = "add-tree"
	opRemove  = "remove"
	opBye     = "bye"
)

// message is what a consumer says.
type message struct {
	Op     string `json:"op"`
	Lease  string `json:"lease,omitempty"`  // of add and remove, in hex as etcdctl prints it
	Key    string `json:"key,omitempty"`    // of add: the registration
	Secret string `json:"secret,omitempty"` // of add, in hex
	// First says in an add-tree that the process is the first of its pid namespace. The watcher may be unable
	// to see that namespace, and takes its word: a lie hurts only the liar's own session.
	First bool `json:"first,omitempty"`
}

// greeting is the first line of a daemon.
type greeting struct {
	Version int    `json:"version"`
	Cluster string `json:"cluster"`
	Broker  int32  `json:"broker"`
	// Reason says why an agent does not know its cluster. No member would ask it then, and hear a refusal.
	Reason string `json:"reason,omitempty"`
}

// answer is what the daemon says to an add.
type answer struct {
	Lease   string `json:"lease"`
	Watched bool   `json:"watched"`
	Reason  string `json:"reason,omitempty"` // why it is not
}

const protocolVersion = 1

// errMessage marks a line that is no message. The connection ends with it.
var errMessage = errors.New("message cannot be read")

// A Session is what a consumer asks to be watched for.
type Session struct {
	Lease  registry.LeaseID
	Key    string
	Secret Secret
	Notice string // the hash of Secret

	// outlived is set once the registration has been seen after the end of its process.
	outlived   bool
	promise    Promise     // of the Relay, if there is one
	revocation *revocation // of Server.Revoke, if that settles the session
}

// SocketName is the abstract unix socket of a daemon.
func SocketName(clusterID string, broker int32) string {
	return "@muster-" + clusterID + "-" + strconv.Itoa(int(broker))
}

// readLine returns the next line, which is valid until the next call.
func readLine(r *bufio.Reader) ([]byte, error) {
	line, err := r.ReadSlice('\n')
	switch {
	case errors.Is(err, bufio.ErrBufferFull):
		return nil, fmt.Errorf("%w: longer than %d bytes", errMessage, maxMessage)
	case err == io.EOF && len(line) > 0:
		return nil, fmt.Errorf("%w: cut off", errMessage)
	}
	return line, err
}

// parseMessage reads a line of a consumer. What it returns is whole: a session
// with an add, a lease with a remove.
func parseMessage(line []byte) (m message, s Session, err error) {
	if err := json.Unmarshal(line, &m); err != nil {
		return m, s, fmt.Errorf("%w: %w", errMessage, err)
	}
	switch m.Op {
	case opBye:
		return m, s, nil
	case opAdd, opAddTree, opRemove:
	default:
		return m, s, fmt.Errorf("%w: unknown op", errMessage)
	}
	if s.Lease, err = parseLease(m.Lease); err != nil || m.Op == opRemove {
		return m, s, err
	}
	s.Key = m.Key
	if s.Key == "" {
		return m, s, fmt.Errorf("%w: no key", errMessage)
	}
	raw, err := hex.DecodeString(m.Secret)
	if err != nil || len(raw) != len(Secret{}) {
		return m, s, fmt.Errorf("%w: no secret", errMessage)
	}
	s.Secret = Secret(raw)
	s.Notice = s.Secret.Notice()
	return m, s, nil
}

func parseLease(text string) (registry.LeaseID, error) {
	n, err := strconv.ParseUint(text, 16, 64)
	if err != nil || n == 0 || registry.LeaseText(registry.LeaseID(n)) != text {
		return 0, fmt.Errorf("%w: no lease", errMessage)
	}
	return registry.LeaseID(n), nil
}

// encodeLine is the inverse of readLine for any of the messages.
func encodeLine(m any) ([]byte, error) {
	line, err := json.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("encode a message: %w", err)
	}
	line = append(line, '\n')
	if len(line) > maxMessage {
		return nil, fmt.Errorf("%w: longer than %d bytes", errMessage, maxMessage)
	}
	return line, nil
}
