package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/base/libtext"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// silenceLimit is how long a broker may take for its first response. Requests to a silent
// broker then fail at once for as long again, so that a command waits for it only once.
const silenceLimit = 5 * time.Second

var errSilent = errors.New("timed out")

// TimedOut reports whether err comes from a silent broker, or from the caller's deadline.
func TimedOut(err error) bool {
	return errors.Is(err, errSilent) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
}

// link is the connection to one address. It is replaced after it has failed.
type link struct {
	ctx  context.Context // its cause is the failure
	fail context.CancelCauseFunc

	ready    chan struct{} // closed when the fields below are set
	client   *kgo.Client
	versions *kversion.Versions
}

// Broker sends requests to one broker. It may send a request twice.
type Broker struct {
	Node
	link     *link
	refusals *sync.Map // of the Cluster
	daemon   bool      // Muster's, whose registered port never requires SASL
}

// Connect returns the broker n, once it has responded.
func (c *Cluster) Connect(ctx context.Context, n Node) (*Broker, error) {
	b := &Broker{n, c.linkTo(n.Address), &c.refusals, c.Dialer.directory != nil}
	select {
	case <-b.link.ready:
	case <-b.link.ctx.Done():
	case <-ctx.Done():
	}
	if err := cmp.Or(context.Cause(b.link.ctx), ctx.Err()); err != nil {
		return nil, b.unreachable(err)
	}
	return b, nil
}

func (b *Broker) unreachable(cause error) error {
	if errors.Is(cause, context.Canceled) || errors.Is(cause, kgo.ErrClientClosed) || errors.Is(cause, registry.ErrStoreClosed) {
		return cause
	}
	err := fmt.Errorf("%s %w: %w", b.Node, ErrUnreachable, cause)
	if b.ID >= 0 && errors.Is(cause, syscall.ECONNREFUSED) {
		first, _ := b.refusals.LoadOrStore(b.Address, time.Now())
		if time.Since(first.(time.Time)) < successionLimit {
			return justLost{err}
		}
	}
	return err
}

// successionLimit is how long a cluster may go on naming a dead broker as a coordinator before
// another takes over. It covers an election in etcd.
const successionLimit = 3 * time.Second

// justLost is the error of a broker that the cluster names, but that has begun to refuse
// connections within successionLimit.
type justLost struct{ error }

func (e justLost) Unwrap() error { return e.error }

// Moving reports whether err may pass without a restart: the coordinator is loading, or
// another broker may be about to take over.
func Moving(err error) bool {
	_, lost := errors.AsType[justLost](err)
	return lost || kerr.IsRetriable(err)
}

func (c *Cluster) linkTo(address string) *link {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := c.links[address]
	if l == nil {
		l = &link{ready: make(chan struct{})}
		l.ctx, l.fail = context.WithCancelCause(c.ctx)
		c.links[address] = l
		if c.ctx.Err() == nil {
			c.work.Go(func() { c.maintain(l, address) })
		}
	}
	return l
}

// maintain opens l and removes it after it has failed.
func (c *Cluster) maintain(l *link, address string) {
	if err := c.negotiate(l, address); err != nil {
		l.fail(err)
	} else {
		c.refusals.Delete(address)
		close(l.ready)
		<-l.ctx.Done()
		l.client.Close()
	}
	if errors.Is(context.Cause(l.ctx), errSilent) {
		pause.Sleep(c.ctx, silenceLimit)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.links, address)
}

// negotiate finds the versions that the broker speaks. ApiVersions came with Kafka 0.10:
// 0.9 ignores it, and 0.8.2 closes the connection, as it does for ListGroups.
func (c *Cluster) negotiate(l *link, address string) error {
	probe := func(versions *kversion.Versions, req kmsg.Request) (err error) {
		l.versions = versions
		l.client, err = c.Dialer.NewClient([]string{address}, kgo.ClientID(c.clientID), kgo.MaxVersions(versions), kgo.DisableClientMetrics())
		if err != nil {
			return err
		}
		res, err := l.send(l.ctx, req, silenceLimit)
		if err != nil {
			l.client.Close()
		} else if res, ok := res.(*kmsg.ApiVersionsResponse); ok {
			l.versions = kversion.FromApiVersionsResponse(res)
		}
		return err
	}
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "muster", "unknown"
	err := probe(newestVersions(), req)
	if err == nil || !c.legacy {
		return err
	}
	if probe(kversion.V0_9_0(), kmsg.NewPtrListGroupsRequest()) == nil ||
		!errors.Is(err, errSilent) && probe(kversion.V0_8_2(), kmsg.NewPtrMetadataRequest()) == nil {
		return nil
	}
	return err
}

