package offsetmgr

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/offsets"
)

// peers reaches the coordinators of groups, for clients that do not know of any: those
// of version 0 ask whatever daemon they like.
type peers struct {
	m *Manager

	mu     sync.Mutex
	client *kgo.Client
	closed bool
}

// namedVersion is the newest version of OffsetCommit and OffsetFetch with topic names.
const namedVersion = 9

// open returns the client of the other daemons.
func (p *peers) open() (*kgo.Client, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, errStopping
	}
	if p.client != nil {
		return p.client, nil
	}
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.OffsetCommit.Int16(), namedVersion)
	versions.SetMaxKeyVersion(kmsg.OffsetFetch.Int16(), namedVersion)
	client, err := kgo.NewClient(kgo.SeedBrokers(p.m.opts.Address), kgo.MaxVersions(versions), kgo.ClientID("muster-daemon"))
	if err != nil {
		return nil, fmt.Errorf("client of other daemons: %w", err)
	}
	p.client = client
	return client, nil
}

func (p *peers) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	if p.client != nil {
		p.client.Close()
	}
}

// elsewhere tells whether an error of mine means that another daemon is to be asked, or
// that there is none yet, which asking for it mends.
func elsewhere(err error) bool {
	return errors.Is(err, coordinator.ErrNotCoordinator) || errors.Is(err, errNoOffsetsTopic)
}

// commit stores commits in the topic and nowhere else, wherever the group is coordinated.
func (p *peers) commit(group string, commits []api.OffsetCommit) func(context.Context) error {
	if _, err := p.m.localPartition(group); !elsewhere(err) {
		return p.m.commitToTopic(&api.OffsetCommitRequest{Group: group, Retention: -1, Version: namedVersion, Echo: true, Commits: commits})
	}
	return func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
		defer cancel()
		client, err := p.open()
		if err != nil {
			return err
		}
		req, places := echo(group, commits)
		if len(places) == 0 {
			return nil
		}
		res, err := req.RequestWith(ctx, client)
		if err != nil {
			return fmt.Errorf("pass %d offsets of group %s on to its coordinator: %w", len(places), group, err)
		}
		answered := 0
		for _, t := range res.Topics {
			for _, part := range t.Partitions {
				if i, ok := places[offsets.TopicPartition{Topic: t.Topic, Partition: part.Partition}]; ok {
					commits[i].Err = kerr.ErrorForCode(part.ErrorCode)
					answered++
				}
			}
		}
		if answered != len(places) {
			return fmt.Errorf("the coordinator of group %s answered for %d of %d partitions", group, answered, len(places))
		}
		return nil
	}
}

// echo is the request that passes commits on, and which commit each partition is of; of
// a partition that is there twice it has the last.
func echo(group string, commits []api.OffsetCommit) (*kmsg.OffsetCommitRequest, map[offsets.TopicPartition]int) {
	places := map[offsets.TopicPartition]int{}
	for i := range commits {
		if commits[i].Err == nil {
			places[offsets.TopicPartition{Topic: commits[i].Topic, Partition: commits[i].Partition}] = i
		}
	}
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group, req.Generation = group, -1
	req.UnknownTags.Set(offsets.TagEcho, nil)
	for tp, i := range places {
		n := len(req.Topics)
		if n == 0 || req.Topics[n-1].Topic != tp.Topic {
			t := kmsg.NewOffsetCommitRequestTopic()
			t.Topic = tp.Topic
			req.Topics = append(req.Topics, t)
			n++
		}
		part := kmsg.NewOffsetCommitRequestTopicPartition()
		part.Partition, part.Offset, part.LeaderEpoch = tp.Partition, commits[i].Offset, commits[i].Epoch
		metadata := commits[i].Metadata
		part.Metadata = &metadata
		req.Topics[n-1].Partitions = append(req.Topics[n-1].Partitions, part)
	}
	return req, places
}

// fetch reads the topic, wherever the group is coordinated.
func (p *peers) fetch(ctx context.Context, group string, list []api.OffsetFetch) error {
	if _, err := p.m.localPartition(group); !elsewhere(err) {
		return p.m.fetchFromTopic(&api.OffsetFetchRequest{Group: group, List: list})(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	client, err := p.open()
	if err != nil {
		return err
	}
	req := kmsg.NewPtrOffsetFetchRequest()
	g := kmsg.NewOffsetFetchRequestGroup()
	g.Group = group
	for i := range list {
		t := kmsg.NewOffsetFetchRequestGroupTopic()
		t.Topic, t.Partitions = list[i].Topic, []int32{list[i].Partition}
		g.Topics = append(g.Topics, t)
	}
	req.Groups = append(req.Groups, g)
	res, err := req.RequestWith(ctx, client)
	if err != nil {
		return fmt.Errorf("ask the coordinator of group %s: %w", group, err)
	}
	found := map[offsets.TopicPartition]kmsg.OffsetFetchResponseGroupTopicPartition{}
	for _, g := range res.Groups {
		if err := kerr.ErrorForCode(g.ErrorCode); err != nil {
			return fmt.Errorf("ask the coordinator of group %s: %w", group, err)
		}
		for _, t := range g.Topics {
			for _, part := range t.Partitions {
				found[offsets.TopicPartition{Topic: t.Topic, Partition: part.Partition}] = part
			}
		}
	}
	for i := range list {
		part, ok := found[offsets.TopicPartition{Topic: list[i].Topic, Partition: list[i].Partition}]
		if !ok {
			return fmt.Errorf("the coordinator of group %s did not answer for %s/%d", group, list[i].Topic, list[i].Partition)
		}
		list[i].Offset, list[i].Err = part.Offset, kerr.ErrorForCode(part.ErrorCode)
	}
	return nil
}
