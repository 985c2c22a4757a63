package conformance

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// position is an offset in a partition of a group's topic.
type position struct {
	partition int32
	offset    int64
}

// memberEvent is a record that a member read, or a commit for which it got an acknowledgement.
type memberEvent struct {
	position
	generation int32 // negative if the client had lost its membership before it reported the assignment
	value      string
	at         int64 // when it was read, in µs; 0 if the program does not tell
}

// memberOutput is what one process printed.
type memberOutput struct {
	name           string
	generation     int32
	reads, commits []memberEvent
	losses         int
}

func (m *memberOutput) parse(line string) (err error) {
	e := memberEvent{generation: m.generation}
	switch verb, rest, _ := strings.Cut(line, " "); verb {
	case "assigned":
		_, err = fmt.Sscan(rest, &m.generation)
	case "read":
		_, err = fmt.Sscan(rest+" 0", &e.partition, &e.offset, &e.value, &e.at)
		m.reads = append(m.reads, e)
	case "committed":
		_, err = fmt.Sscan(rest, &e.partition, &e.offset)
		m.commits = append(m.commits, e)
	case "releasing":
		m.generation = releasing
	case "lost":
		m.losses++
	default:
		err = fmt.Errorf("unknown verb %q", verb)
	}
	return err
}

// groupLog is what __consumer_offsets holds, when there is only one group. Members are named by their client id.
type groupLog struct {
	commits map[position]bool
	owners  map[int32]map[int32]string // by generation and partition
	leader  string                     // in the last group record
}

func (l *groupLog) decode(r *kgo.Record) error {
	switch {
	case r.Key[1] > 2, r.Key[1] == 2 && r.Value == nil: // the group is or becomes a consumer group
		return nil
	case r.Key[1] == 2:
		return l.decodeGroup(r.Value)
	}
	var key kmsg.OffsetCommitKey
	var value kmsg.OffsetCommitValue
	if err := key.ReadFrom(r.Key); err != nil {
		return err
	}
	if err := value.ReadFrom(r.Value); err != nil {
		return err
	}
	l.commits[position{key.Partition, value.Offset}] = true
	return nil
}

func (l *groupLog) decodeGroup(data []byte) error {
	var group kmsg.GroupMetadataValue
	if err := group.ReadFrom(data); err != nil {
		return err
	}
	owners := map[int32]string{}
	for _, m := range group.Members {
		if group.Leader != nil && m.MemberID == *group.Leader {
			l.leader = m.ClientID
		}
		var assignment kmsg.ConsumerMemberAssignment
		if err := assignment.ReadFrom(m.Assignment); err != nil && len(m.Assignment) > 0 {
			return fmt.Errorf("assignment of %s: %w", m.ClientID, err)
		}
		for _, topic := range assignment.Topics {
			for _, p := range topic.Partitions {
				owners[p] = m.ClientID
			}
		}
	}
	if before, ok := l.owners[group.Generation]; ok && !maps.Equal(before, owners) {
		return fmt.Errorf("generation %d has two assignments: %v and %v", group.Generation, before, owners)
	}
	l.owners[group.Generation] = owners
	return nil
}

// groupEvidence is everything that is known of a group's run.
type groupEvidence struct {
	produced map[position]string // the acknowledged records that the group must have read
	members  []*memberOutput
	log      groupLog // empty if the topic is in etcd, which keeps only the newest record of each key
	timed    bool     // no session of a running member may end, so no two members ever read a partition at a time
}

func (e *groupEvidence) violations() []string {
	return slices.Concat(e.lostRecords(), e.sharedPartitions(), e.lostCommits(), e.overlaps())
}

func (e *groupEvidence) lostRecords() (wrong []string) {
	unread := maps.Clone(e.produced)
	for _, m := range e.members {
		for _, r := range m.reads {
			if want, ok := e.produced[r.position]; ok && r.value != want {
				wrong = append(wrong, fmt.Sprintf("%s read %+v, want the value %s", m.name, r, want))
			}
			delete(unread, r.position)
		}
	}
	for p := range unread {
		wrong = append(wrong, fmt.Sprintf("nobody read %+v", p))
	}
	return wrong
}

func (e *groupEvidence) sharedPartitions() (wrong []string) {
	readers := map[[2]int32]string{}
	for _, m := range e.members {
		for _, r := range m.reads {
			key := [2]int32{r.generation, r.partition}
			if r.generation < 0 || readers[key] == m.name {
				continue
			}
			owners, stored := e.log.owners[r.generation]
			// In a cooperative rebalance a partition has no owner while the previous one gives it up.
			switch owner := owners[r.partition]; {
			case readers[key] != "":
				wrong = append(wrong, fmt.Sprintf("%s and %s both read partition %d in generation %d", readers[key], m.name, r.partition, r.generation))
			case !stored && e.log.owners != nil:
				wrong = append(wrong, fmt.Sprintf("%s read in generation %d, which has no group record", m.name, r.generation))
			case owner != "" && owner != m.name:
				wrong = append(wrong, fmt.Sprintf("%s read %+v, which was assigned to %s", m.name, r, owner))
			}
			readers[key] = m.name
		}
	}
	return wrong
}

