package etcd

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"

	"github.com/muster-io/muster/registry/etcd/internal/founding"
)

const (
	// peerLimit bounds the connection to another member. A start waits so long for a host that is down.
	peerLimit = time.Second
	// peerAnswerLimit is the time for a member that has accepted the connection: one that is busy must not pass for stopped.
	peerAnswerLimit = 5 * time.Second
	// maxMemberList is far more than the list of any cluster takes.
	maxMemberList = 1 << 20
	// headerCluster has the cluster's id in the requests and answers of etcd's peer port.
	headerCluster = "X-Etcd-Cluster-ID"
)

// peer is what is known of the member at a peer URL.
type peer struct {
	url     string
	listens bool  // it has taken the connection
	silent  bool  // and has kept it without an answer
	err     error // why the question failed
	cluster types.ID
	members []*membership.Member // nil without an answer
	waiter  *founding.Waiter     // nil unless it waits in Admit

	transport http.RoundTripper // by which it was asked
}

// member returns the entry for a peer URL in this peer's list, or nil.
func (p peer) member(url string) *membership.Member { return listedAt(p.members, url) }

func listedAt(members []*membership.Member, url string) *membership.Member {
	for _, m := range members {
		if slices.Contains(m.PeerURLs, url) {
			return m
		}
	}
	return nil
}

// runs reports whether the peer is a member that has started in its cluster.
func (p peer) runs() bool { return started(p.member(p.url)) }

// started reports whether a member has ever run in its cluster.
func started(m *membership.Member) bool { return m != nil && len(m.ClientURLs) > 0 }

// peerTransport gives each question a connection of its own, for which it waits up to limit.
func peerTransport(cfg *embed.Config, limit time.Duration) (*http.Transport, error) {
	transport := &http.Transport{DisableKeepAlives: true, DialContext: (&net.Dialer{Timeout: limit}).DialContext}
	if !cfg.PeerTLSInfo.Empty() {
		var err error
		if transport.TLSClientConfig, err = peerTLS(cfg.PeerTLSInfo); err != nil {
			return nil, fmt.Errorf("ask the other etcd members: %w", err)
		}
	}
	return transport, nil
}

// askPeers asks all URLs for their members at once.
func askPeers(ctx context.Context, cfg *embed.Config, urls []string, limit time.Duration) ([]peer, error) {
	transport, err := peerTransport(cfg, limit)
	if err != nil {
		return nil, err
	}
	limited, cancel := context.WithTimeout(ctx, max(limit, peerAnswerLimit))
	defer cancel()
	peers := make([]peer, len(urls))
	var asking sync.WaitGroup
	for i, url := range urls {
		asking.Go(func() {
			peers[i] = askPeer(limited, transport, url)
			peers[i].transport = transport
		})
	}
	asking.Wait()
	return peers, ctx.Err()
}

// otherPeerURLs returns the peer URLs of all members but this one.
func (s *Server) otherPeerURLs() (urls []string) {
	for _, m := range s.etcd.Server.Cluster().Members() {
		if m.ID != s.etcd.Server.MemberID() {
			urls = append(urls, m.PeerURLs...)
		}
	}
	return urls
}

func askPeer(ctx context.Context, transport http.RoundTripper, url string) peer {
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{ConnectDone: func(_, _ string, err error) {
		connected.CompareAndSwap(false, err == nil)
	}})
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/members", nil)
	if err != nil {
		return peer{url: url}
	}
	res, err := transport.RoundTrip(req)
	if err != nil {
		return peer{url: url, listens: connected.Load(), silent: connected.Load() && ctx.Err() != nil, err: err}
	}
	defer res.Body.Close()
	p := peer{url: url, listens: true, waiter: waiterOf(res.Header)}
	if p.cluster, err = types.IDFromString(res.Header.Get(headerCluster)); err != nil {
		return p
	}
	if json.NewDecoder(io.LimitReader(res.Body, maxMemberList)).Decode(&p.members) != nil || slices.Contains(p.members, nil) {
		p.members = nil
	}
	return p
}
