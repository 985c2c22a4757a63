package zookeeper_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/testkit/bubble"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// flakyTopic is an empty topic store that fails its first claim.
type flakyTopic struct {
	zookeeper.Offsets
	tokens chan int64
}

func (f flakyTopic) ClaimOffset(_ context.Context, _ string, _ registry.Partition, token int64) error {
	if f.tokens <- token; len(f.tokens) == 1 {
		return errors.New("the coordinator is down")
	}
	return nil
}

func (flakyTopic) InheritOffsets(context.Context, string, []registry.Partition) error { return nil }

func (flakyTopic) CurrentOffset(context.Context, string, registry.Partition, bool) (int64, error) {
	return -1, nil
}

func TestRepeatedClaimReachesTheTopic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, topic := &shop{store: memory.New()}, flakyTopic{tokens: make(chan int64, 10)}
		s.server = startServer(t, zookeeper.Options{Store: s.store, Offsets: topic})
		s.put(shopTopicPath, shopTopic)
		s.put("/consumers/shop/migration", `{"version":1,"phase":"dual"}`)
		a, b, claim := s.join("a"), s.join("b"), zk.Create(shopOwners+"/0", "a-0", zk.Ephemeral)
		a.Want(zk.ConnectionLoss, claim)
		b.Want(zk.NodeExists, claim)
		a = s.attach(a.Session)
		a.Want(zk.NodeExists, claim)

		token := a.Must(zk.Exists(shopOwners+"/0", false)).Stat.Czxid
		if n := len(topic.tokens); n != 2 {
			t.Fatalf("the topic heard of %d claims, want the owner's two", n)
		}
		if first, second := <-topic.tokens, <-topic.tokens; first != token || second != token {
			t.Errorf("tokens %d and %d, want %d", first, second, token)
		}
	})
}

func TestMemberReadsAnEmptyOffsetAsUnset(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		member, tool := s.join("a"), s.client()
		tool.Must(zk.Mkdir(shopOffsets + "/0"))
		for c, want := range map[*zk.Client]string{member: "-1", tool: ""} {
			if got := c.Must(zk.GetData(shopOffsets+"/0", false)).Data; string(got) != want {
				t.Errorf("the node has %q, want %q", got, want)
			}
		}
		member.Must(zk.Create(shopOwners+"/0", "a-0", zk.Ephemeral))
		member.Must(zk.SetData(shopOffsets+"/0", "5", 0))
	})
}

func TestClaimIsTakenBackOnceForOneDoubt(t *testing.T) {
	for name, doubt := range map[string]func(*shop, *zk.Client) *zk.Client{
		"lost connection":      func(s *shop, c *zk.Client) *zk.Client { return s.attach(c.Session) },
		"read of registration": func(_ *shop, c *zk.Client) *zk.Client { c.Must(zk.GetData(shopIDs+"/a", false)); return c },
		"both, and of offset": func(s *shop, c *zk.Client) *zk.Client {
			c = s.attach(c.Session)
			c.Do(zk.GetData(shopOffsets+"/0", false))
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.put("/consumers/shop/migration", `{"version":1,"phase":"dual"}`)
				member := doubt(s, s.join("a"))
				s.put(shopOffsets+"/1-0", "5")
				member.Want(zk.NodeExists, zk.Create(shopOwners+"/0", "a-0", zk.Ephemeral))
				s.put(shopOffsets+"/1-0", "6")
				s.put(shopOffsets+"/2-1", "6")
				member.Must(zk.Create(shopOwners+"/0", "a-0", zk.Ephemeral))
				member.Must(zk.Create(shopOwners+"/1", "a-0", zk.Ephemeral))
			})
		})
	}
}

func TestGroupWithOnlyOffsetsListsItsDirectories(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.put(shopOffsets+"/1-0", "5")
		tool := s.client()
		s.wantChildren(tool, shopIDs)
		tool.Want(zk.NoNode, zk.GetChildren("/consumers/other/ids", false))
	})
}

func TestWrongChrootIsLoggedOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var log strings.Builder
		s := startServer(t, zookeeper.Options{Store: memory.New(), Logger: slog.New(slog.NewTextHandler(&log, nil))})
		consumer, tool := s.client(), s.client()
		consumer.Want(zk.NoNode, zk.GetData("/brokers/topics/none", false))
		consumer.Want(zk.NoNode, zk.Create("/kafka/consumers/g/ids/a", "", zk.Ephemeral))
		consumer.Want(zk.NoNode, zk.Mkdir("/kafka/consumers/g/ids"))
		tool.Want(zk.NoNode, zk.GetChildren("/kafka/brokers/ids", false))
		s.stop()
		if strings.Count(log.String(), "chroot=/kafka want=none") != 2 {
			t.Errorf("want one warning for each client:\n%s", &log)
		}
	})
}

func TestLimitsOfThePortAreLoggedOnceForEachClient(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var log strings.Builder
		s := startServer(t, zookeeper.Options{Store: memory.New(), Logger: slog.New(slog.NewTextHandler(&log, nil))})
		const addWatch, unimplemented = 106, -6
		for _, timeoutMs := range []int{40_000, 120_000, 120_000} {
			c := s.attach(zk.Session{TimeoutMs: timeoutMs})
			resumed := c.Session
			resumed.TimeoutMs = timeoutMs
			c.Close()
			c = s.attach(resumed)
			for range 3 {
				c.Want(unimplemented, zk.Request{Op: addWatch, Body: zk.Encode("/a", 1)})
			}
		}
		s.stop()
		cuts, watches := strings.Count(log.String(), "granted=40s"), strings.Count(log.String(), "request addWatch")
		if cuts != 2 || watches != 3 || !strings.Contains(log.String(), "asked=2m0s") {
			t.Errorf("want 2 lines about timeouts, and 3 about addWatch:\n%s", &log)
		}
	})
}
