package conformance

import (
	"errors"
	"io"
	"log"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
)

// A session outlives its daemon and the loss of the quorum.
func TestZooKeeperSessionMoves(t *testing.T) {
	t.Parallel()
	c := newThree(newSandbox(t)).withZooKeeper()
	c.startAll()
	addresses := strings.Split(c.zookeeper, ",")
	until(t, patience, "srvr shows a leader and two followers", func() bool {
		modes := map[zk.Mode]int{}
		stats, _ := zk.FLWSrvr(addresses, patience)
		for _, s := range stats {
			modes[s.Mode]++
		}
		return modes[zk.ModeLeader] == 1 && modes[zk.ModeFollower] == 2
	})
	conn, _, err := zk.Connect(addresses, 40*time.Second, zk.WithLogger(log.New(io.Discard, "", 0)))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	until(t, patience, "the ephemeral node is created", func() bool {
		_, err := conn.Create("/mine", nil, zk.FlagEphemeral, zk.WorldACL(zk.PermAll))
		return err == nil || errors.Is(err, zk.ErrNodeExists)
	})
	session := conn.SessionID()
	until(t, patience, "cons shows the session", func() bool {
		servers, ok := zk.FLWCons([]string{conn.Server()}, patience)
		return ok && slices.ContainsFunc(servers[0].Clients, func(c *zk.ServerClient) bool { return c.SessionID == session })
	})
	writes := func(after string) {
		began := time.Now()
		until(t, patience, "the session writes after "+after, func() bool {
			stat, err := conn.Set("/mine", nil, -1)
			return err == nil && stat.EphemeralOwner == session && conn.SessionID() == session
		})
		t.Logf("wrote %v after %s", since(began), after)
	}
	first := c.nodes[slices.Index(addresses, conn.Server())]
	first.daemon.Kill()
	writes("kill -9 of its daemon")

	inUse := conn.Server()
	c.nodes[slices.IndexFunc(c.nodes, func(n *cluster) bool { return n != first && n.zookeeper != inUse })].daemon.Kill()
	began := time.Now()
	until(t, patience, "the daemon without a quorum drops the client and stops serving", func() bool {
		_, serving := zk.FLWSrvr([]string{inUse}, patience)
		return !serving && conn.State() != zk.StateHasSession
	})
	t.Logf("dropped %v after the loss of the quorum", since(began))
	c.launch(first)
	writes("the start of a second daemon")
}
