package kafkagroup

import (
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// MemberFor returns the member of c that s stands for, or nil if there is none or s is nil.
// A static member keeps its stand-in when it returns with another member id.
func MemberFor(s *registry.StandIn, c groupapi.Classic) *groupapi.ClassicMember {
	if s == nil {
		return nil
	}
	for i := range c.Members {
		if m := &c.Members[i]; m.ID == s.Member || s.Instance != "" && m.InstanceID != nil && *m.InstanceID == s.Instance {
			return m
		}
	}
	return nil
}

// Deserted describes the stand-in of a registration if c has no member for it. Otherwise, and if s is nil, it returns "".
func Deserted(id string, s *registry.StandIn, c groupapi.Classic) string {
	if s == nil || MemberFor(s, c) != nil {
		return ""
	}
	return "the coordinator has no member for proxy member " + id
}
