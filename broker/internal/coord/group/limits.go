package group

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"unique"

	"github.com/twmb/franz-go/pkg/kerr"
)

const (
	// MaxName is the longest name of a group with members. It is part of registry keys.
	MaxName = 1024

	// maxMembers limits a group's members, and also its pending ids, whatever group.max.size
	// says. With maxProtocols it bounds the time that one join takes from other groups.
	maxMembers   = 20_000
	maxProtocols = 32

	// maxGroupBytes keeps one group from using up Config.MaxMemory.
	maxGroupBytes = 32 << 20

	// loadedGrowth is how many times its size a loaded group may take, however much memory is left.
	// Its record has only one protocol of each member, and a rebalance brings the others back.
	loadedGrowth = 4

	// maxIDPrefix is how much of a client or instance id goes into a member id.
	maxIDPrefix = 1024

	// maxString is the longest string in a record.
	maxString = math.MaxInt16
)

// Estimates of the memory that things take beside their strings and bytes.
const (
	groupOverhead    = 1024 // with its timer, its entry in the offsets table and its row in the observer
	memberOverhead   = 304  // with its contact
	protocolOverhead = 48
	pendingOverhead  = 80
)

func validName(name string) bool {
	return name != "" && len(name) <= MaxName && !strings.Contains(name, "\x00")
}

func (mb *member) size() int {
	n := memberOverhead + len(mb.id) + len(mb.clientID) + len(mb.host) + len(mb.assignment)
	if mb.instance != nil {
		n += len(*mb.instance)
	}
	return n + protocolsSize(mb.protocols)
}

func protocolsSize(list []protocol) (n int) {
	for _, p := range list {
		n += protocolOverhead + len(p.name) + len(p.metadata)
	}
	return n
}

func (m *Machine) charge(g *group, bytes int) {
	g.bytes += bytes
	m.env.Memory.Add(int64(bytes))
}

func (m *Machine) setProtocolType(g *group, protocolType string) {
	m.charge(g, len(protocolType)-len(g.protocolType))
	g.protocolType = intern(protocolType)
}

// intern lets groups share the memory of a string that many of them have.
func intern(s string) string { return unique.Make(s).Value() }

var (
	errName          = fmt.Errorf("a group name has 1 to %d bytes and no NUL: %w", MaxName, kerr.InvalidGroupID)
	errLongString    = fmt.Errorf("an instance id, protocol type or protocol name exceeds %d bytes: %w", maxString, kerr.InvalidRequest)
	errManyProtocols = fmt.Errorf("a member offers more than %d protocols: %w", maxProtocols, kerr.InconsistentGroupProtocol)
	errManyMembers   = fmt.Errorf("the group has %d members or unused member ids: %w", maxMembers, kerr.GroupMaxSizeReached)
	errGroupBytes    = fmt.Errorf("the group would take more than %d MiB: %w", maxGroupBytes>>20, kerr.GroupMaxSizeReached)
	errMemory        = fmt.Errorf("groups have used up their memory; raise --group-max-memory-bytes: %w", kerr.CoordinatorNotAvailable)
)

// checkRoom returns an error unless the group may grow by so many bytes.
func (s *step) checkRoom(bytes int) error {
	used, granted, limit := 0, 0, s.cfg.MaxMemory/2
	if s.g != nil {
		used, granted, limit = s.g.bytes, s.g.granted, s.cfg.MaxMemory
	}
	switch {
	case bytes <= 0:
	case used+bytes > maxGroupBytes:
		return errGroupBytes
	case used+bytes > granted && s.env.Memory.Load()+int64(bytes) > limit:
		return errMemory
	}
	return nil
}

// codeOf returns the Kafka error code that err wraps.
func codeOf(err error) int16 { return kerrOf(err).Code }

func kerrOf(err error) *kerr.Error {
	if known, ok := errors.AsType[*kerr.Error](err); ok {
		return known
	}
	return kerr.UnknownServerError
}
