package holds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

const (
	// askTimeout bounds a question that a client waits for. Muster's commands give up on a daemon
	// that is silent for 5 s.
	askTimeout = 4 * time.Second
	// maxOthers bounds the members that a description names.
	maxOthers = 100
	maxTopics = 1000 // likewise

	stateEmpty, stateDead = "Empty", "Dead"

	// unknownMember stands for a member id that Kafka does not tell.
	unknownMember = "unknown"
)

// Describe asks Kafka who is in some groups.
func (h *Holds) Describe(ctx context.Context, names []string) []client.Hold {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	views, errs := h.look(ctx, names)
	return h.describe(names, views, errs)
}

func (h *Holds) describe(names []string, views []view, errs []error) []client.Hold {
	list := make([]client.Hold, len(names))
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	for i, v := range views {
		list[i] = client.Hold{Known: v.known, Held: v.own != "", Holder: v.holder, Others: v.others, Denied: v.denied, Joined: v.joined}
		if v.own != "" {
			wanted := slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(v.wanted))), func(topic string) bool { return h.partitions(topic) == 0 })
			list[i].Topics = wanted[:min(len(wanted), maxTopics)]
		} else if len(v.others) > 0 {
			list[i].Assignment = &v.assignment
		}
		g := h.groups[names[i]]
		if g != nil {
			list[i].Waiting = slices.Sorted(maps.Keys(g.waiting))
		}
		// Kafka keeps the client id of the instance's first daemon. The coordinator answers for one that has ended.
		if v.own != "" && (g != nil && g.member == v.own || !h.opts.Alive(v.holder)) {
			list[i].Holder = h.opts.BrokerID
		}
		if errs[i] != nil {
			h.noteProblem(&list[i], "describe", errs[i])
		} else if g != nil && !g.isOptional() && g.trouble(now) != nil {
			list[i].SetProblem(g.trouble(now))
		}
	}
	return list
}

func (h *Holds) noteProblem(hold *client.Hold, attempt string, err error) {
	hold.SetProblem(fmt.Errorf("%s the upstream group: %w", attempt, err))
	code, refused := errors.AsType[*kerr.Error](err)
	hold.Passing = h.opts.Kafka.Up() == nil && (!refused || code.Retriable)
}

// look returns a view or an error for each name.
func (h *Holds) look(ctx context.Context, names []string) ([]view, []error) {
	found, failed := map[string]*view{}, map[string]error{}
	err := h.opts.Kafka.Up()
	var valid []string
	for _, name := range names {
		if validName(name) {
			valid = append(valid, name)
		} else {
			found[name] = &view{}
		}
	}
	if err == nil && len(valid) > 0 {
		err = h.lookAtClassic(ctx, valid, found, failed)
	}
	// DescribeGroups shows no member of a group of the newer protocol.
	var unsure []string
	for _, name := range valid {
		if v := found[name]; v != nil && name != "" && v.own == "" && len(v.others) == 0 {
			unsure = append(unsure, name)
		}
	}
	if len(unsure) > 0 {
		h.lookAtNewer(ctx, unsure, found, failed)
	}
	untyped := slices.DeleteFunc(unsure, func(name string) bool { return !found[name].untyped })
	if len(untyped) > 0 {
		h.lookAtStreams(ctx, untyped, found, failed)
	}
	views, errs := make([]view, len(names)), make([]error, len(names))
	for i, name := range names {
		if v := found[name]; v != nil && failed[name] == nil {
			slices.SortFunc(v.others, func(a, b client.KafkaMember) int { return cmp.Compare(a.ID, b.ID) })
			views[i] = *v
			views[i].others = slices.Clone(v.others[:min(len(v.others), maxOthers)])
		} else {
			errs[i] = h.opts.Kafka.ExplainCoordinator(name, cmp.Or(failed[name], err, client.ErrNoAnswer))
		}
	}
	return views, errs
}

