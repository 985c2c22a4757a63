//go:build linux

package deploy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// cutCluster is four hosts that can be cut off from each other. The first three run a
// daemon. Each host runs one consumer of every group in cutGroups.
type cutCluster struct {
	t         testing.TB
	net       *network
	muster    string
	hosts     []string // network namespaces
	daemons   []*process
	consumers map[string][]*process // by group
	round     int
}

// cutGroups are named after the store of their offsets.
var cutGroups = []string{"registry", "kafka"}

func startCutCluster(t testing.TB) *cutCluster {
	c := &cutCluster{t: t, net: newNetwork(t, netip.MustParsePrefix("10.90.6.0/24")),
		muster: filepath.Join(in.Bin, "muster"), consumers: map[string][]*process{}}
	if other := os.Getenv("BINARY"); other != "" {
		c.muster = other
	}
	for i := range 4 {
		c.hosts = append(c.hosts, c.net.attach(c.address(i)))
	}
	members := fmt.Sprintf("n0=http://%s:2380,n1=http://%s:2380,n2=http://%s:2380", c.address(0), c.address(1), c.address(2))
	for i := range 3 {
		a := c.address(i)
		c.daemons = append(c.daemons, start(t, fmt.Sprint("daemon ", i), c.command(i, "server", "--broker-id", fmt.Sprint(i),
			"--data-dir", t.TempDir(), "--listen", a+":9092", "--acls", "off", "--http", a+":8080", "--insecure", "--etcd-name", fmt.Sprint("n", i),
			"--etcd-initial-cluster", members, "--etcd-listen-client", "http://"+a+":2379", "--etcd-listen-peer", "http://"+a+":2380")))
	}
	c.awaitReady()
	until(t, patience, "the topic exists", func() bool {
		return c.tool(3, "topics", "create", "t", "--partitions", "6").Run() == nil || c.tool(3, "topics", "describe", "t").Run() == nil
	}, c.daemons...)
	for _, group := range cutGroups {
		for i := range c.hosts {
			c.consumers[group] = append(c.consumers[group], start(t, fmt.Sprint("consumer ", group, " ", i),
				c.tool(i, "consume", "--group", group, "--topic", "t", "--from-beginning", "--set", "offsets.storage="+group)))
		}
	}
	c.awaitMembers()
	c.awaitDelivery()
	c.awaitCommits()
	return c
}

func (c *cutCluster) address(host int) string { return c.net.address(host + 2) }

func (c *cutCluster) command(host int, args ...string) *exec.Cmd {
	return exec.CommandContext(c.t.Context(), "ip", append([]string{"netns", "exec", c.hosts[host], c.muster}, args...)...)
}

func (c *cutCluster) tool(host int, args ...string) *exec.Cmd {
	return c.command(host, append(args, "--etcd-endpoints", "http://"+c.address(host%3)+":2379")...)
}

// isolate turns the cut on or off. The bridge silently drops packets between isolated
// ports, but the test still reaches every host.
func (c *cutCluster) isolate(state string) {
	for _, ns := range c.hosts {
		c.net.ip("link", "set", outerLink(ns), "type", "bridge_slave", "isolated", state)
	}
}

// awaitMetrics waits until the metrics of every daemon match, or until none do.
func (c *cutCluster) awaitMetrics(line string, want bool) {
	pattern := regexp.MustCompile("(?m)^" + line + "$")
	for i := range c.daemons {
		until(c.t, patience, fmt.Sprintf("daemon %d has the metric %s: %t", i, line, want), func() bool {
			res, err := client.Get("http://" + c.address(i) + ":8080/metrics")
			if err != nil {
				return false
			}
			defer res.Body.Close()
			text, err := io.ReadAll(res.Body)
			return err == nil && pattern.Match(text) == want
		}, c.daemons...)
	}
}

