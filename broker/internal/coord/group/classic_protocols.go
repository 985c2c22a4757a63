package group

import (
	"bytes"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// protocol is an assignor that a member offers, with the member's input for it.
type protocol struct {
	name     string
	metadata []byte // never changed: responses share it
}

// copyProtocols copies the protocols of a request, so that they do not retain its frame.
func copyProtocols(in []kmsg.JoinGroupRequestProtocol) []protocol {
	list := make([]protocol, len(in))
	for i, p := range in {
		list[i] = protocol{intern(p.Name), bytes.Clone(p.Metadata)}
	}
	return list
}

func sameProtocols(a, b []protocol) bool {
	return slices.EqualFunc(a, b, func(a, b protocol) bool { return a.name == b.name && bytes.Equal(a.metadata, b.metadata) })
}

func sameNames(a, b []protocol) bool {
	return slices.EqualFunc(a, b, func(a, b protocol) bool { return a.name == b.name })
}

func indexOf(list []protocol, name string) int {
	return slices.IndexFunc(list, func(p protocol) bool { return p.name == name })
}

// metadata returns the member's metadata for a protocol, or nil.
func (mb *member) metadata(name string) []byte {
	if i := indexOf(mb.protocols, name); i >= 0 {
		return mb.protocols[i].metadata
	}
	return nil
}

// allOffer reports whether every member offers a protocol of p's name.
func (g *group) allOffer(p protocol) bool {
	return !slices.ContainsFunc(g.members, func(mb *member) bool { return indexOf(mb.protocols, p.name) < 0 })
}

// supports reports whether the members would still have a common protocol after a join.
// g may be nil.
func (g *group) supports(protocolType string, list []protocol) bool {
	switch {
	case protocolType == "" || len(list) == 0:
		return false
	case g == nil || g.state == Empty:
		return true
	case protocolType != g.protocolType:
		return false
	}
	// Any member's list has a common protocol, which usually saves the search.
	return len(g.members) == 0 || sameNames(list, g.members[0].protocols) || slices.ContainsFunc(list, g.allOffer)
}

// vote returns the common protocol that most members prefer. Kafka's order breaks a tie.
func (g *group) vote() string {
	common := slices.DeleteFunc(slices.Clone(g.leader.protocols), func(p protocol) bool { return !g.allOffer(p) })
	slices.SortStableFunc(common, func(a, b protocol) int { return tieRank(a.name) - tieRank(b.name) })
	votes := make([]int, len(common))
	for _, mb := range g.members {
		for _, p := range mb.protocols {
			if i := indexOf(common, p.name); i >= 0 {
				votes[i]++
				break
			}
		}
	}
	return common[slices.Index(votes, slices.Max(votes))].name
}

// tieRank returns a name's bucket in the Java HashMap in which Kafka counts votes. With it, a
// group that moves here from Kafka keeps its assignor.
func tieRank(name string) int {
	var h uint32
	for _, r := range name {
		h = 31*h + uint32(r)
	}
	return int((h ^ h>>16) % 16)
}
