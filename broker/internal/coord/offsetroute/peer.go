package offsetroute

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// peers forwards requests to the coordinator of a group. Clients of version 0 know no
// coordinators and may ask any daemon.
type peers struct {
	r *Router

	mu     sync.Mutex
	client *kgo.Client
	closed bool
}

// peerRetry is about the time of a takeover. The client's own backoff would add seconds to it.
const peerRetry = 100 * time.Millisecond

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
	client, err := p.r.opts.Dialer.NewClient([]string{p.r.opts.Address}, kgo.ClientID(private.ClientDaemon),
		kgo.RetryBackoffFn(func(int) time.Duration { return peerRetry }), kgo.RequestRetries(int(registration.CallTimeout/peerRetry)))
	p.client = client
	return client, err
}

func (p *peers) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	if p.client != nil {
		p.client.Close()
	}
}

// commit stores commits in the topic and nowhere else, wherever the group is coordinated.
func (p *peers) commit(group string, commits []api.OffsetCommit) func(context.Context) error {
	if local, _ := p.r.opts.Topic.IsLocal(group); local {
		req := localEcho(group, commits)
		req.Sole = true // usually so; the topic only takes it as a hint that no batch will form
		return p.r.commitToTopic(req)
	}
	return func(ctx context.Context) error {
		if s := offsetstore.SenderOf(commits); s != nil && s.Abandoned() { // the coordinator cannot see that
			return api.ErrOldConnection
		}
		ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
		defer cancel()
		kc, err := p.open()
		if err != nil {
			return err
		}
		req, indexes := echoRequest(group, commits)
		if len(indexes) == 0 {
			return nil
		}
		errs, err := client.Commit(ctx, kc, req)
		for n, e := range errs {
			if errors.Is(e, client.ErrNoAnswer) {
				err = e
			} else {
				commits[indexes[n]].Err = offsetstore.ForwardedError(e)
			}
		}
		if err != nil {
			return fmt.Errorf("pass %d offsets of group %s on to its coordinator: %w", len(indexes), group, err)
		}
		return nil
	}
}

// localEcho returns the daemon's own commit, which names no member. All commits have a
// fence, or none has.
func localEcho(group string, commits []api.OffsetCommit) *api.OffsetCommitRequest {
	fenced := len(commits) > 0 && commits[0].Fence != offsets.Fence{}
	return &api.OffsetCommitRequest{Group: group, Generation: -1, Retention: -1, Version: client.Version, Echo: true, Fenced: fenced, Commits: commits}
}

// echoRequest returns the request that forwards the last valid commit of each partition,
// and the indexes of those commits.
func echoRequest(group string, commits []api.OffsetCommit) (req client.CommitRequest, indexes []int) {
	req.Group = group
	req.Tags.Set(offsets.TagEcho, nil)
	if s := offsetstore.SenderOf(commits); s != nil {
		s.Forward(&req.Tags)
	}
	seen := map[registry.TopicPartition]bool{}
	for i, c := range slices.Backward(commits) {
		if p := (registry.TopicPartition{Topic: c.Topic, Number: c.Partition}); c.Err == nil && !seen[p] {
			seen[p], indexes = true, append(indexes, i)
			o := client.Offset{TopicPartition: p, Offset: c.Offset, Epoch: c.Epoch, Metadata: c.Metadata}
			if c.Expects {
				offsets.SetExpected(&o.Tags, c.Expected)
			}
			if c.Fence != (offsets.Fence{}) {
				offsets.SetFences(&o.Tags, c.Fence)
			}
			req.Offsets = append(req.Offsets, o)
		}
	}
	return req, indexes
}

// A purpose says why a daemon reads the topic; see api.OffsetFetchRequest.Peek.
type purpose bool

const (
	toConsume purpose = false
	toCompare purpose = true
)

// fetch reads the topic, wherever the group is coordinated. All of list has a fence, or none has.
func (p *peers) fetch(ctx context.Context, group string, list []api.OffsetFetch, why purpose) error {
	fenced := len(list) > 0 && list[0].Fence != offsets.Fence{}
	if local, _ := p.r.opts.Topic.IsLocal(group); local {
		return p.r.opts.Topic.Fetch(&api.OffsetFetchRequest{Group: group, Fenced: fenced, Peek: why == toCompare, List: list})(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	kc, err := p.open()
	if err != nil {
		return err
	}
	partitions := make([]registry.TopicPartition, len(list))
	for i, f := range list {
		partitions[i] = registry.TopicPartition{Topic: f.Topic, Number: f.Partition}
	}
	found, err := client.Fetch(ctx, kc, group, partitions, func(tags *kmsg.Tags, indexes []int) {
		if why == toCompare {
			client.SetPeek(tags)
		}
		if !fenced {
			return
		}
		fences := make([]offsets.Fence, len(indexes))
		for i, n := range indexes {
			fences[i] = list[n].Fence
		}
		offsets.SetFences(tags, fences...)
	})
	if err != nil {
		return fmt.Errorf("ask the coordinator of group %s: %w", group, err)
	}
	for i, f := range found {
		if errors.Is(f.Err, client.ErrNoAnswer) {
			return fmt.Errorf("the coordinator of group %s did not answer for %s", group, safetext.Partition(f.Topic, f.Number))
		}
		list[i].Offset, list[i].Epoch, list[i].Err = f.Offset, f.Epoch, f.Err
	}
	return nil
}
