package groupcoord

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// topicCommit is a commit to the topic in progress. The coordinator's goroutine writes
// its results, which may be read once the call has ended.
type topicCommit struct {
	m     *Manager
	p     int32
	req   *api.OffsetCommitRequest
	call  *coordinator.Call // nil after err
	err   error
	table offsets.CommitRequest
	// tokens are the owner keys' tokens, for a registered committer that sends no fences.
	tokens     []int64
	owners     []ownership  // of all partitions, if they were read for a commit without fences
	verifiedAt offsets.Mark // the table's mark before the owner keys were read

	codes      []offsets.Code
	unverified []int        // partitions whose owner keys must be read first
	askedAt    offsets.Mark // the table's mark when unverified was set
	refusal    error        // of the whole commit
	isMember   bool         // of the Kafka group
	mixed      bool         // the group has members of both kinds

	accepted offsetstore.Accepted // nil once it has been called
	ran      bool                 // see awaitShard
	inKafka  *holds.Request       // nil unless the holder has something to store
}

// Commit implements offsetroute.TopicStore. It submits the commit at once, which preserves the
// order of a connection. A commit that needs owner keys is submitted again later; its fences order it.
func (m *Manager) Commit(req *api.OffsetCommitRequest, accepted offsetstore.Accepted) offsetstore.Pending {
	c := &topicCommit{m: m, req: req, accepted: accepted}
	c.p, c.err = m.localPartition(req.Group)
	if c.err != nil {
		return c
	}
	c.buildRequest()
	if req.Sole {
		c.call = m.runtime.Run(c.p, c.apply)
	} else {
		c.call = m.runtime.Submit(c.p, c.apply) // pipelined commits share a batch
	}
	return c
}

// buildRequest converts the commit for the table.
func (c *topicCommit) buildRequest() {
	c.table = offsets.CommitRequest{Group: c.req.Group, Members: c.req.Fenced, Retention: c.req.Retention,
		Partitions: make([]offsets.CommitPartition, len(c.req.Commits))}
	for i := range c.req.Commits {
		in, out := &c.req.Commits[i], &c.table.Partitions[i]
		*out = offsets.CommitPartition{Topic: in.Topic, TopicID: in.TopicID, Partition: in.Partition, Offset: in.Offset,
			LeaderEpoch: in.Epoch, Metadata: in.Metadata, Timestamp: in.Timestamp, Fence: in.Fence,
			Expects: in.Expects, Expected: in.Expected}
		if c.m.opts.Retention == 0 {
			out.Timestamp = -1 // a client's wrong clock must not make its offsets expire once a retention is set
		}
		if in.Err == nil && c.m.blocked.has(in.Topic, c.p) {
			in.Err = errPurging
		}
		if in.Err != nil {
			out.Refused = offsets.CodeUnknownPartition // in.Err has the real cause
		}
	}
}

var errPurging = fmt.Errorf("%w: commits for a deleted topic of that name are being removed", kerr.CoordinatorLoadInProgress)

// apply runs on the coordinator's goroutine, possibly more than once.
func (c *topicCommit) apply(t *shard, now time.Time) coordinator.Result {
	return c.m.backend.commit(c, t, now)
}

// checkCommitter reports whether the commit can be stored now. If not, it is refused, or needs owner keys.
func (c *topicCommit) checkCommitter(t *shard, now time.Time) bool {
	c.codes, c.unverified = nil, nil
	c.isMember, c.refusal = c.checkMember(t, now)
	if c.refusal != nil {
		return false
	}
	if !c.isMember && c.verifiedAt != t.Mark() {
		c.unverified = c.needOwners(t.Table)
		if len(c.unverified) > 0 {
			c.askedAt = t.Mark()
			return false
		}
	}
	if c.mixed {
		c.fenceMixed(t)
	}
	for i, token := range c.tokens {
		p := &c.table.Partitions[i]
		if floor, known := t.Floor(c.req.Group, p.Topic, p.Partition); known && floor.Token > token && p.Refused == offsets.CodeNone {
			p.Refused = offsets.CodeFenced // a later owner has already fetched
		}
	}
	return true
}

func (c *topicCommit) committer() offsetstore.Committer {
	return offsetstore.Committer{IsMember: c.isMember, Registered: c.tokens != nil}
}

