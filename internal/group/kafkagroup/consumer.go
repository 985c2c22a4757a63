package kafkagroup

import (
	"regexp"
	"slices"
	"strings"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// regexMatches returns the topics that match each regular expression of the members. They may be
// more than the members' Topics, because the coordinator resolves expressions in the background.
func regexMatches(c groupapi.Classic, topics map[string]map[int32]int32) map[string][]string {
	found := map[string][]string{"": nil}
	for _, m := range c.Members {
		if _, done := found[m.Regex]; done {
			continue
		}
		found[m.Regex] = nil
		re, err := regexp.Compile(m.Regex)
		if err != nil {
			continue
		}
		re.Longest() // the whole name must match
		for topic := range topics {
			if re.FindString(topic) == topic {
				found[m.Regex] = append(found[m.Regex], topic)
			}
		}
	}
	return found
}

// Has reports whether the sorted list contains p.
func Has(list []registry.TopicPartition, p registry.TopicPartition) bool {
	_, ok := slices.BinarySearchFunc(list, p, groupapi.ComparePartitions)
	return ok
}

// Delays reports whether a partition waits for the next step of m, a member of a consumer
// group: m holds one that is not in its target, or has not taken one that is free.
func (a Assignment) Delays(m groupapi.ClassicMember) bool {
	return slices.ContainsFunc(m.Assigned, func(p registry.TopicPartition) bool { return a.Targets[p] != m.ID }) ||
		slices.ContainsFunc(m.Target, func(p registry.TopicPartition) bool { return len(a.Owners[p]) == 0 })
}

// consumerProgress says what a moving consumer-protocol group waits for.
func consumerProgress(c groupapi.Classic) string {
	var revoking, rejoining, away, behind []string
	a := Assigned(c, nil)
	for _, m := range c.Members {
		switch {
		case m.Epoch == groupapi.EpochAway:
			away = append(away, m.ID)
		case len(m.Revoking) > 0:
			revoking = append(revoking, m.ID)
		case !m.Since.IsZero():
			rejoining = append(rejoining, m.ID)
		case m.Epoch != c.AssignmentEpoch || a.Delays(m):
			behind = append(behind, m.ID)
		}
	}
	var waits []string
	if c.State == groupapi.StateAssigning && c.Problem == "" {
		waits = append(waits, "the next target")
	}
	add := func(ids []string, what string) {
		if len(ids) > 0 {
			waits = append(waits, Names(ids)+" to "+what)
		}
	}
	add(revoking, "revoke partitions")
	add(rejoining, "join again")
	add(away, "return")
	add(behind, "send a heartbeat")
	var parts []string
	if c.Problem != "" {
		parts = append(parts, "the next target cannot be stored: "+c.Problem)
	}
	if len(waits) > 0 {
		parts = append(parts, "waiting for "+strings.Join(waits, ", and for "))
	}
	if len(parts) == 0 {
		return "waiting for heartbeats"
	}
	return strings.Join(parts, "; ")
}
