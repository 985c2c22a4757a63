package holds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
)

// ZooKeeper and the registry never forget an offset, but Kafka does after offsets.retention.minutes.
// Committing again does not prevent that once a group has had members. Version 4 of OffsetCommit is
// the last that names its own retention, so Muster's own commits use it. That version has no leader epoch,
// so their mark carries the epoch. The commits of Kafka's clients are relayed unchanged.
//
// A lasting offset keeps its group alive. If the group has had members, and none for the retention,
// Kafka drops each ordinary commit at its next sweep. Only a member or Recreate ends that.

const (
	lastingVersion = 4
	// lastingRetention is ten years. Kafka's sum would overflow with the largest value.
	lastingRetention = 10 * 365 * 24 * time.Hour
	// fetchBatchVersion is the first of OffsetFetch that takes several groups.
	fetchBatchVersion = 8
)

type lastingCommit struct{ *kmsg.OffsetCommitRequest }

func (lastingCommit) MaxVersion() int16 { return lastingVersion }

func (h *Holds) sendCommit(ctx context.Context, g *group, req *kmsg.OffsetCommitRequest, lasting bool) (*kmsg.OffsetCommitResponse, error) {
	commit := func(req kmsg.Request) (*kmsg.OffsetCommitResponse, error) {
		return send[*kmsg.OffsetCommitResponse](ctx, h, h.sender(g.name), g, req)
	}
	if !lasting {
		return commit(req)
	}
	req.RetentionTimeMillis = lastingRetention.Milliseconds()
	resp, err := commit(lastingCommit{h.withMarks(*req, h.opts.Kafka.Routes())})
	if _, network := errors.AsType[net.Error](err); err != nil && !network && !kerr.IsRetriable(err) && h.MayExpire(ctx) {
		return commit(req)
	}
	if err != nil {
		return nil, err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == kerr.OffsetMetadataTooLarge.Code || p.ErrorCode == kerr.InvalidCommitOffsetSize.Code {
				return commit(lastingCommit{req}) // the marks must not make a commit fail
			}
		}
	}
	return resp, nil
}

// MayExpire reports whether Kafka says that it takes no lasting commits.
func (h *Holds) MayExpire(ctx context.Context) bool {
	return h.lacks(ctx, kmsg.OffsetCommit, lastingVersion)
}

// An Upstream is a group in Kafka.
type Upstream struct {
	Err     error
	Held    bool     // by this cluster
	Taken   bool     // by clients of Kafka
	Joined  bool     // it has had members
	Topics  []string // those of the clients that have taken it, sorted; nil if some are unknown, as during a rebalance
	Offsets []Offset // also copies, and those of topics that are not served
}

// Inspect asks Kafka about groups, with a few requests for all of them. Any daemon may call it.
func (h *Holds) Inspect(ctx context.Context, names []string) []Upstream {
	ctx, cancel := context.WithTimeout(ctx, actionTimeout)
	defer cancel()
	views, errs := h.look(ctx, names)
	// Only OffsetFetch can say that an offset is missing, because it serves groups of every type.
	return h.inspect(ctx, names, views, errs, func(view) bool { return true })
}

// inspect adds the offsets to the views that are wanted.
func (h *Holds) inspect(ctx context.Context, names []string, views []view, errs []error, wanted func(view) bool) []Upstream {
	list, at := make([]Upstream, len(names)), map[string]*Upstream{}
	var asked []kmsg.OffsetFetchRequestGroup
	for i, v := range views {
		list[i] = Upstream{Err: errs[i], Held: v.own != "", Taken: v.own == "" && len(v.others) > 0, Joined: v.joined}
		if list[i].Taken && v.named == len(v.otherIDs) {
			list[i].Topics = slices.Compact(slices.Sorted(slices.Values(v.wanted)))
		}
		if errs[i] == nil && validName(names[i]) && wanted(v) {
			at[names[i]], list[i].Err = &list[i], client.ErrNoAnswer
			asked = append(asked, kmsg.OffsetFetchRequestGroup{Group: names[i], MemberEpoch: -1})
		}
	}
	size := len(asked)
	if size < 2 || h.lacks(ctx, kmsg.OffsetFetch, fetchBatchVersion) {
		size = 1
	}
	for part := range slices.Chunk(asked, size) {
		for _, shard := range h.asker.AskSharded(ctx, &kmsg.OffsetFetchRequest{Groups: part}) {
			if shard.Err != nil {
				for _, g := range shard.Req.(*kmsg.OffsetFetchRequest).Groups {
					at[g.Group].Err = h.opts.Kafka.ExplainCoordinator(g.Group, shard.Err)
				}
				continue
			}
			for _, g := range shard.Resp.(*kmsg.OffsetFetchResponse).Groups {
				if u := at[g.Group]; u != nil {
					u.Offsets, u.Err = h.offsetsOf(&g, nil, func(string) bool { return true })
					u.Err = h.opts.Kafka.ExplainCoordinator(g.Group, u.Err)
				}
			}
		}
	}
	return list
}