// WritesEtcd implements offsetroute.TopicStore.
func (m *Manager) WritesEtcd(group string) bool {
	return m.backend.writesEtcd(group)
}

// updateFloors notes a registered committer as the owner, so that a concurrent deletion sees it.
// A committer without a token may have succeeded the last known owner, which must then prove
// itself again. Otherwise a late commit of that owner would move the offset back.
func (c *topicCommit) updateFloors(t *shard) {
	if !c.req.Fenced && c.tokens == nil && t.HasFloors(c.req.Group) {
		for i, code := range c.codes {
			p := &c.table.Partitions[i]
			if _, known := t.Floor(c.req.Group, p.Topic, p.Partition); known && code == offsets.CodeNone {
				t.ForgetFloorsOf(c.req.Group, p.Topic)
			}
		}
	}
	for i, token := range c.tokens {
		if p := &c.table.Partitions[i]; c.codes[i] == offsets.CodeNone {
			t.SetFloor(c.req.Group, p.Topic, p.Partition, token)
		}
	}
}

// needOwners returns the partitions whose owner keys must be read. A client with a
// member id but no fences may be a registered consumer, which may commit only what it
// owns.
func (c *topicCommit) needOwners(t *offsets.Table) []int {
	switch {
	case c.req.Fenced:
		return t.Unproven(&c.table)
	case c.req.Member == "" && !(c.mixed && c.anonymous()):
		return nil
	}
	all := make([]int, len(c.table.Partitions))
	for i := range all {
		all[i] = i
	}
	return all
}

// Wait implements offsetstore.Pending.
func (c *topicCommit) Wait(ctx context.Context) (offsetstore.Committer, error) {
	err := c.err
	if err == nil {
		err = c.m.backend.awaitCommit(ctx, c)
	}
	for err == nil && len(c.unverified) > 0 {
		if err = c.verifyOwners(ctx); err == nil {
			c.ran = false
			c.call = c.m.runtime.Submit(c.p, c.apply)
			err = c.m.backend.awaitCommit(ctx, c)
		}
	}
	switch {
	case err != nil:
		return offsetstore.Committer{}, err
	case c.refusal != nil:
		if limit, exceeded := c.exceededLimit(); exceeded && c.m.groupWarnings.Allow() {
			c.m.opts.Logger.Warn("commit refused", "group", fmt.Sprintf("%.256s", c.req.Group), "limit", limit, "error", c.refusal)
		}
		c.m.metrics.commits(false, 0, len(c.req.Commits))
		return offsetstore.Committer{}, c.refusal
	}
	c.setErrors()
	return c.committer(), nil
}

// exceededLimit returns the limit in bytes for which the commit is refused, if that is the reason.
func (c *topicCommit) exceededLimit() (int64, bool) {
	switch {
	case c.refusal == errOffsetMemory:
		return c.m.opts.MaxOffsetMemory, true
	case c.refusal == errEtcdShare:
		return c.m.etcdShare(), true
	case c.req.Transaction != nil && errors.Is(c.refusal, kerr.PolicyViolation):
		return c.m.opts.Transactions.Memory.Limit, true
	}
	return 0, false
}

// verifyOwners reads the owner keys of the unverified partitions.
func (c *topicCommit) verifyOwners(ctx context.Context) error {
	list := make([]registry.Partition, len(c.unverified))
	for i, n := range c.unverified {
		list[i] = c.partition(n)
	}
	registered, owners, err := c.m.registry.readOwners(ctx, c.req.Group, c.req.Member, list)
	if err != nil {
		return fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
	}
	c.verifiedAt = c.askedAt
	if !c.req.Fenced {
		c.refuseUnowned(registered, owners)
		return nil
	}
	for i, n := range c.unverified {
		c.table.Partitions[n].Owner = owners[i].token
	}
	return nil
}

// refuseUnowned refuses the partitions that a registered consumer does not own.
func (c *topicCommit) refuseUnowned(registered bool, owners []ownership) {
	c.buildRequest()
	c.tokens, c.owners = nil, owners
	if !registered {
		return
	}
	c.table.Members, c.tokens = true, make([]int64, len(owners))
	for i, o := range owners {
		c.tokens[i] = o.token
		if p := &c.table.Partitions[i]; o.consumer == "" && p.Refused == offsets.CodeNone {
			p.Refused = offsets.CodeFenced
		}
	}
}