func (h *Holds) lookAtClassic(ctx context.Context, names []string, found map[string]*view, failed map[string]error) (err error) {
	for _, shard := range h.asker.AskSharded(ctx, &kmsg.DescribeGroupsRequest{Groups: names, IncludeAuthorizedOperations: true}) {
		if shard.Err != nil {
			for _, name := range shard.Req.(*kmsg.DescribeGroupsRequest).Groups {
				failed[name] = shard.Err
			}
			err = shard.Err
			continue
		}
		for _, g := range shard.Resp.(*kmsg.DescribeGroupsResponse).Groups {
			if err := kerr.ErrorForCode(g.ErrorCode); err != nil && err != kerr.GroupIDNotFound {
				failed[g.Group] = err
				continue
			}
			v := &view{known: g.ErrorCode == 0 && g.State != stateDead, joined: g.ProtocolType != "", assignor: g.Protocol}
			v.denied = client.LacksRead(g.AuthorizedOperations)
			v.assignment = client.KafkaAssignment{State: g.State, Assignor: g.Protocol}
			found[g.Group] = v
			for _, m := range g.Members {
				subscription, _ := consumerproto.ParseSubscription(m.ProtocolMetadata) // empty during a rebalance
				member := client.KafkaMember{ID: m.MemberID, ClientID: m.ClientID, Host: m.ClientHost}
				if h.addMember(v, m.InstanceID, member) {
					v.topics = subscription.Topics
				} else {
					assigned, err := consumerproto.Partitions(m.MemberAssignment)
					unreadable := err != nil && len(m.MemberAssignment) > 0 // it is empty during a rebalance
					if g.ProtocolType != protocolType || unreadable {
						v.assignment.Unknown = "only the members can read their assignments, which have the protocol type " + g.ProtocolType
					}
					h.addOwner(v, client.KafkaOwner{KafkaMember: member, InstanceID: m.InstanceID, Topics: subscription.Topics}, assigned)
					v.wanted = append(v.wanted, subscription.Topics...)
					if g.ProtocolType == protocolType && len(subscription.Topics) > 0 {
						v.named++
					}
				}
			}
		}
	}
	return err
}

func (h *Holds) lookAtNewer(ctx context.Context, names []string, found map[string]*view, failed map[string]error) {
	answered := map[string]bool{}
	var cause error
	for _, shard := range h.asker.AskSharded(ctx, &kmsg.ConsumerGroupDescribeRequest{Groups: names}) {
		if shard.Err != nil {
			cause = shard.Err
			continue
		}
		for _, g := range shard.Resp.(*kmsg.ConsumerGroupDescribeResponse).Groups {
			answered[g.Group] = true
			switch v, err := found[g.Group], kerr.ErrorForCode(g.ErrorCode); {
			case v == nil || err == kerr.UnsupportedVersion:
			case err == kerr.GroupIDNotFound:
				v.untyped = !v.known
			case err == kerr.TopicAuthorizationFailed:
				failed[g.Group] = h.lookAtHidden(ctx, g.Group, v)
			case err != nil:
				failed[g.Group] = err
			default:
				v.known, v.joined = true, true
				v.assignment = client.KafkaAssignment{State: g.State, Assignor: g.AssignorName}
				h.addNewerMembers(v, g.Members)
			}
		}
	}
	if cause != nil && h.lacksNewerProtocol(ctx) {
		return
	}
	for _, name := range names {
		if !answered[name] {
			failed[name] = cmp.Or(cause, client.ErrNoAnswer)
		}
	}
}

// hiddenClient stands for the members of a group that Kafka does not show.
var hiddenClient = client.KafkaMember{
	ID:       unknownMember,
	ClientID: "a client with a topic that the daemons' user lacks the right Describe for",
	Host:     "an unknown host",
}

// lookAtHidden fills the view of a group of the newer protocol that Kafka refuses to describe, because a
// member has a topic that the daemon may not describe. A heartbeat tells whether the instance is in the
// group. Without that proof a join could take partitions from clients that read them.
func (h *Holds) lookAtHidden(ctx context.Context, name string, v *view) error {
	member := unknownMember
	h.mu.Lock()
	if g := h.groups[name]; g != nil && g.member != "" {
		member = g.member // Kafka logs each heartbeat that it fences
	}
	h.mu.Unlock()
	// No member has this generation, so the heartbeat renews no session.
	switch err := h.heartbeat(ctx, &group{name: name, coordinator: -1}, action{member: member, generation: -1}); {
	case errors.Is(err, kerr.FencedInstanceID):
		v.own = unknownMember
	case err == nil, isAny(err, kerr.IllegalGeneration, kerr.RebalanceInProgress):
		v.own = member
	case !errors.Is(err, kerr.UnknownMemberID):
		return fmt.Errorf("its members are hidden, and a heartbeat fails: %w", err)
	}
	v.hidden = true
	v.assignment.Unknown = "Kafka hides them, because the daemons' user lacks the right Describe on one of the group's topics"
	v.known, v.joined = true, true
	v.holder = -1
	v.lowest = map[string]int32{}
	h.addMember(v, nil, hiddenClient)
	return nil
}

