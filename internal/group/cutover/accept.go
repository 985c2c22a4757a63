package cutover

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/registry"
)

const (
	// MaxReason is the maximum length of the reason that an operator gives for accepting a finding.
	MaxReason = 1000
	// maxAccepted is the maximum size in bytes of the key that stores which dangers of a group an operator has accepted.
	maxAccepted = 256 << 10
)

// An operator can accept these two findings, besides the obstacles of a group that "muster cutover
// status" lists. An accepted obstacle is stored under the obstacle's own name.
const (
	// ShortRetention is the finding that Kafka keeps offsets for too short a time. It concerns all groups.
	// An Acceptance of it stores Kafka's retention in minutes, or "unknown", in Items.
	ShortRetention = "short-retention"
	// FormerTopic is the operator's declaration that a group no longer reads some topics. An Acceptance of
	// it stores these topics in Items.
	FormerTopic = "former-topic"
)

// An Acceptance records an operator's decision that "muster cutover finish" may succeed despite a
// finding, such as possibly skipped records.
type Acceptance struct {
	Finding string `json:"finding"`
	// Items identify exactly what was accepted, such as the partitions, so that a later finding of the
	// same kind does not count as accepted too.
	Items  []string  `json:"items"`
	What   string    `json:"what"` // the description of the finding that the operator saw
	Time   time.Time `json:"time"`
	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
	// LastRead has, for FormerTopic, each topic's entry in Reading.Began as the operator's command saw it. Another entry shows
	// that members have read the topic again. Time cannot show that, because it comes from the clock of the operator's machine.
	LastRead map[string]time.Time `json:"last_read,omitempty"`
}

// Acceptances lists the findings that operators have accepted for one group, or for all groups together, oldest first.
type Acceptances []Acceptance

// Cover reports whether operators have accepted the given kind of finding for every one of the items, such as partitions or moves.
func (list Acceptances) Cover(finding string, items ...string) bool {
	open := func(item string) bool {
		return !slices.ContainsFunc(list, func(a Acceptance) bool { return a.Finding == finding && slices.Contains(a.Items, item) })
	}
	return len(items) > 0 && !slices.ContainsFunc(items, open)
}

// parseAcceptances decodes the value of a key that stores accepted findings. If the value is unreadable, no finding counts as accepted.
func parseAcceptances(kv registry.KV) (list Acceptances) {
	if json.Unmarshal(kv.Value, &list) != nil {
		return nil
	}
	return list
}

// Accept stores that an operator has accepted a finding about a group, or about all groups together if group is empty.
func Accept(ctx context.Context, st registry.Store, root registry.Root, group string, a Acceptance) error {
	return changeAcceptances(ctx, st, In(root).Accepted(group), func(list Acceptances) Acceptances { return append(list, a) })
}

// Unaccept withdraws those of a group's accepted findings for which chosen reports true.
func Unaccept(ctx context.Context, st registry.Store, root registry.Root, group string, chosen func(Acceptance) bool) error {
	return changeAcceptances(ctx, st, In(root).Accepted(group), func(list Acceptances) Acceptances { return slices.DeleteFunc(list, chosen) })
}

// changeAcceptances applies change to the accepted findings that key stores. It tries again if another
// operator has written the key meanwhile.
func changeAcceptances(ctx context.Context, st registry.Store, key string, change func(Acceptances) Acceptances) error {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	for {
		stored, _, err := registry.GetKey(ctx, st, key)
		if err != nil {
			return fmt.Errorf("read the accepted findings: %w", err)
		}
		if stored == nil {
			stored = &registry.KV{}
		}
		op := registry.Delete(key)
		if list := change(parseAcceptances(*stored)); len(list) > 0 {
			op = Put(key, list, 0)
		}
		if len(op.Value) > max(maxAccepted, len(stored.Value)) {
			return fmt.Errorf("the accepted findings would exceed %d KiB; remove old ones with muster cutover accept --undo", maxAccepted>>10)
		}
		res, err := st.Txn(ctx, registry.Txn{If: []registry.Cond{registry.ModifiedAt(key, stored.ModRevision)}, Then: []registry.Op{op}})
		if err != nil {
			return fmt.Errorf("write the accepted findings: %w", err)
		}
		if res.Succeeded {
			return nil
		}
	}
}