func (c *topicCommit) partition(i int) registry.Partition {
	in := &c.req.Commits[i]
	return registry.Partition{Topic: in.Topic, Home: in.Home, Number: in.Partition}
}

// checkMember checks the committer against the group, and reports whether it is a member.
// Version 1 names a generation too, which counts only for a Kafka group.
func (c *topicCommit) checkMember(t *shard, now time.Time) (bool, error) {
	req, generation := c.req, int32(-1)
	if t.groups.IsShare(req.Group) {
		return false, errShareGroup
	}
	if req.Joined || req.Version == 1 && req.Member != "" && req.Generation > 0 {
		generation = req.Generation
	}
	if req.Transaction != nil && generation < 0 && req.Member == "" && req.Instance == nil {
		return false, nil // before KIP-447, a producer could not name the member
	}
	g, _ := t.groups.Summary(req.Group)
	c.mixed = g.Mixed
	// The owner keys decide about members in the registry. Resets are refused as in any Kafka group.
	if c.mixed && generation < 0 && !t.groups.HasConsumer(req.Group, req.Member) && req.Caller != api.CallerTool {
		return false, nil
	}
	if g.Kind == groupkind.Consumer {
		generation = min(generation, req.Generation) // a static member that is away has -2
		return t.groups.CheckConsumerCommit(req.Group, req.Version, generation, req.Member, c.partitions)
	}
	switch isMember, err := t.groups.CheckCommit(req.Group, generation, req.Member, req.Instance, now); {
	case err == kerr.RebalanceInProgress && req.Transaction != nil: // the next owner waits for pending offsets
		return true, nil
	case isMember || err != nil || !req.Joined:
		return isMember, err
	case t.Has(req.Group):
		return false, kerr.UnknownMemberID
	case req.Version >= 9: // it may have named the epoch of a KIP-848 member
		return false, kerr.GroupIDNotFound
	}
	return false, kerr.IllegalGeneration
}

// partitions iterates over the partitions that are to be stored.
func (c *topicCommit) partitions(yield func(assignor.Partition) bool) {
	for i := range c.table.Partitions {
		if p := &c.table.Partitions[i]; p.Refused == offsets.CodeNone && !yield(assignor.Partition{Topic: p.TopicID, Number: p.Partition}) {
			return
		}
	}
}

// setErrors sets each partition's result. Duplicates get the result of the last one.
func (c *topicCommit) setErrors() {
	var last map[registry.TopicPartition]error
	stored, fenced := 0, 0
	for i := len(c.codes) - 1; i >= 0; i-- {
		in := &c.req.Commits[i]
		switch code := c.codes[i]; {
		case code == offsets.CodeSuperseded:
			if last == nil {
				last = map[registry.TopicPartition]error{}
				for j := range c.codes {
					if c.codes[j] != offsets.CodeSuperseded {
						last[registry.TopicPartition{Topic: c.req.Commits[j].Topic, Number: c.req.Commits[j].Partition}] = c.req.Commits[j].Err
					}
				}
			}
			if in.Err == nil {
				in.Err = last[registry.TopicPartition{Topic: in.Topic, Number: in.Partition}]
			}
		case in.Err != nil:
		case code == offsets.CodeNone:
			stored++
		case code == offsets.CodeFenced && c.isMember && c.mixed && c.req.Transaction == nil:
			// Kafka accepts such commits, so applications that send them do not expect an error.
			in.Err = offsetstore.ErrIgnored
			fenced++
			if fenced == 1 && c.m.groupWarnings.Allow() {
				c.m.opts.Logger.Warn("commit ignored, because the member does not own the partition", "group", c.req.Group, "member", c.req.Member,
					"topic", in.Topic, "partition", in.Partition)
			}
		default:
			if code == offsets.CodeFenced {
				fenced++
			}
			in.Err = kerr.ErrorForCode(int16(code))
		}
	}
	if c.req.Transaction != nil {
		stored = 0 // the marker counts them
	}
	c.m.metrics.commits(c.req.Fenced || c.isMember || c.tokens != nil, stored, fenced)
}
