package registry

import (
	"errors"
	"fmt"
	"strings"
)

// ProtocolClassic is the type of a group whose members send JoinGroup and SyncGroup.
const ProtocolClassic = "classic"

// ProtocolShare is the type of a share group (KIP-932).
const ProtocolShare = "share"

// ProtocolRecord is the value of /consumers/<group>/protocol:
//
//	{"version":1,"type":"classic"}
//
// The coordinator keeps the key while the group has members of Kafka's group protocol.
// Whatever its value, no member can register under [GroupPaths.IDs] while the key exists.
type ProtocolRecord struct {
	Version int32  `json:"version"`
	Type    string `json:"type"`
}

// ParseProtocol reads a ProtocolRecord. It accepts types that it does not know.
func ParseProtocol(kv KV) (ProtocolRecord, error) {
	var rec ProtocolRecord
	if err := decode(kv, &rec); err != nil {
		return rec, err
	}
	if rec.Type == "" {
		return rec, fmt.Errorf("protocol %s: %w: it has no type", kv.Key, ErrRecord)
	}
	return rec, nil
}

// ErrGroupProtocol refuses a registration in a group that has a [ProtocolRecord].
var ErrGroupProtocol = errors.New("the group has members of Kafka's group protocol")

// protocolKeyOf reports whether key is a member's registration,
// <root>/consumers/<group>/ids/<id> with any root. If so, it returns the key of that group's
// [ProtocolRecord].
func protocolKeyOf(key string) (string, bool) {
	parts := strings.Split(key, "/")
	n := len(parts)
	if n < 5 || parts[n-4] != "consumers" || parts[n-2] != "ids" {
		return "", false
	}
	return GroupPaths{base: strings.Join(parts[:n-2], "/")}.Protocol(), true
}