// overlaps finds members that read a partition after its next owner had begun.
func (e *groupEvidence) overlaps() (wrong []string) {
	type read struct {
		memberEvent
		by string
	}
	var reads []read
	for _, m := range e.members {
		for _, r := range m.reads {
			if e.timed && r.at != 0 && r.generation >= 0 {
				reads = append(reads, read{r, m.name})
			}
		}
	}
	slices.SortStableFunc(reads, func(a, b read) int { return cmp.Compare(a.at, b.at) })
	newest := map[int32]read{}
	for _, r := range reads {
		if n := newest[r.partition]; r.generation >= n.generation {
			newest[r.partition] = r
		} else if r.by != n.by {
			wrong = append(wrong, fmt.Sprintf("%s read %+v while %s was reading in generation %d", r.by, r.memberEvent, n.by, n.generation))
		}
	}
	return wrong
}

// lostCommits finds acknowledged commits that are not in the log, or before which a
// successor started: a member of a later generation, or a restarted static member.
func (e *groupEvidence) lostCommits() (wrong []string) {
	type tenancy struct {
		generation int32
		process    int
	}
	committed := map[int32]map[tenancy]int64{}
	for i, m := range e.members {
		for _, c := range m.commits {
			if e.log.commits != nil && !e.log.commits[c.position] {
				wrong = append(wrong, fmt.Sprintf("%s committed %+v, which is not in the log", m.name, c))
			}
			if committed[c.partition] == nil {
				committed[c.partition] = map[tenancy]int64{}
			}
			if c.generation >= 0 {
				committed[c.partition][tenancy{c.generation, i}] = c.offset
			}
		}
	}
	for i, m := range e.members {
		for _, r := range m.reads {
			for by, offset := range committed[r.partition] {
				earlier := by.generation < r.generation || by.generation == r.generation && by.process < i
				if earlier && r.offset < offset {
					wrong = append(wrong, fmt.Sprintf("%s read %+v after %s had committed %d in generation %d",
						m.name, r, e.members[by.process].name, offset, by.generation))
				}
			}
		}
	}
	return wrong
}

// The judge accepts a handover in which an uncommitted record is read twice, and finds each kind of fault.
func TestGroupJudge(t *testing.T) {
	const first = "assigned 1,read 0 0 x,committed 0 1,read 0 1 y 20"
	for _, c := range []struct{ name, output, want string }{
		{"b", "assigned 2,read 0 1 y,read 0 2 z,committed 0 3", ""},
		{"a", "assigned 1,read 0 1 y,read 0 2 z", ""},
		{"b", "assigned 2,read 0 1 y 21,read 0 2 z 22", ""},
		{"b", "assigned 2,read 0 1 y 19,read 0 2 z 22", "while b was reading"},
		{"b", "assigned 2,read 0 1 y,committed 0 3", "nobody read"},
		{"b", "assigned 2,read 0 2 y", "want the value z"},
		{"b", "assigned 1,read 0 2 z", "a and b both read"},
		{"b", "assigned 3,read 0 2 z", "no group record"},
		{"b", "read 0 2 z", "no group record"},
		{"c", "assigned 2,read 0 2 z", "assigned to b"},
		{"b", "assigned 2,read 0 1 y,committed 0 2,read 0 2 z", "not in the log"},
		{"b", "assigned 2,read 0 0 x,read 0 1 y,read 0 2 z", "after a had committed 1"},
		{"a", "assigned 1,read 0 0 x,read 0 1 y,read 0 2 z", "after a had committed 1"},
	} {
		e := groupEvidence{
			produced: map[position]string{{0, 0}: "x", {0, 1}: "y", {0, 2}: "z"},
			members:  []*memberOutput{{name: "a"}, {name: c.name}},
			timed:    true,
			log:      groupLog{commits: map[position]bool{{0, 1}: true, {0, 3}: true}, owners: map[int32]map[int32]string{1: {0: "a"}, 2: {0: "b"}}},
		}
		for i, output := range []string{first, c.output} {
			for line := range strings.SplitSeq(output, ",") {
				if err := e.members[i].parse(line); err != nil {
					t.Fatal(err)
				}
			}
		}
		if got := strings.Join(e.violations(), "\n"); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s prints %q: got %q, want %q", c.name, c.output, got, c.want)
		}
	}
}
