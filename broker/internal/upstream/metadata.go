package upstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/base/hedge"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

const (
	// metadataLimit bounds the wait for one broker's metadata, and hedgeDelay the wait before the
	// next broker is asked as well.
	metadataLimit, hedgeDelay = 5 * time.Second, 500 * time.Millisecond
)

var (
	errTooOld       = errors.New("it is too old")
	errOtherCluster = errors.New("it is another cluster")
	errBefore28     = fmt.Errorf("%w: --kafka needs Kafka 2.8 or later", errTooOld)
)

func otherCluster(got, want string) error {
	return fmt.Errorf("%w: its id is %q, but this registry's topics are in cluster %q", errOtherCluster, got, want)
}

// metadata returns the response of a broker that answers at its advertised address. Nil topics means
// all. A seed alone is not enough, because all other requests go to the advertised addresses.
func (c *Cluster) metadata(ctx context.Context, topics []string) (metadataResult, error) {
	addresses := c.addresses()
	first, err := c.firstMetadata(ctx, addresses, topics)
	if err != nil {
		return first, err
	}
	if advertised := slices.Sorted(maps.Values(brokerAddresses(first.resp))); !slices.Contains(advertised, first.address) {
		seed := first.address
		if first, err = c.firstMetadata(ctx, advertised, topics); err != nil {
			return first, fmt.Errorf("%w; the broker at %s advertises that address: check its advertised.listeners", err, seed)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.view.preferred == "" || c.view.preferred == addresses[0] || c.view.lagging[c.view.preferred] { // otherwise Review has just chosen
		c.view.preferred = first.address
	}
	return first, nil
}

type metadataResult struct {
	address string
	resp    *kmsg.MetadataResponse
}

// brokerID returns the id of the broker that has answered, or -1.
func (r metadataResult) brokerID() int32 {
	for id, address := range brokerAddresses(r.resp) {
		if address == r.address {
			return id
		}
	}
	return -1
}

// firstMetadata asks the addresses in order, until one gives a usable response.
func (c *Cluster) firstMetadata(ctx context.Context, addresses, topics []string) (metadataResult, error) {
	first, failures := hedge.First(ctx, addresses, hedgeDelay, func(ctx context.Context, address string) (metadataResult, error) {
		resp, err := c.metadataOf(ctx, address, topics)
		return metadataResult{address, resp}, err
	})
	if failures != nil {
		return first, summarize(failures)
	}
	return first, nil
}

// summarize returns the failure that says most: a refusal, or else that of the first address.
func summarize(failures map[string]error) error {
	addresses := slices.Sorted(maps.Keys(failures))
	for _, address := range addresses {
		if err := failures[address]; errors.Is(err, client.ErrRefused) || errors.Is(err, errTooOld) || errors.Is(err, errOtherCluster) {
			return fmt.Errorf("%s: %w", kafkaAt(address), err)
		}
	}
	return fmt.Errorf("%s %w: %w", kafkaAt(addresses...), ErrUnreachable, failures[addresses[0]])
}

// kafkaAt names a cluster in messages.
func kafkaAt(addresses ...string) string { return "Kafka at " + safetext.List(addresses, 3) }

// metadataOf asks one broker, and checks its version and its cluster's id.
func (c *Cluster) metadataOf(ctx context.Context, address string, topics []string) (*kmsg.MetadataResponse, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, metadataLimit, fmt.Errorf("no response within %v", metadataLimit))
	defer cancel()
	req := kmsg.NewPtrMetadataRequest()
	if topics != nil {
		req.Topics = make([]kmsg.MetadataRequestTopic, len(topics))
		for i := range topics {
			req.Topics[i].Topic = &topics[i]
		}
	}
	got, err := c.probe.sendTo(ctx, address, req)
	if err != nil && ctx.Err() == nil && !errors.Is(err, ErrNotSent) {
		c.noteHangUp()
	}
	if errors.Is(err, io.EOF) && c.ID() == "" && c.predatesAPIVersions(ctx, address) {
		return nil, errBefore28
	}
	if err != nil {
		return nil, err
	}
	resp := got.(*kmsg.MetadataResponse)
	switch {
	case resp.Version < upstreaminfo.MinMetadata:
		return nil, fmt.Errorf("%w, with Metadata %d; it serves Metadata only up to version %d", errBefore28, upstreaminfo.MinMetadata, resp.Version)
	case resp.ErrorCode != 0:
		return nil, kerr.ErrorForCode(resp.ErrorCode)
	case resp.ClusterID == nil || *resp.ClusterID == "" || len(resp.Brokers) == 0:
		return nil, errors.New("the broker is still starting")
	}
	return resp, c.checkID(*resp.ClusterID)
}

// checkID adopts the first id that Kafka tells, and refuses any other.
func (c *Cluster) checkID(id string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.id != "" && c.id != id {
		return otherCluster(id, c.id)
	}
	c.id = id
	return nil
}

// predatesAPIVersions reports whether a broker that has closed a connection is of Kafka 0.8 or 0.9.
// Those know Metadata 0, but not the ApiVersions request with which a connection begins.
func (c *Cluster) predatesAPIVersions(ctx context.Context, address string) bool {
	old := c.newClient(c.opts.Dialer.DialContext, []kgo.Opt{kgo.MaxVersions(kversion.V0_8_2())})
	defer old.Close()
	if _, err := old.sendTo(ctx, address, kmsg.NewPtrMetadataRequest()); err != nil {
		return false
	}
	_, err := c.probe.sendTo(ctx, address, kmsg.NewPtrApiVersionsRequest()) // a newer one may just have started
	return errors.Is(err, io.EOF)
}

// dialVerified connects to an address only if a broker of the expected cluster is there. Requests
// that name topics would otherwise reach a cluster that has taken over the address.
func (c *Cluster) dialVerified(ctx context.Context, network, address string) (net.Conn, error) {
	_, err := c.metadataOf(ctx, address, []string{})
	if err != nil && ctx.Err() == nil && !errors.Is(err, ErrNotSent) { // the probe's connection may have been stale
		_, err = c.metadataOf(ctx, address, []string{})
	}
	if err != nil {
		failure := &net.OpError{Op: "dial", Net: network}
		if probe, ok := errors.AsType[*net.OpError](err); ok && probe.Op == "dial" { // the text would say that twice
			failure.Addr, err = probe.Addr, probe.Err
		}
		// The probe's ErrNotSent says nothing about an earlier attempt of the caller's request.
		failure.Err = errors.New(err.Error())
		return nil, failure
	}
	return c.opts.Dialer.DialContext(ctx, network, address)
}

// Review asks another broker than the usual one about some topics, or all if none is named. If that
// broker knows better, Review returns when Routes has its metadata.
func (c *Cluster) Review(ctx context.Context, topics ...string) {
	routes := c.Routes()
	c.mu.Lock()
	reviewers := c.view.reviewers()
	c.mu.Unlock()
	if len(reviewers) == 0 {
		return
	}
	got, err := c.firstMetadata(ctx, reviewers, topics)
	if err != nil {
		return // the usual broker's word is all that there is
	}
	c.mu.Lock()
	better := c.view.applyOpinion(routes, got, topics == nil)
	c.mu.Unlock()
	if better {
		_ = c.Refresh(ctx) // Run repeats it after a failure
	}
}
