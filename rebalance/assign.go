package rebalance

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/registry"
)

// MemberInfo describes one member of a group, as its registration states it.
type MemberInfo struct {
	ID           string           // consumer id
	Subscription map[string]int32 // topic -> number of streams
	Strategies   []string         // assignment strategies, preferred first; none means range-numeric
	// Filter describes the topic filter and number of streams of a member that subscribes by
	// regular expression; Subscription then holds the topics that the filter selects. Filter is
	// empty if the member names its topics.
	Filter string
	// Drained is set if Subscription is empty because an operator has drained the member, or because it is Stopping.
	Drained bool
	// Stopping is set if the member is registered only until the work on its last partitions has ended.
	Stopping bool
}

// Thread returns the id of the member's n-th stream.
func (m MemberInfo) Thread(n int32) string { return ThreadID(m.ID, n) }

// ThreadID returns the id of a consumer's n-th stream, counted from 0 in each topic.
func ThreadID(consumer string, n int32) string { return consumer + "-" + strconv.Itoa(int(n)) }

// ParseThread parses the value of a partition's owner key into a consumer id and a stream
// number. The value is either a thread id, "<consumer>-<stream>", or, from a client without
// streams, a bare consumer id, for which stream is -1. Because ids may contain dashes,
// ParseThread needs registered, which reports whether an id is that of a group member.
func ParseThread(owner string, registered func(id string) bool) (consumer string, stream int32, ok bool) {
	if registered(owner) {
		return owner, -1, true
	}
	i := strings.LastIndexByte(owner, '-')
	if i < 0 {
		return "", 0, false
	}
	n, err := strconv.ParseUint(owner[i+1:], 10, 31)
	if err != nil || n > registry.MaxStreams || !registered(owner[:i]) {
		return "", 0, false
	}
	return owner[:i], int32(n), true
}

// Topology maps the name of each topic to its partitions.
type Topology map[string][]registry.Partition

// A Thread is one stream of one member. Member is an index into Assignment.Members.
type Thread struct {
	Member int32
	Stream int32
}

// Nobody stands for the owner of a partition whose topic no member subscribes to.
var Nobody = Thread{Member: -1}

// An Assignment says which thread should own each partition of a group. It covers all
// members, and stays small by storing only one Thread for each partition.
type Assignment struct {
	Strategy string
	// Members are the ids of the members that take part, sorted.
	Members []string
	// Topics holds the topics that some member subscribes to.
	Topics map[string]TopicShare
}

// A TopicShare is the part of an [Assignment] for one topic. Partitions is sorted by number,
// and Owners[i] should own Partitions[i].
type TopicShare struct {
	Partitions []registry.Partition
	Owners     []Thread
}

// Owner returns the id of the thread that should own the partition.
func (a *Assignment) Owner(p registry.Partition) (thread string, ok bool) {
	t := a.Topics[p.Topic]
	i, found := slices.BinarySearchFunc(t.Partitions, p, registry.ComparePartitions)
	if !found || t.Owners[i] == Nobody {
		return "", false
	}
	return ThreadID(a.Members[t.Owners[i].Member], t.Owners[i].Stream), true
}

// Of returns the partitions assigned to the member with that id, each with the number of the
// stream that should read it.
func (a *Assignment) Of(id string) map[registry.Partition]int32 {
	mine := make(map[registry.Partition]int32)
	me, found := slices.BinarySearch(a.Members, id)
	if !found {
		return mine
	}
	for _, t := range a.Topics {
		for i, thread := range t.Owners {
			if int(thread.Member) == me {
				mine[t.Partitions[i]] = thread.Stream
			}
		}
	}
	return mine
}

// All iterates over the assigned partitions and the ids of their threads, sorted by topic and
// number.
func (a *Assignment) All() iter.Seq2[registry.Partition, string] {
	return func(yield func(registry.Partition, string) bool) {
		for _, topic := range slices.Sorted(maps.Keys(a.Topics)) {
			t := a.Topics[topic]
			for i, thread := range t.Owners {
				if thread != Nobody && !yield(t.Partitions[i], ThreadID(a.Members[thread.Member], thread.Stream)) {
					return
				}
			}
		}
	}
}

// Assign divides the partitions of a snapshot among its members, with the strategy that [Agree]
// returns. If that strategy cannot divide the group, Assign returns an error such as
// [ErrNotUniform]. For the sticky strategy it returns the group's stored assignment, s.Target,
// if that still fits the members and topics, and otherwise the assignment of [NextTarget].
func Assign(s Snapshot) (*Assignment, error) { return assign(s, math.MaxInt, math.MaxInt) }

// ErrTooCostly means that a program that only observes a group has declined to compute its
// assignment, because that would take too much time or memory. Members never decline: they must
// all reach the same result, and each computes it for only its own group.
var ErrTooCostly = errors.New("too costly to check")

const (
	// maxConsumers limits the size of a group whose assignment an observer computes. Topics with
	// the same subscribers form a set, and each member counts once for each of its sets.
	maxConsumers = 1_000_000
	// maxStickyStreams limits the size of a group for which an observer computes a new sticky
	// assignment. Each stream counts once for each set of topics with the same subscribers.
	maxStickyStreams = 100_000
)

// AssignWithinLimits is like [Assign], for programs that only observe a group. It returns
// [ErrTooCostly] at once if Assign would need too much time or memory.
func AssignWithinLimits(s Snapshot) (*Assignment, error) {
	return assign(s, maxConsumers, maxStickyStreams)
}

func assign(s Snapshot, consumers, stickyStreams int) (*Assignment, error) {
	l := newLineupWithin(s, consumers)
	if l == nil {
		return nil, fmt.Errorf("%w: its members times the sets of topics with different subscribers are more than %d", ErrTooCostly, consumers)
	}
	agreed := strategyOf(Agree(s.Members))
	switch agreed.Rule {
	case ruleSlices:
		return l.divideByRange(agreed), nil
	case ruleTurns:
		return l.divideByTurns()
	case ruleTarget:
		return l.divideByTarget(s, stickyStreams)
	}
	return nil, fmt.Errorf("strategy %s has no rule", agreed.Name)
}

// divideByTarget returns the stored assignment if it still fits, and otherwise the next one.
func (l *lineup) divideByTarget(s Snapshot, stickyStreams int) (*Assignment, error) {
	if s.Target != nil && s.Target.current(l, s.Incarnations) {
		return s.Target.Assignment, nil
	}
	if l.streams() > stickyStreams {
		return nil, fmt.Errorf("%w: it has no current target, and its streams times the sets of topics with different subscribers are more than %d", ErrTooCostly, stickyStreams)
	}
	return nextAssignment(l, s), nil
}
