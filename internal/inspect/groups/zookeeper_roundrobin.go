package groups

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/rebalance"
)

// This file predicts how the ZooKeeper consumers of Kafka 0.8.2 to 1.1 divide a group with
// partition.assignment.strategy=roundrobin. Only observers need that. Their range has been
// rebalance.StrategyRangeNumeric since 0.8.0.
//
// They sort the partitions of all topics by the hashes of their names, and deal them to the sorted
// threads in turn. Since 0.10.2, a thread that does not subscribe to a partition's topic is passed
// over. Earlier releases refuse such a group, and agree on all others.

// A jvmNaming is the format in which a release prints a topic and a partition.
type jvmNaming string

// The namings of all releases.
const (
	namingBefore1 jvmNaming = "[%s,%d]"
	namingSince1  jvmNaming = "%s-%d"
)

// maxJVMThreads bounds the threads of a group. jvmRoundRobin passes over a hundred times as many at most.
const maxJVMThreads = 100_000

type jvmThread struct {
	rebalance.Thread
	id      string
	streams map[string]int32 // of its member, by topic
}

type jvmPlace struct {
	hash  int32
	topic string
	index int
}

// jvmRoundRobin deals the partitions of an assignment anew among its members. It returns nil for a group
// beyond its limits. The consumers leave the order of partitions with equal hashes open.
func jvmRoundRobin(a *rebalance.Assignment, members []rebalance.MemberInfo, naming jvmNaming) *rebalance.Assignment {
	threads, ok := sortedJVMThreads(a.Members, members)
	if !ok {
		return nil
	}
	dealt := &rebalance.Assignment{Strategy: rebalance.StrategyRoundRobin, Members: a.Members, Topics: maps.Clone(a.Topics)}
	var places []jvmPlace
	for topic, share := range a.Topics {
		share.Owners = slices.Clone(share.Owners)
		dealt.Topics[topic] = share
		for i, p := range share.Partitions {
			if share.Owners[i] != rebalance.Nobody {
				places = append(places, jvmPlace{hashCode(fmt.Sprintf(string(naming), topic, p.Number)), topic, i})
			}
		}
	}
	slices.SortFunc(places, func(a, b jvmPlace) int {
		return cmp.Or(cmp.Compare(a.hash, b.hash), strings.Compare(a.topic, b.topic), a.index-b.index)
	})
	next, passed := 0, 0
	for _, p := range places {
		for threads[next].Stream >= threads[next].streams[p.topic] {
			if passed++; passed > 100*maxJVMThreads {
				return nil
			}
			next = (next + 1) % len(threads)
		}
		dealt.Topics[p.topic].Owners[p.index] = threads[next].Thread
		next = (next + 1) % len(threads)
	}
	return dealt
}

// sortedJVMThreads compares bytes, because these consumers allow only ASCII in their ids.
func sortedJVMThreads(ids []string, members []rebalance.MemberInfo) (threads []jvmThread, ok bool) {
	for _, m := range members {
		index, _ := slices.BinarySearch(ids, m.ID)
		var streams int32
		for _, n := range m.Subscription {
			streams = max(streams, n)
		}
		if len(threads)+int(streams) > maxJVMThreads {
			return nil, false
		}
		for n := range streams {
			threads = append(threads, jvmThread{rebalance.Thread{Member: int32(index), Stream: n}, m.Thread(n), m.Subscription})
		}
	}
	slices.SortFunc(threads, func(a, b jvmThread) int { return strings.Compare(a.id, b.id) })
	return threads, true
}

// hashCode is Java's, for ASCII.
func hashCode(s string) (h int32) {
	for i := range len(s) {
		h = 31*h + int32(s[i])
	}
	return h
}
