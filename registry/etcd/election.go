package etcd

import (
	"context"
	"errors"
	"net"
	"net/url"
	"slices"
	"syscall"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/muster-io/muster/internal/base/pause"
)

// electionTurn is how long each member in line has to win an early election.
const electionTurn = 150 * time.Millisecond

// ReplaceDeadLeader starts an election if the process of etcd's leader has ended, which the
// members would notice only after one to two seconds. Call it on all members after a sign of a
// death: they take turns, because two candidates would split the vote.
//
// It sends this member the message by which a leader hands over. Raft is safe whenever an election
// starts, so a mistake costs only a change of leader.
func (s *Server) ReplaceDeadLeader(ctx context.Context) {
	server := s.etcd.Server
	dead, self := server.Leader(), server.MemberID()
	member := server.Cluster().Member(dead)
	if member == nil || dead == self || slices.ContainsFunc(member.PeerURLs, func(u string) bool { return !refuses(ctx, u) }) {
		return
	}
	var turn time.Duration
	for _, m := range server.Cluster().Members() {
		if m.ID != dead && m.ID < self && !m.IsLearner {
			turn += electionTurn
		}
	}
	if !pause.Sleep(ctx, turn) {
		return
	}
	if now := server.Leader(); now == dead || now == 0 {
		s.log.log.Info("etcd's leader has ended; starting an election", "leader", member.Name)
		_ = server.Process(ctx, &raftpb.Message{Type: raftpb.MsgTimeoutNow.Enum(), From: new(uint64(dead)), To: new(uint64(self))}) // otherwise the timeout starts it
	}
}

// refuses reports whether nothing listens at a peer URL.
func refuses(ctx context.Context, peer string) bool {
	u, err := url.Parse(peer)
	if err != nil {
		return false
	}
	conn, err := (&net.Dialer{Timeout: electionTurn}).DialContext(ctx, "tcp", u.Host)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