func (l *link) send(ctx context.Context, req kmsg.Request, limit time.Duration) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("%w after %v", errSilent, limit))
	defer cancel()
	res, err := l.client.SeedBrokers()[0].Request(ctx, req)
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), context.Cause(l.ctx), err)
	}
	return res, nil
}

// Supports reports whether the broker serves that version of a request, or a later one.
func (b *Broker) Supports(key kmsg.Key, version int16) bool {
	newest, ok := b.link.versions.LookupMaxKeyVersion(key.Int16())
	return ok && newest >= version
}

// Request implements kmsg.Requestor. A request that the broker is too old for fails with
// errors.ErrUnsupported.
func (b *Broker) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	if key := kmsg.Key(req.Key()); !b.Supports(key, 0) {
		return nil, fmt.Errorf("%s does not serve %s: %w", b.Node, key.Name(), errors.ErrUnsupported)
	}
	if req, ok := req.(*kmsg.OffsetFetchRequest); ok && len(req.Groups) > 0 && !b.Supports(kmsg.OffsetFetch, 8) {
		return b.fetchEachGroup(ctx, req)
	}
	res, err := b.link.send(ctx, req, Patience(ctx))
	if err != nil && !errors.Is(err, errSilent) && ctx.Err() == nil { // the connection may have been stale
		res, err = b.link.send(ctx, req, Patience(ctx))
	}
	// franz-go reports a failure before it drops the connection, so the second attempt may have got
	// the same one. It has no type for that error.
	if err != nil && strings.Contains(err.Error(), libtext.ConnectionDied) {
		res, err = b.link.send(ctx, req, Patience(ctx))
	}
	if errors.Is(err, errSilent) {
		b.link.fail(err)
	} else if errors.Is(err, io.EOF) && !b.daemon && b.Supports(kmsg.SASLHandshake, 0) {
		err = fmt.Errorf("it closed the connection, and may require SASL: %w", err)
	}
	if err != nil {
		return nil, b.unreachable(err)
	}
	return res, nil
}

// fetchEachGroup reads the offsets of groups from a Kafka before 3.0, which takes one
// group per request. Before 0.10.2 a request also has to name every partition.
func (b *Broker) fetchEachGroup(ctx context.Context, req *kmsg.OffsetFetchRequest) (kmsg.Response, error) {
	var topics []kmsg.OffsetFetchRequestTopic
	for _, t := range req.Groups[0].Topics { // Fetch names those of one group
		topics = append(topics, kmsg.OffsetFetchRequestTopic{Topic: t.Topic, Partitions: t.Partitions})
	}
	if topics == nil && !b.Supports(kmsg.OffsetFetch, 2) {
		m, err := b.metadata(ctx)
		if err != nil {
			return nil, err
		}
		for name, t := range m.Topics {
			topic := kmsg.OffsetFetchRequestTopic{Topic: name}
			for _, p := range t.Partitions {
				topic.Partitions = append(topic.Partitions, p.Partition)
			}
			topics = append(topics, topic)
		}
	}
	all := kmsg.NewPtrOffsetFetchResponse()
	for _, g := range req.Groups {
		res, err := (&kmsg.OffsetFetchRequest{Group: g.Group, Topics: topics, RequireStable: req.RequireStable}).RequestWith(ctx, b)
		if err != nil {
			return nil, err
		}
		group := kmsg.OffsetFetchResponseGroup{Group: g.Group, ErrorCode: res.ErrorCode}
		for _, t := range res.Topics {
			topic := kmsg.OffsetFetchResponseGroupTopic{Topic: t.Topic}
			for _, p := range t.Partitions {
				// Old brokers report a partition without an offset in either way.
				if p.ErrorCode == kerr.UnknownTopicOrPartition.Code || p.ErrorCode == 0 && p.Offset < 0 {
					continue
				}
				topic.Partitions = append(topic.Partitions,
					kmsg.OffsetFetchResponseGroupTopicPartition{Partition: p.Partition, Offset: p.Offset, Metadata: p.Metadata, ErrorCode: p.ErrorCode})
			}
			group.Topics = append(group.Topics, topic)
		}
		all.Groups = append(all.Groups, group)
	}
	return all, nil
}
