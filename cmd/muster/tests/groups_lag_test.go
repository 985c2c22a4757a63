//go:build integration

package tests

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// awaitText calls look until its result matches all patterns.
func (s classicStage) awaitText(look func() string, patterns ...string) {
	s.Helper()
	for _, p := range patterns {
		wait.Within(s.T, 3*time.Minute, func() string {
			text := look()
			return unless(regexp.MustCompile("(?m)"+p).MatchString(text), "want", p, "in", text)
		})
	}
}

func (s classicStage) scrape() string {
	res, err := http.Get("http://" + s.daemon.HTTPAddress() + "/metrics")
	s.must(err)
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	s.must(err)
	return strings.Join(regexp.MustCompile(`(?m)^muster_group_(lag|partitions_stalled).*`).FindAllString(string(text), -1), "\n")
}

func (s classicStage) produce(n int) {
	k := s.client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for range n {
		s.must(k.ProduceSync(s.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
	}
}

// The daemon has no --http, as in the README.
func TestToolsFindGroupsThatStandStill(t *testing.T) {
	soak.Only(t, "a group without a known interval stalls after 90 s; TestSituations has the others")
	parallel(t)
	s := newClassicStage(t)
	s.produce(9)
	own := &stage{t, s.st, "", registry.Root("").Group("own"), keptAlive(t, s.st).Lease()}
	own.member("node:1", "range", `{"orders":1}`)
	own.own("node:1", "orders", 0, 1)
	commit := func(offset int) {
		plant(t, s.st, own.paths.Offset(registry.Partition{Topic: "orders", Home: 1}), fmt.Sprint(offset), 0)
	}
	commit(2)
	stuck, done := s.consumer("kafka"), s.consumer("done")
	s.must(stuck.CommitRecords(t.Context(), stuck.PollRecords(t.Context(), 1).Records()...))
	finish := func(k *kgo.Client) {
		for next := int64(0); next < 9; {
			records := k.PollFetches(t.Context()).Records()
			s.must(k.CommitRecords(t.Context(), records...))
			next = records[len(records)-1].Offset + 1
		}
	}
	finish(done)
	s.expect("groups list --sort lag", 0, `\nkafka stable 1 8 .* classic 2 0 1 \S+ -\nown stable 1 7 .* registry 2 1 0 \S+ -\ndone stable 1 0 caught-up .* classic 2 0 1 - -$`)
	s.expect("groups list --sort size", 2, "want name or lag")

	stalled := func() (names string) {
		for _, f := range s.daemon.(*broker.Daemon).Observer().Latest().Groups {
			if len(f.Stalls) > 0 {
				names += f.Group + " "
			}
		}
		return names
	}
	s.awaitText(stalled, "^kafka own $")
	s.expect("groups list", 0, `^kafka needs-you 1 8 standing-still \d`, `^own needs-you 1 7 standing-still >\d`,
		`^group own is stalled, for \S+: no commit from node:1 for orders:0; lag 7$`)
	s.expect("groups describe kafka", 0, `^lag 8, standing still, last commit \S+ ago; the oldest unread record, in orders:0, has waited at least \S+$`, "stalled, .* no commit from web-")
	s.expect("groups verify own", 0, "successful", "^group own is stalled")
	s.expect("groups verify kafka -o json", 0, `"right": true`, `"lag": 8`)
	s.expect("registry doctor", 1, "partition-stalled /consumers/kafka/ ", "partition-stalled /consumers/own/ .*stalled", " 2 findings$")

	commit(3)
	finish(stuck)
	s.awaitText(stalled, `\A\z`)
	s.expect("groups verify own", 0, `\ARebalance operation successful`)
	s.expect("registry doctor", 0, "^healthy")
}

func TestToolsTellLagInTime(t *testing.T) {
	parallel(t)
	s := newClassicStage(t)
	s.produce(9)
	plant(t, s.st, registry.Root("").Group("late").Offset(registry.Partition{Topic: "orders", Home: 1}), "2", 0)
	s.awaitText(func() string {
		for _, f := range s.daemon.(*broker.Daemon).Observer().Latest().Groups {
			return fmt.Sprint(f.OldestUnread != nil)
		}
		return ""
	}, "true")
	const sentence = `the oldest unread record, in orders:0, has waited at least \d\S*$`
	s.expect("groups list", 0, `IN-TOPIC LAG-TIME DONE-IN$`, `^late .* >\d\S* -$`)
	for _, command := range []string{"groups describe late", "offsets lag late"} {
		s.expect(command, 0, sentence, ` LAG-TIME$`, `^orders 0 .* >\d\S*$`)
		s.expect(command+" -o json", 0, `"oldest_unread": \{`, `"unread": \[`, `"at_least": true`)
	}
}

func TestLagMetricFollowsTheStoreThatCounts(t *testing.T) {
	parallel(t)
	s := newClassicStage(t, func(cfg *broker.Config) { cfg.HTTP = "127.0.0.1:0" })
	s.produce(9)
	s.expect("offsets reset shop --topic orders:0 --to-offset 2 --execute", 0)
	s.awaitText(s.scrape, `^muster_group_lag{group="shop",topic="orders"} 7$`, `^muster_group_partitions_stalled{group="shop",topic="orders"} 0$`)
	s.expect("offsets migrate shop", 0)
	s.expect("offsets migrate advance shop", 0)
	s.expect("consume --group shop --topic orders -c 7", 0)
	s.awaitText(s.scrape, `^muster_group_lag{group="shop",topic="orders"} 0$`)
	s.expect("groups list", 0, `^shop empty 0 0 caught-up \S+ registry 0 `)
	s.expect("groups delete shop", 0)
	s.awaitText(s.scrape, `\A\z`)
}

func TestDaemonObservesWithoutItsAdvertisedAddress(t *testing.T) {
	parallel(t)
	cfg := daemonConfig(t)
	cfg.Advertise, cfg.HTTP = daemontest.Address(t), "127.0.0.1:0"
	d, st := startDaemon(t, cfg)
	s := classicStage{t, d, st}
	_, err := registry.CreateTopic(t.Context(), st, "", registry.TopicSpec{Name: "orders", Partitions: 1, ReplicationFactor: 1}, []int32{1})
	s.must(err)
	plant(t, st, registry.Root("").Group("g").Offset(registry.Partition{Topic: "orders", Home: 1}), "0", 0)
	s.awaitText(s.scrape, `^muster_group_lag{group="g",topic="orders"} 0$`)
}
