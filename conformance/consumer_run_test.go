package conformance

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
)

// heartbeatMode is how the daemon answers the heartbeats of consumer groups.
type heartbeatMode struct {
	name  string
	flags []string
}

// Both modes keep Kafka's session timeout and intervals.
var (
	withoutHolds = heartbeatMode{"answered", append([]string{"--group-consumer-heartbeat-hold-ms", "0"}, groupFlags...)}
	withHolds    = heartbeatMode{"held", groupFlags}
)

// inModes runs a test in both modes. The short run has only the given one.
func inModes(t *testing.T, short heartbeatMode, test func(*testing.T, heartbeatMode)) {
	t.Parallel()
	for _, mode := range shortOrFull([]heartbeatMode{short}, []heartbeatMode{withoutHolds, withHolds}) {
		t.Run(mode.name, func(t *testing.T) {
			t.Parallel()
			test(t, mode)
		})
	}
}

// start starts a daemon and a run without members. The assignor is that of classic members.
func (mode heartbeatMode) start(t *testing.T, partitions int, assignor string) (*cluster, *groupRun) {
	t.Helper()
	c := newCluster(newSandbox(t))
	c.startDaemon(mode.flags...)
	return c, newGroupRun(&outside{c.sandbox, c.kafka}, partitions, assignor, longSession)
}

// crash kills the daemon and starts it again.
func (mode heartbeatMode) crash(c *cluster) {
	c.t.Helper()
	c.daemon.Kill()
	c.startDaemon(mode.flags...)
}

func usesConsumerProtocol(m *groupMember) bool { return m.client.consumer }

// awaitStable waits until the group is a stable consumer group of the live members, each with
// its protocol, that has assigned the whole topic.
func (g *groupRun) awaitStable(after string) kadm.DescribedConsumerGroup {
	g.t.Helper()
	want := map[string]bool{}
	for _, m := range g.live() {
		want[m.name] = m.client.consumer
	}
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		g.collect()
		groups, err := kadm.NewClient(g.client).DescribeConsumerGroups(g.t.Context(), classicGroup)
		d, got, assigned := groups[classicGroup], map[string]bool{}, 0
		for _, m := range d.Members {
			got[m.ClientID] = m.MemberType == 1
			assigned += len(m.Assignment[classicTopic])
		}
		if err == nil && d.State == "Stable" && len(d.Members) == len(want) && maps.Equal(got, want) && assigned == int(g.partitions) {
			return d
		}
		if time.Since(began) > javaPatience {
			g.t.Fatalf("%s: after %v the group is %+v, %v; want the members %v", after, javaPatience, d, err, want)
		}
	}
}

// undisturbed checks that an event changes neither the epoch nor anybody's partitions.
func (g *groupRun) undisturbed(event string, cause func()) {
	g.t.Helper()
	standing := func() string {
		d := g.awaitStable(event)
		var lines []string
		for _, m := range d.Members {
			lines = append(lines, fmt.Sprint(m.ClientID, " at epoch ", m.MemberEpoch, " has ", m.Assignment.Sorted()))
		}
		slices.Sort(lines)
		return fmt.Sprintf("epoch %d\n%s", d.Epoch, strings.Join(lines, "\n"))
	}
	before := standing()
	cause()
	g.settle(event)
	if after := standing(); after != before {
		g.t.Errorf("%s: the group went from %s\nto %s", event, before, after)
	}
}

// grow creates the topic or adds partitions to it, and has the producer write to all of them.
func (g *groupRun) grow(partitions int32) {
	g.t.Helper()
	if g.partitions == 0 {
		g.createTopic(g.client, classicTopic, partitions)
	} else if grown, err := kadm.NewClient(g.client).UpdatePartitions(g.t.Context(), int(partitions), classicTopic); err != nil || grown.Error() != nil {
		g.t.Fatalf("grow the topic: %v, %v", err, grown.Error())
	}
	g.producing.Lock()
	defer g.producing.Unlock()
	g.client.PurgeTopicsFromProducing(classicTopic) // or it would refuse the new partitions
	g.partitions = partitions
}

// awaitClassic waits until the group is a stable classic group.
func (g *groupRun) awaitClassic() {
	g.t.Helper()
	until(g.t, patience, "the group is a classic one", func() bool {
		groups, err := kadm.NewClient(g.client).ListGroupsByType(g.t.Context(), []string{"classic"}, "Stable")
		return err == nil && groups[classicGroup].Group != ""
	})
}

// assignedTopics returns the topics of which a stable group has partitions.
func (g *groupRun) assignedTopics() []string {
	g.t.Helper()
	d := g.awaitStable("before its topics are listed")
	return slices.Sorted(maps.Keys(d.AssignedPartitions()))
}