// lookAtStreams finds the groups of Kafka Streams' own protocol (KIP-1071). The holder is never a member of one.
func (h *Holds) lookAtStreams(ctx context.Context, names []string, found map[string]*view, failed map[string]error) {
	answered := map[string]bool{}
	var cause error
	for _, shard := range h.asker.AskSharded(ctx, &kmsg.StreamsGroupDescribeRequest{Groups: names}) {
		if shard.Err != nil {
			cause = shard.Err
			continue
		}
		for _, g := range shard.Resp.(*kmsg.StreamsGroupDescribeResponse).Groups {
			answered[g.Group] = true
			switch v, err := found[g.Group], kerr.ErrorForCode(g.ErrorCode); {
			case v == nil || err == kerr.GroupIDNotFound || err == kerr.UnsupportedVersion:
			case err == kerr.TopicAuthorizationFailed:
				failed[g.Group] = fmt.Errorf("it is a group of Kafka Streams, and the daemons' user lacks the right Describe on one of its topics: %w", err)
			case err != nil:
				failed[g.Group] = err
			default:
				v.known, v.joined, v.untyped = true, true, false
				v.assignment.Unknown = "the members of Kafka Streams own tasks; kafka-streams-groups.sh lists them"
				for _, m := range g.Members {
					h.addMember(v, nil, client.KafkaMember{ID: m.MemberID, ClientID: m.ClientID, Host: m.ClientHost})
				}
			}
		}
	}
	if cause != nil && h.lacks(ctx, kmsg.StreamsGroupDescribe, 0) {
		return
	}
	for _, name := range names {
		if !answered[name] {
			failed[name] = cmp.Or(cause, client.ErrNoAnswer)
		}
	}
}

func (h *Holds) addNewerMembers(v *view, members []kmsg.ConsumerGroupDescribeResponseGroupMember) {
	v.lowest = map[string]int32{}
	for _, m := range members {
		member := client.KafkaMember{ID: m.MemberID, ClientID: m.ClientID, Host: m.ClientHost}
		if h.addMember(v, m.InstanceID, member) {
			v.topics = m.SubscribedTopics
			continue
		}
		v.wanted = append(v.wanted, m.SubscribedTopics...)
		if len(m.SubscribedTopics) > 0 && *cmp.Or(m.SubscribedTopicRegex, new("")) == "" {
			v.named++
		}
		var assigned []registry.TopicPartition
		for _, t := range m.Assignment.TopicPartitions {
			for _, number := range t.Partitions {
				assigned = append(assigned, registry.TopicPartition{Topic: t.Topic, Number: number})
				if lowest, ok := v.lowest[t.Topic]; !ok || number < lowest {
					v.lowest[t.Topic] = number
				}
			}
		}
		h.addOwner(v, client.KafkaOwner{KafkaMember: member, InstanceID: m.InstanceID, Topics: m.SubscribedTopics}, assigned)
	}
}

// addOwner adds one of Kafka's own clients to the view's assignment, without the topics that the daemons do not serve.
func (h *Holds) addOwner(v *view, o client.KafkaOwner, assigned []registry.TopicPartition) {
	o.Topics = slices.DeleteFunc(slices.Clone(o.Topics), func(topic string) bool { return !h.opts.Kafka.Serves(topic) })
	o.Partitions = map[string][]int32{}
	for _, p := range assigned {
		if h.opts.Kafka.Serves(p.Topic) {
			o.Partitions[p.Topic] = append(o.Partitions[p.Topic], p.Number)
		}
	}
	v.assignment.Members = append(v.assignment.Members, o)
}

// addMember reports whether the member is this cluster's instance.
func (h *Holds) addMember(v *view, instance *string, m client.KafkaMember) bool {
	if instance == nil || *instance != h.instance() {
		v.others = append(v.others, m)
		v.otherIDs = append(v.otherIDs, m.ID)
		return false
	}
	id, _ := strconv.ParseInt(strings.TrimPrefix(m.ClientID, private.HolderPrefix), 10, 32)
	v.own, v.holder = m.ID, int32(id)
	return true
}

// lacksNewerProtocol reports whether a broker says that it does not know ConsumerGroupDescribe.
// Kafka allows such groups only once all its brokers do.
func (h *Holds) lacksNewerProtocol(ctx context.Context) bool {
	return h.lacks(ctx, kmsg.ConsumerGroupDescribe, 0)
}

// lacks reports whether a broker says that it does not take a version of a request.
func (h *Holds) lacks(ctx context.Context, key kmsg.Key, version int16) bool {
	req := kmsg.NewPtrApiVersionsRequest() // Version 5 refuses the zero NodeID without a cluster id.
	req.ClientSoftwareName, req.ClientSoftwareVersion = "muster", "1"
	resp, err := ask[*kmsg.ApiVersionsResponse](ctx, h, req)
	return err == nil && resp.ErrorCode == 0 &&
		!slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
			return k.ApiKey == int16(key) && k.MinVersion <= version && version <= k.MaxVersion
		})
}

