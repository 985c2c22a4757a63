// Package offsetstore has what the stores of offsets and their router share: the results that a
// topic store reports, the order of a client's commits, and the counters of commits. With it, a
// store and package offsetroute need not import each other.
package offsetstore

import (
	"context"
	"fmt"
	"slices"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/registry"
)

// ErrLoading means that a topic store will serve the group soon.
var ErrLoading = coordinator.ErrLoading

// ErrIgnored keeps a commit out of the registry too, and has the code of a success.
var ErrIgnored = &kerr.Error{Message: "NONE", Description: "The commit is ignored, because the member has lost the partition."}

// Handover is a partition that a stand-in has claimed, or is about to release, or one that has no
// owner when the group becomes a Kafka group.
type Handover struct {
	registry.Partition
	TopicID      uuid.UUID
	TopicCreated int64 // the create revision of the topic's record
	Mirrored     bool  // the topic is Kafka's
	Token        int64 // that of the owner key; 0 in a list of partitions without owners
	InUse        bool  // a Kafka member is reading it already
	Shared       bool  // members of both kinds read the topic
}

// Pending is a commit that a topic store has put in order.
type Pending interface {
	// Wait returns when the commit is durable or refused, and is called once. The error is about
	// the whole commit; each partition has its own in the request.
	Wait(ctx context.Context) (Committer, error)
}

// Accepted may be called once for a commit, when the store has accepted all its partitions and is about
// to write them. It must not block. If the store is in etcd, the decision counts only while lead holds.
type Accepted func(by Committer, lead *registry.Cond)

// Committer is what a topic store has found out about the sender of a commit.
type Committer struct {
	// IsMember means that the sender is a member of the Kafka group.
	IsMember bool
	// Registered means that the sender is a member in the registry, and has sent no fences.
	Registered bool
}

// IsReset reports whether a commit comes from one of Muster's tools or from an admin client. Any other commit
// that repeats an offset without a leader epoch leaves the stored epoch in place.
func IsReset(req *api.OffsetCommitRequest) bool {
	return req.Caller == api.CallerTool || req.Inspects && req.Member == ""
}

// Members is what a topic store knows of the members of a Kafka group.
type Members struct {
	Active bool // the group is in any state but Empty
}

// Counters count the committed offsets of all stores, which share one metric.
type Counters struct {
	Fenced, Unfenced, Refused prometheus.Counter // of the topic
	Registry                  prometheus.Counter
}

// NewCounters registers the metric.
func NewCounters(r prometheus.Registerer) *Counters {
	commits := metric.Counters(r, "offset_commits_total",
		"Offsets committed, by the store and by whether they came from a known owner.", "store", "kind")
	return &Counters{Fenced: commits.WithLabelValues("topic", "fenced"), Unfenced: commits.WithLabelValues("topic", "unfenced"),
		Refused: commits.WithLabelValues("topic", "refused"), Registry: commits.WithLabelValues("registry", "unfenced")}
}

// ReadPartitions implements api.Offsets.Partitions on a registry.
func ReadPartitions(ctx context.Context, store registry.Store, root registry.Root, topics []string) (map[string]map[int32]bool, error) {
	exists := map[string]map[int32]bool{}
	for part := range slices.Chunk(slices.Compact(slices.Sorted(slices.Values(topics))), registry.MaxNested) {
		var t registry.Txn
		for _, name := range part {
			t.Then = append(t.Then, registry.Get(root.Topic(name)))
		}
		res, err := store.Txn(ctx, t)
		if err != nil {
			return nil, fmt.Errorf("look for %d topics: %w", len(part), err)
		}
		for i, item := range res.Items {
			if len(item.KVs) == 0 {
				continue
			}
			_, rec, ok, err := root.ParseTopic(item.KVs[0])
			if err != nil {
				return nil, fmt.Errorf("look for topics: %w", err) // an unreadable topic is not a deleted one
			}
			numbers := map[int32]bool{}
			for n := range rec.Partitions {
				numbers[n] = ok && !rec.NoLog
			}
			exists[part[i]] = numbers
		}
	}
	return exists, nil
}