// DescribeFully is Describe, but also reads offsets. By these it finds the groups of unknown types, and the
// groups in which Kafka may drop an ordinary commit. withOffsets adds Hold.Offsets.
func (h *Holds) DescribeFully(ctx context.Context, names []string, withOffsets bool) []client.Hold {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	views, errs := h.look(ctx, names)
	list := h.describe(names, views, errs)
	mayBeFragile := func(v view) bool { return v.joined && v.own == "" }
	for i, u := range h.inspect(ctx, names, views, errs, func(v view) bool { return withOffsets || v.untyped || mayBeFragile(v) }) {
		if withOffsets && u.Err == nil {
			list[i].Offsets = h.summarize(u.Offsets)
		}
		switch {
		case !views[i].untyped:
			list[i].Fragile = mayBeFragile(views[i]) && slices.ContainsFunc(u.Offsets, func(o Offset) bool { return o.Lasting })
		case u.Err != nil:
			h.noteProblem(&list[i], "fetch the offsets of", u.Err)
		default:
			list[i].Known = len(u.Offsets) > 0
		}
	}
	return list
}

// summarize tells which of a group's offsets Muster has written, and which Read hides.
func (h *Holds) summarize(list []Offset) *client.KafkaOffsets {
	s, allMarked := &client.KafkaOffsets{Copies: map[string][]int32{}}, map[string]bool{}
	for _, o := range list {
		switch soFar, seen := allMarked[o.Topic]; {
		case !h.opts.Kafka.Serves(o.Topic):
			s.Unserved = append(s.Unserved, o.Topic)
		case o.Copy:
			s.Copies[o.Topic] = append(s.Copies[o.Topic], o.Number)
		case soFar || !seen:
			allMarked[o.Topic] = o.Lasting && o.Metadata == "" // the copy of another cluster keeps its metadata
		}
	}
	s.Unserved = slices.Compact(s.Unserved)
	for topic, marked := range allMarked {
		if marked {
			s.Marked = append(s.Marked, topic)
		}
	}
	return s
}

// CommitDirectly commits to a group without members, bypassing its coordinator.
func (h *Holds) CommitDirectly(ctx context.Context, name string, list []Offset) error {
	ctx, cancel := context.WithTimeout(ctx, actionTimeout)
	defer cancel()
	for part := range slices.Chunk(list, maxMerged) {
		errs, err := h.commit(ctx, &group{name: name, coordinator: -1}, action{offsets: part})
		if err := cmp.Or(err, client.JoinErrors(slices.Collect(maps.Values(errs))...)); err != nil {
			return fmt.Errorf("commit to the upstream group: %w", err)
		}
	}
	return nil
}

// Recreate deletes a group without members, so that Kafka forgets that it has had any, and commits its
// offsets again. The caller must have saved them. mayLack reports whether the group may now lack some.
func (h *Holds) Recreate(ctx context.Context, name string, list []Offset) (mayLack bool, err error) {
	limited, cancel := context.WithTimeout(ctx, actionTimeout)
	defer cancel()
	if err := h.deleteGroup(limited, name); err != nil && err != kerr.GroupIDNotFound {
		// A deletion may be sent twice, so NON_EMPTY_GROUP can follow one that has succeeded.
		return err != kerr.GroupAuthorizationFailed, fmt.Errorf("delete the upstream group: %w", err)
	}
	err = h.CommitDirectly(ctx, name, list)
	return err != nil, err
}