// Read asks Kafka for a group's offsets in the partitions of list, or for all if that is nil. It
// takes no hold. The result omits partitions without an offset, copies, and topics that are not served.
// With stable, an offset that a transaction may change is an error.
func (h *Holds) Read(ctx context.Context, name string, list []Offset, stable bool) ([]Offset, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	// Just after a failover, Kafka 4 shows the last acknowledged commit only to a stable read.
	found, err := h.read(ctx, name, list, true)
	unstable := errors.Is(err, kerr.UnstableOffsetCommit) || slices.ContainsFunc(found, func(o Offset) bool { return o.Err == kerr.UnstableOffsetCommit })
	if unstable && !stable {
		found, err = h.read(ctx, name, list, false)
	}
	if err != nil {
		err = fmt.Errorf("fetch the offsets of the upstream group: %w", h.opts.Kafka.ExplainCoordinator(name, err))
		if !errors.Is(err, kerr.GroupAuthorizationFailed) {
			err = unavailable{err}
		}
		return nil, err
	}
	found = slices.DeleteFunc(found, func(o Offset) bool { return o.Copy })
	h.mu.Lock()
	defer h.mu.Unlock()
	if g := h.groups[name]; g != nil {
		for i := range found {
			if s, ok := g.offsets[found[i].TopicPartition]; ok && s.offset == found[i].Offset {
				found[i].Time = s.time
			}
		}
	}
	return found, nil
}

// read is Read with copies, and without times.
func (h *Holds) read(ctx context.Context, name string, list []Offset, stable bool) (found []Offset, err error) {
	if err := h.opts.Kafka.Up(); err != nil || !validName(name) {
		return nil, err
	}
	asked := kmsg.NewOffsetFetchRequestGroup()
	asked.Group = name
	for topic, numbers := range byTopic(list) {
		asked.Topics = append(asked.Topics, kmsg.OffsetFetchRequestGroupTopic{Topic: topic, Partitions: numbers})
	}
	resp, err := ask[*kmsg.OffsetFetchResponse](ctx, h, &kmsg.OffsetFetchRequest{Groups: []kmsg.OffsetFetchRequestGroup{asked}, RequireStable: stable})
	if err != nil || len(resp.Groups) != 1 {
		return nil, cmp.Or(err, client.ErrNoAnswer)
	}
	return h.offsetsOf(&resp.Groups[0], list, h.opts.Kafka.Serves)
}

// offsetsOf returns the offsets of the wanted topics in a response about list.
func (h *Holds) offsetsOf(g *kmsg.OffsetFetchResponseGroup, list []Offset, wanted func(topic string) bool) (found []Offset, _ error) {
	if err := kerr.ErrorForCode(g.ErrorCode); err == kerr.GroupIDNotFound {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	routes, answered := h.opts.Kafka.Routes(), make(map[registry.TopicPartition]bool, len(list))
	for _, t := range g.Topics {
		for _, p := range t.Partitions {
			o := Offset{TopicPartition: registry.TopicPartition{Topic: t.Topic, Number: p.Partition}, Offset: p.Offset, Epoch: p.LeaderEpoch, Metadata: *cmp.Or(p.Metadata, new("")),
				Time: -1, Err: kerr.ErrorForCode(p.ErrorCode)}
			if known := routes.Topics[t.Topic]; known != nil {
				o.TopicID = known.ID
			}
			answered[o.TopicPartition] = true
			// A broker that has just started may not know a topic that the others have.
			absent := o.Err == kerr.UnknownTopicOrPartition && o.Number >= h.partitions(t.Topic)
			switch {
			case !wanted(t.Topic), absent, o.Err == nil && o.Offset == -1:
			case o.Err != nil && list == nil:
				return nil, fmt.Errorf("%s: %w", safetext.Partition(o.Topic, o.Number), o.Err)
			default:
				found = append(found, h.readMark(o, routes))
			}
		}
	}
	for i := range list {
		if p := list[i].TopicPartition; !answered[p] && p.Number < h.partitions(p.Topic) {
			return nil, fmt.Errorf("%s: %w", safetext.Partition(p.Topic, p.Number), client.ErrNoAnswer)
		}
	}
	return found, nil
}

// List returns the groups that this daemon holds or is asked to, and those in Kafka that have no
// members. After an error it has only some.
func (h *Holds) List(ctx context.Context) (names []string, err error) {
	h.mu.Lock()
	for name, g := range h.groups {
		if g.held() || len(g.waiting) > 0 {
			names = append(names, name)
		}
	}
	h.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var resp *kmsg.ListGroupsResponse
	if err = h.opts.Kafka.Up(); err == nil {
		resp, err = ask[*kmsg.ListGroupsResponse](ctx, h, &kmsg.ListGroupsRequest{StatesFilter: []string{stateEmpty}})
	}
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return names, unavailable{fmt.Errorf("list the groups in Kafka: %w", err)}
	}
	for _, g := range resp.Groups {
		if g.GroupState == stateEmpty && (g.ProtocolType == "" || g.ProtocolType == protocolType) {
			names = append(names, g.Group)
		}
	}
	return names, nil
}