func (c *cutCluster) awaitReady() {
	for i := range c.daemons {
		until(c.t, patience, fmt.Sprintf("daemon %d is ready", i), func() bool { return answers("http://" + c.address(i) + ":8080/readyz") }, c.daemons...)
	}
}

// awaitDelivery writes new records to all partitions, and waits until each group has
// printed them.
func (c *cutCluster) awaitDelivery() {
	const records = 60
	c.round++
	value := func(i int) string { return fmt.Sprintf("round %d record %d\n", c.round, i) }
	var input strings.Builder
	for i := range records {
		fmt.Fprintf(&input, "%d|%s", i, value(i))
	}
	until(c.t, patience, "the records are acknowledged", func() bool {
		produce := c.tool(3, "produce", "--topic", "t", "-K", "|")
		produce.Stdin = strings.NewReader(input.String())
		return produce.Run() == nil
	}, c.daemons...)
	for group, consumers := range c.consumers {
		next := 0
		until(c.t, patience, "group "+group+" has read the records", func() bool {
			var printed string
			for _, p := range consumers {
				printed += p.stdout.String()
			}
			for next < records && strings.Contains(printed, value(next)) {
				next++
			}
			return next == records
		}, consumers...)
	}
}

type groupDescription struct {
	Members    []struct{}
	Partitions []struct{ Lag *int64 }
}

func (c *cutCluster) awaitGroups(what string, is func(groupDescription) bool) {
	for group, consumers := range c.consumers {
		until(c.t, patience, "group "+group+" "+what, func() bool {
			var d groupDescription
			out, err := c.tool(3, "groups", "describe", group, "-o", "json").Output()
			return err == nil && json.Unmarshal(out, &d) == nil && is(d)
		}, consumers...)
	}
}

func (c *cutCluster) awaitMembers() {
	c.awaitGroups("has all its members", func(d groupDescription) bool { return len(d.Members) == len(c.hosts) })
}

func (c *cutCluster) awaitCommits() {
	c.awaitGroups("has committed everything", func(d groupDescription) bool {
		for _, p := range d.Partitions {
			if p.Lag == nil || *p.Lag != 0 {
				return false
			}
		}
		return len(d.Partitions) > 0
	})
}

// etcd's members must give up their silent connections during a cut. Otherwise their votes
// wait for TCP's retransmission, whose pauses grow with the length of the cut.
func TestCutBetweenAllHosts(t *testing.T) {
	const connected = `etcd_network_active_peers\{.*\} 1`
	c := startCutCluster(t)
	c.awaitMetrics(connected, true)
	c.isolate("on")
	c.awaitMetrics(connected, false)
	c.isolate("off")
	c.awaitReady()
	c.awaitDelivery()
	c.awaitMembers()
	c.awaitCommits()
}

// BenchmarkCut measures the time from the end of a cut between all hosts to each stage of
// the recovery, and reports the mean and the maximum. BINARY names another build to measure.
func BenchmarkCut(b *testing.B) {
	for _, seconds := range []int{3, 8, 15, 30, 120} {
		b.Run(fmt.Sprintf("%ds", seconds), func(b *testing.B) {
			c := startCutCluster(b)
			sum, worst := map[string]float64{}, map[string]float64{}
			for b.Loop() {
				c.isolate("on")
				time.Sleep(time.Duration(seconds) * time.Second)
				c.isolate("off")
				healed := time.Now()
				reached := func(stage string) {
					took := time.Since(healed).Seconds()
					sum[stage], worst[stage] = sum[stage]+took, max(worst[stage], took)
				}
				c.awaitMetrics("etcd_server_has_leader 1", true)
				reached("leader")
				c.awaitReady()
				c.awaitDelivery()
				reached("delivered")
				c.awaitMembers()
				c.awaitCommits()
				reached("committed")
			}
			b.ReportMetric(0, "ns/op")
			for stage := range sum {
				b.ReportMetric(sum[stage]/float64(b.N), "s-"+stage)
				b.ReportMetric(worst[stage], "s-"+stage+"-max")
			}
		})
	}
}
