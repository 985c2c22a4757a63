package registry

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Actions of a HistoryRecord.
const (
	ActionClaimed  = "claimed"
	ActionReleased = "released"
)

// HistoryRecord is the value of /consumers/<group>/history/<entry>: what one
// transaction claimed or released, for example
//
//	{"version":1,"timestamp":"1796009631365","member":"node-b:5c97…","action":"claimed","partitions":{"orders":["1-0"]},"reason":"joined","strategy":"range","snapshot":"812"}
//
// Partitions lists by topic the names of the partitions (Partition.Name). Snapshot is the
// revision of the group's state from which the member computed the claim or release. Causes
// say why the partitions moved, and Reason says the same in words. Entries of older members
// have only Reason.
//
// The coordinator writes an entry for each rebalance of members of Kafka's group protocol.
// It has a Generation, and no Partitions or Snapshot. Member started the rebalance, and
// Action is ActionReleased if no member is left. In a consumer group (KIP-848) there is an
// entry for each target assignment, and Generation is its epoch.
type HistoryRecord struct {
	Version    int32               `json:"version"`
	Time       string              `json:"timestamp"`
	Member     string              `json:"member"`
	Action     string              `json:"action"`
	Partitions map[string][]string `json:"partitions,omitzero"`
	Reason     string              `json:"reason"`
	Causes     []HistoryCause      `json:"causes,omitempty"`
	Strategy   string              `json:"strategy"`
	Snapshot   int64               `json:"snapshot,string,omitzero"`

	Generation int32 `json:"generation,omitempty"` // above 0 in the coordinator's entries only
	Members    int32 `json:"members,omitempty"`    // in that generation

	// These are set for a group that uses Kafka's consumer protocol (KIP-848).
	Consumer bool       `json:"consumer,omitempty"`
	Moved    int        `json:"moved,omitempty"` // partitions that have another member in the new target
	Moves    []Handover `json:"moves,omitempty"` // as many of the moved partitions as fit into the entry

	// Share is set for a share group. Its entries have no moves, because its partitions have no owners.
	Share bool `json:"share,omitempty"`

	CoordinatorDetails

	// Departure is set if Member's session ends with this entry, which then needs no
	// Partitions. Its value is "left", "lost its session" if the member's process goes on, or
	// "died" followed by the evidence of the death in parentheses. "reserved" means that the member
	// has left and keeps its place. With "drained" and "undrained" only the registration ends.
	Departure string `json:"departure,omitempty"`
	// Noticed marks a Departure or a release that a daemon has written because nobody else did. With Late, that
	// daemon has not seen the keys go, so they may have gone long before.
	Noticed bool `json:"noticed,omitempty"`
	Late    bool `json:"late,omitempty"`

	// ZooKeeper marks an entry that a daemon wrote for a member that joined through the
	// daemon's ZooKeeper port.
	ZooKeeper bool `json:"zookeeper,omitempty"`
	// StandIn marks a claim or release that the coordinator of a mixed group wrote for a Kafka
	// client. What the client holds when the group becomes mixed, or ceases to be, has no entry.
	StandIn bool `json:"stand_in,omitempty"`

	// Order is set in an entry that records an operator's order. Such an entry has no Partitions, and
	// its Member is a placeholder.
	Order *HistoryOrder `json:"order,omitempty"`
}

// HistoryOrder says who has begun or ended a pause or a drain, and why.
type HistoryOrder struct {
	Event   string `json:"event"`   // "paused", "resumed", "drained", "undrained" or "unreserved"
	Subject string `json:"subject"` // such as "orders:7", "all topics", "member a" or "host node-b"
	By      string `json:"by"`
	Reason  string `json:"reason,omitempty"`
}

