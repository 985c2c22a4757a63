package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.uber.org/zap/zapcore"

	"github.com/muster-io/muster/internal/base/pause"
)

// etcd stores the peer URL of each member, and ignores the settings after the first start. A member
// with a new address or scheme still reaches the others, because it dials them. So it can tell them.

// statesPeerURL reports whether the settings say where the other members find this one. Otherwise an
// address that an operator has stored counts.
func (o ServerOptions) statesPeerURL(cfg *embed.Config) bool {
	return o.InitialCluster != "" || !wildcard(cfg.ListenPeerUrls[0])
}

// announceAddress stores this member's peer URL if it has changed. The member works without that for
// as long as it need not be dialed, so a failure is only logged.
func (s *Server) announceAddress(ctx context.Context, o ServerOptions, cfg *embed.Config) {
	server, url := s.etcd.Server, ownPeerURL(cfg)
	self := server.Cluster().Member(server.MemberID())
	if self == nil || !o.statesPeerURL(cfg) || slices.Contains(self.PeerURLs, url) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, joinLimit)
	defer cancel()
	moved := membership.Member{ID: self.ID, RaftAttributes: membership.RaftAttributes{PeerURLs: []string{url}, IsLearner: self.IsLearner}}
	for {
		_, err := server.UpdateMember(ctx, moved)
		if err == nil {
			s.log.log.Info("etcd member has a new peer address", "member", self.ID.String(), "from", strings.Join(self.PeerURLs, ","), "to", url)
			return
		}
		if server.AuthStore().IsAuthEnabled() || errors.Is(err, membership.ErrPeerURLexists) || !pause.Sleep(ctx, joinRetry) {
			s.log.log.Warn("the other etcd members still have this one's old peer address; if etcd has users, run this command as root",
				"command", fmt.Sprintf("etcdctl member update %s --peer-urls %s", self.ID, url), "error", err)
			return
		}
	}
}

// connections knows the members that this one hears from. A log message is the only notice that etcd gives.
type connections struct {
	zapcore.Core
	// These hold bools, by member id.
	active  sync.Map
	dialed  sync.Map // this member has a stream that it has opened to that one
	dialing sync.Map // that member has opened a stream to this one, at some time
}

func (c *connections) Enabled(l zapcore.Level) bool {
	return l == zapcore.InfoLevel || l == zapcore.WarnLevel
}

func (c *connections) With([]zapcore.Field) zapcore.Core { return c }

func (c *connections) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if e.Message == peerActive || e.Message == streamOpened || e.Message == streamLost || strings.HasPrefix(e.Message, peerInactive) {
		return ce.AddCore(e, c)
	}
	return ce
}

func (c *connections) Write(e zapcore.Entry, fields []zapcore.Field) error {
	reads := slices.ContainsFunc(fields, func(f zapcore.Field) bool { return f.Key == "stream-reader-type" }) // the reader dials
	for _, f := range fields {
		switch {
		case f.Key == "peer-id":
			c.active.Store(f.String, e.Message == peerActive)
		case f.Key != "remote-peer-id":
		case reads:
			c.dialed.Store(f.String, e.Message == streamOpened)
		case e.Message == streamOpened:
			c.dialing.Store(f.String, true)
		}
	}
	return nil
}

// SilentVoters names the voting members to which this one has no connection, sorted. One that has never
// started is named by its id.
func (s *Server) SilentVoters() (names []string) {
	for _, m := range s.etcd.Server.Cluster().Members() {
		if active, _ := s.connections.active.Load(m.ID.String()); active == true || m.IsLearner || m.ID == s.etcd.Server.MemberID() {
			continue
		}
		names = append(names, nameOf(m))
	}
	slices.Sort(names)
	return names
}

// Voters returns the number of voting members, which includes those that are down.
func (s *Server) Voters() (n int) {
	for _, m := range s.etcd.Server.Cluster().Members() {
		if !m.IsLearner {
			n++
		}
	}
	return n
}

// OneWayPeers names the members that this one reaches, but that have not reached it since its start, sorted.
// A nil Server has none.
func (s *Server) OneWayPeers() (names []string) {
	if s == nil {
		return nil
	}
	for _, m := range s.etcd.Server.Cluster().Members() {
		dialed, _ := s.connections.dialed.Load(m.ID.String())
		if _, dialing := s.connections.dialing.Load(m.ID.String()); dialed == true && !dialing {
			names = append(names, nameOf(m))
		}
	}
	slices.Sort(names)
	return names
}

func nameOf(m *membership.Member) string { return cmp.Or(m.Name, m.ID.String()) }
