package daemons

import (
	"strconv"

	"github.com/muster-io/muster/registry"
)

// EtcdMember is a member of etcd, as muster cluster members and the web page list it.
type EtcdMember struct {
	ID       string   `json:"id"`
	Name     *string  `json:"name"` // null until it has started
	Role     string   `json:"role"` // leader, voter or learner
	PeerURLs []string `json:"peer_urls"`
	Answers  bool     `json:"answers"` // it has answered this question
	// Runs is null if the member has not answered, since its address may merely be out of reach from here.
	Runs *bool `json:"runs"`
}

// EtcdMembers describes the members of a quorum.
func EtcdMembers(q registry.Quorum) []EtcdMember {
	list := make([]EtcdMember, len(q.Members))
	for i, m := range q.Members {
		list[i] = EtcdMember{ID: MemberID(m), Role: "voter", PeerURLs: m.PeerURLs, Answers: m.Committed >= 0, Runs: Runs(m)}
		if m.Name != "" {
			list[i].Name = &m.Name
		}
		if m.Learner {
			list[i].Role = "learner"
		}
	}
	list[q.Leader].Role = "leader"
	return list
}

// AnswersText says in a table whether the member answers.
func (m EtcdMember) AnswersText() string {
	switch {
	case m.Runs == nil:
		return "unknown from here"
	case m.Answers:
		return "yes"
	}
	return "no"
}

// Runs returns whether a member runs, or nil if that is unknown.
func Runs(m registry.QuorumMember) *bool {
	if answers, neverStarted := m.Committed >= 0, m.Name == ""; answers || neverStarted {
		return &answers
	}
	return nil
}

// MemberID returns a member's id as etcd's tools print it.
func MemberID(m registry.QuorumMember) string { return strconv.FormatUint(m.ID, 16) }