// HistoryCause is one reason why partitions of a registry group moved. Its Event is one of:
//
//   - "joined", "left" or "gone", of Member. A member that is gone has left or died.
//   - "strategy_changed" or "subscription_changed", with the strategy or the members in Names.
//   - "topic_created", "topic_deleted", "topic_recreated", "topic_resized", "topic_moved" or
//     "topic_changed", with the topics in Names.
//   - "target_changed": a sticky group's target assignment was rewritten.
//   - "paused" or "resumed": an operator has paused or resumed the partitions.
//   - "drained" or "undrained", of Member: an operator has drained it, or has undone that.
//   - "key_deleted" or "fenced": an owner key was deleted, or a commit was fenced.
//   - "unreadable": a member's registration cannot be read.
//   - "client_chose": a ZooKeeper client released a partition of its own accord.
//   - "failed" and "failed_with": the member's application returned an error. Names has the
//     partition and offset in the first, and the error in the second.
//   - "omitted", which ends a full list. More counts the changes that did not fit.
//
// Later versions may add events. In a stored entry, a name of more than 256 bytes is cut
// and ends with a checksum.
type HistoryCause struct {
	Event  string   `json:"event"`
	Member string   `json:"member,omitempty"`
	Names  []string `json:"names,omitempty"`
	More   int      `json:"more,omitempty"` // how many further members or topics had the event

	// With "topic_resized": how many partitions the topic has, and had before.
	Partitions int `json:"partitions,omitempty"`
	Had        int `json:"had,omitempty"`
}

// A Handover lists partitions of one topic that a group's new assignment gives to another
// member.
type Handover struct {
	Topic      string  `json:"topic"`
	Partitions []int32 `json:"partitions"`     // sorted
	From       string  `json:"from,omitempty"` // empty for nobody
	To         string  `json:"to,omitempty"`   // empty for nobody
}

// ParseHistory parses one entry of a group's history.
func ParseHistory(kv KV) (HistoryRecord, error) {
	var rec HistoryRecord
	if err := decode(kv, &rec); err != nil {
		return rec, err
	}
	bad := func(format string, args ...any) (HistoryRecord, error) {
		return rec, fmt.Errorf("history entry %s: %w: %s", kv.Key, ErrRecord, fmt.Sprintf(format, args...))
	}
	if _, err := strconv.ParseInt(rec.Time, 10, 64); err != nil {
		return bad("timestamp %q", rec.Time)
	}
	if rec.Member == "" || rec.Action != ActionClaimed && rec.Action != ActionReleased {
		return bad("member %q, action %q", rec.Member, rec.Action)
	}
	for topic, names := range rec.Partitions {
		for _, name := range names {
			if _, _, err := parsePartitionName(name); err != nil {
				return bad("topic %s: %v", topic, err)
			}
		}
	}
	return rec, nil
}

// PartitionList returns the Partitions, sorted. It leaves out a name that ParseHistory would refuse.
func (rec HistoryRecord) PartitionList() (list []Partition) {
	for topic, names := range rec.Partitions {
		list = slices.Grow(list, len(names))
		for _, name := range names {
			if home, number, err := parsePartitionName(name); err == nil {
				list = append(list, Partition{Topic: topic, Home: home, Number: number})
			}
		}
	}
	slices.SortFunc(list, ComparePartitions)
	return list
}

// PruneHistory deletes the oldest entries of the group's history until keep are left.
// Several callers may prune at once, because an entry's place in the order never changes.
func PruneHistory(ctx context.Context, st Store, group GroupPaths, keep int) error {
	keep = max(keep, 0)
	req := RangeRequest{Key: group.History(), Prefix: true, KeysOnly: true, Limit: int64(keep + listPage)}
	for {
		res, err := st.Range(ctx, req)
		if err != nil {
			return fmt.Errorf("list history: %w", err)
		}
		slices.SortFunc(res.KVs, func(a, b KV) int {
			return cmp.Or(cmp.Compare(a.CreateRevision, b.CreateRevision), strings.Compare(a.Key, b.Key))
		})
		// Delete all but the newest keep entries of this page. That is safe even if the page
		// is not the whole history: at least keep entries are newer than each deleted one.
		old := res.KVs[:max(len(res.KVs)-keep, 0)]
		for part := range slices.Chunk(old, MaxTxnOps) {
			var t Txn
			for _, kv := range part {
				t.Then = append(t.Then, Delete(kv.Key))
			}
			if _, err := st.Txn(ctx, t); err != nil {
				return fmt.Errorf("delete %d entries of history: %w", len(part), err)
			}
		}
		if !res.More || len(old) == 0 {
			return nil
		}
	}
}
