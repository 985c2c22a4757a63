package group_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

// entries is the history as the registry would have it.
type entries []group.Rebalance

func (list *entries) add(out group.Output) {
	for _, r := range out.History {
		if r.Again {
			*list = (*list)[:len(*list)-1]
		}
		*list = append(*list, *r)
	}
}

// wantLast compares the last entries. Times are in seconds since the start.
func (list entries) wantLast(t *testing.T, want ...string) {
	t.Helper()
	at := func(t time.Time) string {
		if t.IsZero() {
			return "?"
		}
		return fmt.Sprint(t.Sub(start).Seconds())
	}
	var got []string
	for _, e := range list[max(len(list)-len(want), 0):] {
		text := strings.ReplaceAll(e.Reason, ", on host host", "") // TestRebalanceReasons checks the host
		for _, m := range e.Transfers {
			text += fmt.Sprintf(", %d %s>%s %s-%s", m.Partition, m.From, m.To, at(m.Stopped), at(m.Resumed))
		}
		if e.Continues {
			text += ", continues"
		}
		if e.Partial {
			text += ", partial"
		}
		got = append(got, strings.ReplaceAll(text, "c-0000", "m"))
	}
	if !slices.Equal(got, want) {
		t.Fatalf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// checkTransfers checks that the history ends with the owners of a group at rest.
func (w *mixedWorld) checkTransfers(d group.Description) {
	owners, latest := map[string]string{}, map[string]group.Transfer{}
	for _, mb := range d.Members {
		var a kmsg.ConsumerMemberAssignment
		_ = a.ReadFrom(mb.MemberAssignment) // it may be empty
		for _, t := range a.Topics {
			for _, n := range t.Partitions {
				owners[fmt.Sprint(t.Topic, "/", n)] = mb.MemberID
			}
		}
	}
	for _, e := range w.entries {
		for _, t := range e.Transfers {
			if !t.Resumed.IsZero() && t.Resumed.Before(t.Stopped) {
				w.failf("a partition resumes before it stops: %+v", t)
			}
			latest[fmt.Sprint(t.Topic, "/", t.Partition)] = t
		}
	}
	for p, t := range latest {
		if t.Partition < w.topics[t.Topic].Partitions && t.To != owners[p] {
			w.failf("%s belongs to %q, but the history ends with %+v", p, owners[p], t)
		}
	}
}

func TestPartitionsThatARestartDropsStop(t *testing.T) {
	runMixedSchedule(t, 76357263856886, map[string]int{})  // the group becomes classic before it notices a deletion
	runMixedSchedule(t, 267777374980686, map[string]int{}) // a member drops a topic before there is a target for that
	runMixedSchedule(t, 17444762439739, map[string]int{})  // a member restarts with fewer topics
}

// In this schedule a classic group is converted after its topic was created again with fewer partitions.
func TestPartitionsThatAConversionDropsStop(t *testing.T) {
	runMixedSchedule(t, 23568216365133, map[string]int{})
}

// In this schedule a downgrade gives a member partitions without an owner, and an upgrade follows at once.
func TestPartitionsThatADowngradeAddsStart(t *testing.T) {
	runMixedSchedule(t, 33675048589067, map[string]int{})
}

// In this schedule a topic is created again while nobody subscribes to it, but a member still has its partitions.
func TestPartitionsOfATopicThatIsReplacedUnnoticedStop(t *testing.T) {
	runMixedSchedule(t, 33091843607902, map[string]int{})
}

const second = "c-00002"

// enter sends the join of a consumer that keeps some partitions, a second later.
func (d *driver) enter(id string, instance *string, keeps ...int32) {
	d.now = d.now.Add(time.Second)
	req := joinRequest(name, id, 0)
	req.InstanceID = instance
	req.Protocols[0].Metadata = (&kmsg.ConsumerMemberMetadata{Version: 1, Topics: []string{topic}, UserData: []byte(d.now.String()),
		OwnedPartitions: []kmsg.ConsumerMemberMetadataOwnedPartition{{Topic: topic, Partitions: keeps}}}).AppendTo(nil)
	d.join(req)
	d.tick(0)
}

func assignment(numbers ...int32) []byte {
	return (&kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: topic, Partitions: numbers}}}).AppendTo(nil)
}

// share has the members sync in their order, each a second later. The first one leads.
func (d *driver) share(parts ...[]byte) {
	g, _ := d.Describe(name)
	req := &kmsg.SyncGroupRequest{Group: name, Generation: g.Generation}
	for i, mb := range g.Members {
		req.GroupAssignment = append(req.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{MemberID: mb.MemberID, MemberAssignment: parts[i]})
	}
	for _, mb := range g.Members {
		d.now, req.MemberID = d.now.Add(time.Second), mb.MemberID
		d.carryOut(d.Sync(&group.Call{}, req, d.now))
	}
}

// reading returns a driver whose only member has had partitions 0 and 1 since second 2.
func reading(t *testing.T, instance *string) *driver {
	d := newDriver(group.Config{})
	d.enter("", instance)
	d.share(assignment(0, 1))
	d.entries.wantLast(t, "m1 joined, 0 >m1 ?-2, 1 >m1 ?-2")
	return d
}

