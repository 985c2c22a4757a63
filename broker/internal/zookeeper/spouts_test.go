package zookeeper_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/oldzk"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
)

// spoutAtEnd is the first commit of a spout that has begun at the log's end instead of at spoutOffset.
const spoutAtEnd = `{"topology":{"name":"t"},"offset":900,"partition":0,"topic":"orders"}`

func admitAll() error { return nil }

// withSpoutDirs runs a test during a cut-over, with the parents that a spout creates before its first commit.
func withSpoutDirs(t *testing.T, test func(*testing.T, *shop)) {
	inCutover(t, func(t *testing.T, s *shop, c *zk.Client) {
		c.Must(zk.Mkdir("/storm"))
		c.Must(zk.Mkdir("/storm/clicks"))
		test(t, s)
	})
}

func TestSpoutCannotCommitBeforeItsCopy(t *testing.T) {
	withSpoutDirs(t, func(t *testing.T, s *shop) {
		var log strings.Builder
		read := func(_ context.Context, f func(oldzk.Reader) error) error { return f(oldTree{spoutPath: spoutOffset}) }
		port := startServer(t, zookeeper.Options{Store: s.store, Cutover: gateFunc(admitAll), ReadOldUnrooted: read, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		c := port.client()
		c.Want(zk.NoAuth, zk.Create(spoutPath, spoutAtEnd, zk.Persistent))
		s.wantKeys("/storm/clicks/")

		// The spout has never committed to this partition in the old ZooKeeper either.
		c.Must(zk.Create("/storm/clicks/partition_1", spoutAtEnd, zk.Persistent))

		s.put(spoutPath, spoutOffset)
		restarted := port.client()
		wantData(t, restarted, spoutPath, spoutOffset)
		restarted.Want(zk.NodeExists, zk.Create(spoutPath, spoutAtEnd, zk.Persistent))
		restarted.Must(zk.SetData(spoutPath, spoutAtEnd, -1))
		port.stop()
		if !strings.Contains(log.String(), "muster cutover copy-spout /storm/clicks") {
			t.Errorf("the log does not name the command:\n%s", &log)
		}
	})
}

func TestFirstCommitOfASpoutWaitsForTheOldZooKeeper(t *testing.T) {
	withSpoutDirs(t, func(t *testing.T, s *shop) {
		commit := zk.Create(spoutPath, spoutAtEnd, zk.Persistent)
		c := s.outsider(t, nil, admitAll) // only a spout's first commit needs the old ZooKeeper
		c.Must(zk.Create("/storm/clicks/partition_9", "no spout's offset", zk.Persistent))
		c.Must(zk.Delete("/storm/clicks/partition_9", -1))
		waiting := s.outsider(t, nil, admitAll)
		waiting.Send(commit)
		<-waiting.Ended()
		s.wantKeys("/storm/clicks/")

		s.outsider(t, oldTree{}, admitAll).Must(commit)
		c.Must(zk.SetData(spoutPath, spoutAtEnd, -1))

		s.write(cutoverPaths.DeleteSource(1))
		s.write(cutoverPaths.DeleteSource(2))
		c.Must(zk.Sync())
		c.Must(zk.Create("/storm/clicks/partition_1", spoutAtEnd, zk.Persistent))
	})
}

// A spout commits only after a record, so it may still run from its startOffsetTime when the copy arrives.
func TestRunningSpoutCannotOverwriteItsCopy(t *testing.T) {
	withSpoutDirs(t, func(t *testing.T, s *shop) {
		commit := zk.SetData(spoutPath, spoutAtEnd, -1)
		reconnect := func(c *zk.Client) *zk.Client {
			c.Close()
			return startServer(t, zookeeper.Options{Store: s.store}).attach(c.Session)
		}
		early := s.client()
		early.Want(zk.NoNode, zk.Exists(spoutPath, false))
		s.put(spoutPath, spoutOffset)
		early.Want(zk.NoAuth, commit)
		reconnect(early).Want(zk.NoAuth, commit)

		restarted := s.client()
		wantData(t, restarted, spoutPath, spoutOffset)
		restarted = reconnect(restarted)
		restarted.Must(commit)
		restarted.Must(commit)

		s.put(spoutPath, spoutOffset) // as with --backwards
		restarted.Want(zk.NoAuth, commit)
	})
}

// With the zkRoot /consumers, a spout reads the old ZooKeeper's nodes, and its first commit has them taken.
func TestSpoutThatFailedToReadCannotOverwriteTheTake(t *testing.T) {
	inCutover(t, func(t *testing.T, s *shop, _ *zk.Client) {
		const path = "/consumers/shop/partition_0"
		taker := s.client()
		c := s.outsider(t, nil, admitAll)
		c.Want(-1, zk.Exists(path, false))
		s.setState(cutover.Here)
		taker.Must(zk.Create(path, spoutOffset, zk.Persistent)) // a take also writes the node's metadata
		c.Want(zk.NoAuth, zk.SetData(path, spoutAtEnd, -1))
		wantData(t, c, path, spoutOffset)
		c.Must(zk.SetData(path, spoutAtEnd, -1))
	})
}
