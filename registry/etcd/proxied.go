package etcd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/server/v3/embed"

	"github.com/muster-io/muster/internal/base/envproxy"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
)

// etcd reaches its other members through the proxy of the environment. It has no setting against that,
// and a member behind a proxy that fails looks like one that is down. So this file asks the members by
// the same way, and names the proxy.
//
// Without TLS, etcd even takes a proxy's status 403 for the news that its cluster has removed it, and stops.

// proxyLookPause is the time between two questions of a running member through a proxy.
const proxyLookPause = 10 * time.Second

// askThroughProxy asks those peer URLs that etcd reaches through a proxy. It returns them, and the
// failure of the first from which no member answers.
func askThroughProxy(ctx context.Context, cfg *embed.Config, urls []string) (proxied []string, _ error) {
	proxied = slices.DeleteFunc(slices.Clone(urls), func(url string) bool { return !envproxy.ForURL(url).Used() })
	if len(proxied) == 0 {
		return nil, nil
	}
	transport, err := peerTransport(cfg, peerLimit)
	if err != nil {
		return proxied, err
	}
	transport.Proxy = http.ProxyFromEnvironment
	for _, p := range askPeersBy(ctx, transport, proxied, peerAnswerLimit) {
		if err := p.proxyFailure(); err != nil {
			return proxied, err
		}
	}
	return proxied, nil
}

// proxyFailure returns nil if the answer that has come through a proxy is a member's.
func (p peer) proxyFailure() error {
	if p.cluster != 0 || p.waiter != nil {
		return nil
	}
	cause := p.err
	if cause == nil {
		cause = fmt.Errorf("the answer has HTTP status %d, and is not etcd's", p.status)
	} else if errors.Is(cause, context.DeadlineExceeded) {
		cause = errors.New("no answer")
	}
	return envproxy.ForURL(p.url).Wrap(fmt.Errorf("reach %s: %w", p.url, cause))
}

// askAgainThroughProxy goes etcd's way to the peers that have taken no direct connection, since that way may be the only one.
func askAgainThroughProxy(ctx context.Context, direct *http.Transport, peers []peer) {
	transport := direct.Clone()
	transport.Proxy = http.ProxyFromEnvironment
	var asking sync.WaitGroup
	for i, p := range peers {
		if p.listens || !envproxy.ForURL(p.url).Used() {
			continue
		}
		asking.Go(func() {
			again := askPeersBy(ctx, transport, []string{p.url}, peerAnswerLimit)[0]
			peers[i].proxyErr = again.proxyFailure()
			if peers[i].proxyErr == nil {
				peers[i] = again
			}
		})
	}
	asking.Wait()
}

// askProxy returns the failure of a proxy between this member and another, or nil. It works after a stop too.
func (s *Server) askProxy(ctx context.Context) error {
	_, err := askThroughProxy(ctx, new(s.etcd.Config()), s.otherPeerURLs())
	return err
}

// describeProxy words the wait for a cluster that this member reaches through a proxy. It returns "" if it uses none.
func (s *Server) describeProxy(ctx context.Context) string {
	proxied, err := askThroughProxy(ctx, new(s.etcd.Config()), s.otherPeerURLs())
	if err != nil {
		return err.Error()
	}
	if len(proxied) == 0 {
		return ""
	}
	// A proxy that holds responses back passes questions, but not Raft's streams.
	return envproxy.ForURL(proxied[0]).Note(proxied[0] + " answers, but the members have no leader")
}

// watchProxy reports a proxy that fails after the start, until the server closes.
func (s *Server) watchProxy() {
	failures := retrylog.NewTracker(s.log.log)
	for pause.UntilTick(s.ctx, proxyLookPause) {
		s.noteProxy(failures, time.Now())
	}
}

func (s *Server) noteProxy(failures *retrylog.Tracker, now time.Time) {
	if err := s.askProxy(s.ctx); s.ctx.Err() == nil {
		failures.Note(retrylog.Work("reaching the other members of etcd"), err, now)
	}
}