func TestEagerRebalancePausesAllPartitions(t *testing.T) {
	d := reading(t, nil)
	d.enter("", nil)
	d.enter(first, nil)
	d.entries.wantLast(t, "m2 joined")
	d.share(assignment(0), assignment(1))
	d.entries.wantLast(t, "m2 joined, 0 m1>m1 4-5, 1 m1>m2 4-6")

	heartbeat := func(id string, after time.Duration) {
		d.tick(after)
		wantErr(t, d.Heartbeat(&kmsg.HeartbeatRequest{Group: name, Generation: 2, MemberID: id}, d.now), nil)
	}
	heartbeat(second, time.Second)
	heartbeat(first, 5*time.Second)
	d.tick(5 * time.Second)
	d.enter(first, nil)
	d.share(assignment(0, 1))
	d.entries.wantLast(t, "m2 died (its session expired), 0 m1>m1 18-19, 1 m2>m1 7-19")

	d.carryOut(d.Leave(&group.Call{}, &kmsg.LeaveGroupRequest{Group: name, MemberID: first}, d.now))
	d.entries.wantLast(t, "m1 left, 0 m1> 19-?, 1 m1> 19-?")
}

func TestCooperativeRebalancePausesWhatMoves(t *testing.T) {
	d := reading(t, nil)
	d.enter("", nil)
	d.enter(first, nil, 0, 1)
	d.share(assignment(0), nil)
	d.enter(first, nil, 0)
	d.enter(second, nil)
	d.share(assignment(0), assignment(1))
	d.entries.wantLast(t, "m2 joined", "m1 gave partitions back (second round of a cooperative rebalance), 1 m1>m2 7-10, continues")
}

func TestPauseOutlastsAGenerationWithoutAssignment(t *testing.T) {
	d := reading(t, nil)
	d.enter("", nil)
	d.enter(first, nil)
	d.carryOut(d.Leave(&group.Call{}, &kmsg.LeaveGroupRequest{Group: name, MemberID: second}, d.now))
	d.enter(first, nil)
	d.share(assignment(0, 1))
	d.entries.wantLast(t, "m2 joined", "m2 left, 0 m1>m1 4-6, 1 m1>m1 4-6")
}

func TestRestartOfAStaticMember(t *testing.T) {
	d := reading(t, new("c"))
	d.enter("", new("c"))
	d.entries.wantLast(t, "m2 restarted, 0 m1>m2 2-3, 1 m1>m2 2-3")
	if g, _ := d.Describe(name); !g.MemberDetails[0].Joined.Equal(d.now) || g.Generation != 1 {
		t.Errorf("generation %d has %+v", g.Generation, g.MemberDetails)
	}
}

func TestTimesAreUnknownAfterALoad(t *testing.T) {
	old, d := reading(t, nil), newDriver(group.Config{})
	r := old.writes[len(old.writes)-1].Records[0]
	wantErr(t, d.Load(r.Key, r.Value), nil)
	d.Loaded(d.now, func(string, time.Time) {})
	if g, _ := d.Describe(name); !g.MemberDetails[0].Joined.IsZero() {
		t.Errorf("the member joined at %v", g.MemberDetails[0].Joined)
	}
	d.tick(time.Minute)
	d.entries.wantLast(t, "m1 died (its session expired), 0 m1> ?-?, 1 m1> ?-?")
}

func TestTransferLogIsBounded(t *testing.T) {
	numbers := func(n int32) (list []int32) {
		for i := range n {
			list = append(list, i)
		}
		return list
	}
	for what, c := range map[string]struct {
		assignment []byte
		transfers  int
	}{
		"announced counts": {[]byte{0, 0, 0x7f, 0xff, 0xff, 0xff, 0, 1, 't', 0x7f, 0xff, 0xff, 0xff}, 0},
		"cut short":        {assignment(0, 1)[:15], 0},
		"many":             {assignment(numbers(5000)...), 1000},
		"too many to read": {assignment(numbers(100_000)...), 0},
	} {
		d := newDriver(group.Config{})
		d.enter("", nil)
		d.share(c.assignment)
		atRest := d.memory.Load()
		d.enter(first, nil)
		moving := d.memory.Load()
		d.share(c.assignment)
		if e := d.entries[1]; !e.Partial || len(e.Transfers) != c.transfers || moving < atRest+int64(128*c.transfers) || d.memory.Load() != atRest {
			t.Errorf("%s: %d transfers, partial is %v; %d, %d and %d bytes", what, len(e.Transfers), e.Partial, atRest, moving, d.memory.Load())
		}
	}
}

func TestOpaqueProtocolsHaveNoTransfers(t *testing.T) {
	d, req := newDriver(group.Config{}), joinRequest(name, "", 1)
	req.ProtocolType = "connect"
	d.join(req)
	d.tick(0)
	d.share(assignment(0))
	d.entries.wantLast(t, "m1 joined")
}

func TestConsumerGroupPausesFromTheAcknowledgement(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 2)
	beat := func(ids ...string) {
		for _, id := range ids {
			d.now = d.now.Add(time.Second)
			wantErr(t, d.beat(id), nil)
		}
	}
	beat("a", "b", "a")
	d.entries.wantLast(t, "a joined, 0 >a ?-1, 1 >a ?-1", "b joined")
	beat("a", "b")
	d.entries.wantLast(t, "b joined, 1 a>b 4-5")
	beat("a")
	d.tick(time.Hour - time.Second)
	wantErr(t, d.beat("a"), nil)
	d.entries.wantLast(t, "b died (its session expired), 1 b>a 5-3605")
	wantErr(t, d.leave("a"), nil)
	d.entries.wantLast(t, "a left, 0 a> 3605-?, 1 a> 3605-?")
}
