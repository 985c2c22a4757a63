package tests

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/registrytest"
)

// trio is three daemons with the topic orders, of which each has a partition. Its etcd outlives them.
type trio struct {
	*front
	daemons []*upstreamtest.Daemon
	written int
}

func startTrio(t *testing.T, edit func(*broker.Config)) *trio {
	c := &trio{front: &front{t: t, etcd: registrytest.Start(t).Endpoint}}
	for id := range int32(3) {
		cfg := daemontest.Defaults(func(c *broker.Config) {
			c.ID = id + 1
			c.DataDir = daemontest.Dir(t)
			c.Listen = daemontest.Address(t)
			c.HTTP = "127.0.0.1:0"
			c.SessionTimeout = registry.MaxTTL
			c.OffsetsCommitTimeout = upstreamtest.Patience
			c.OffsetsTopicPartitions = 3
			c.GroupInitialRebalanceDelay = 0
		})
		cfg.Etcd.Endpoints = []string{c.etcd}
		edit(&cfg)
		c.daemons = append(c.daemons, upstreamtest.Start(t, cfg))
	}
	c.want(0, "topics create orders --partitions 3")
	c.until(func() (bool, string) {
		for _, d := range c.daemons {
			if kv, _, _ := registry.GetKey(t.Context(), d.Registry(), d.Config.Root.TopicBroker("orders", d.Config.ID)); kv == nil && len(d.Config.Kafka) == 0 {
				return false, fmt.Sprintf("daemon %d does not serve the topic", d.Config.ID)
			}
		}
		return true, ""
	})
	return c
}

// produce writes records with enough keys to reach all partitions, and returns their lines.
func (c *trio) produce() (lines []string) {
	c.t.Helper()
	input := ""
	for key := range 10 {
		c.written++
		lines = append(lines, fmt.Sprintf("record-%d\n", c.written))
		input += fmt.Sprint(key, ":", lines[key])
	}
	if status, out := c.call(input, "produce orders --key-separator :"); status != 0 {
		c.t.Fatal(out)
	}
	return lines
}

func (c *trio) consume(group string) (stdout *locked.Buffer, stop func()) {
	stdout, _, stop = c.start("consume", "-g", group, "-t", "orders", "--from-beginning", "--format", `%s\n`,
		"--set", "auto.commit.interval.ms=100", "--set", "zookeeper.session.timeout.ms=60000")
	return stdout, stop
}

// consumeAlone reads without a group, which uses a registry in memory.
func (c *trio) consumeAlone() (stdout *locked.Buffer) {
	stdout, _, _ = c.start("consume", "-t", "orders", "--from-beginning", "--format", `%s\n`)
	return stdout
}

// awaitCommits waits until the group's offsets in the topic add up to sum.
func (c *trio) awaitCommits(group string, sum int) {
	c.t.Helper()
	c.until(func() (bool, string) {
		_, out := c.call("", "offsets export "+group+" --store topic --format json")
		got, _ := sumOf(`"offset": ?(\d+)`, out)
		return got == sum, fmt.Sprintf("want offsets that add up to %d: %s", sum, out)
	})
}

func sumOf(pattern, text string) (sum, count int) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		n, _ := strconv.Atoi(m[1])
		sum, count = sum+n, count+1
	}
	return sum, count
}

// metric adds up the series of all daemons that begin with prefix.
func (c *trio) metric(prefix string) (sum, series int) {
	all := ""
	for _, d := range c.daemons {
		_, text := readPage(c.t, "http://"+d.HTTPAddress()+"/metrics")
		for line := range strings.Lines(text) { // the expression would be slow on the whole page
			if strings.HasPrefix(line, prefix) {
				all += line
			}
		}
	}
	return sumOf(`(?m)^`+regexp.QuoteMeta(prefix)+`\S* (\d+)$`, all)
}

func (c *trio) awaitLag(group string, lag int) {
	c.t.Helper()
	c.until(func() (bool, string) {
		sum, series := c.metric(`muster_group_lag{group="` + group + `"`)
		return series == 3 && sum == 3*lag, fmt.Sprintf("%d daemons have lags that add up to %d, want 3 with %d each", series, sum, lag)
	})
}

// migrateOld creates the group old, which commits to both stores.
func (c *trio) migrateOld() {
	c.t.Helper()
	c.want(0, "offsets reset old --topic orders --to-earliest --store registry --execute")
	c.want(0, "offsets migrate advance old", "dual")
}

// forwardCommits commits for the group old at each daemon, in version 0. Two of them must pass it on
// to the coordinator.
func (c *trio) forwardCommits(offset int) {
	c.t.Helper()
	for p, d := range c.daemons {
		k, err := d.Dialer().NewClient([]string{d.Address()})
		if err != nil {
			c.t.Fatal(err)
		}
		defer k.Close()
		c.until(func() (bool, string) {
			res, err := k.SeedBrokers()[0].Request(c.t.Context(), versionZero{&kmsg.OffsetCommitRequest{Group: "old", Topics: []kmsg.OffsetCommitRequestTopic{
				{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: int32(p), Offset: int64(offset)}}}}}})
			if err == nil {
				err = kerr.ErrorForCode(res.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
			}
			return err == nil, fmt.Sprint("commit at daemon ", d.Config.ID, ": ", err)
		})
	}
	c.awaitCommits("old", 3*offset)
}
