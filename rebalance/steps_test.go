package rebalance_test

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/rebalance"
)

// These tests follow the nine steps of the rebalance, as the package comment lists them.

func wantShares(t *testing.T, topology rebalance.Topology, want string, members ...rebalance.MemberInfo) {
	t.Helper()
	equal(t, shares(assign(topology, members), members), want)
}

func wantOwners(t *testing.T, partitions int, streams map[string]int32, want string) {
	t.Helper()
	equal(t, strings.Join(byNumber(partitions, streams), " "), want)
}

func TestStep1TakesEachConsumedTopic(t *testing.T) {
	topology := rebalance.Topology{"t": numbers("t", 1), "u": numbers("u", 1), "other": numbers("other", 1)}
	both := map[string]int32{"t": 1, "u": 1}
	wantShares(t, topology, "a: t/0 u/0\nb:\n", member("a", both), member("b", both))
}

func TestStep2ListsThePartitions(t *testing.T) {
	wantShares(t, rebalance.Topology{"t": numbers("t", 3)}, "a: t/0 t/1 t/2\n", member("a", map[string]int32{"t": 1}))
}

func TestStep3ListsTheThreadsOfTheTopic(t *testing.T) {
	wantShares(t, rebalance.Topology{"t": numbers("t", 3)}, "a:\nb: t/0 t/1\nc: t/2\n",
		member("a", map[string]int32{"other": 1}), member("b", map[string]int32{"t": 2}), member("c", map[string]int32{"t": 1}))
}

func TestStep4SortsPartitionsByBroker(t *testing.T) {
	partitions, one := numbers("t", 4), map[string]int32{"t": 1}
	partitions[0].Home, partitions[2].Home = 2, 2
	wantShares(t, rebalance.Topology{"t": partitions}, "a: t/1 t/3\nb: t/0 t/2\n", member("a", one), member("b", one))
}

func TestStep5SortsThreadsAsText(t *testing.T) {
	wantOwners(t, 4, map[string]int32{"a": 11, "B": 1}, "B-0 a-0 a-1 a-10")
}

func TestStep6DividesPartitionsByThreads(t *testing.T) {
	wantOwners(t, 6, map[string]int32{"a": 2, "b": 1}, "a-0 a-0 a-1 a-1 b-0 b-0")
}

func TestStep7GivesEachThreadItsSlice(t *testing.T) {
	wantOwners(t, 5, map[string]int32{"a": 1, "b": 1, "c": 1}, "a-0 a-0 b-0 b-0 c-0")
}

func TestStep8ReleasesAfterTheWorkHasStopped(t *testing.T) {
	const script = `> registered 5
nothing
> snapshot 10 registered 5 partitions 1 members c:1
share at 10: 1 partitions, 1 members, range (joined)
claim 1 under registration 5 and snapshot 10: 0 for stream 0 (joined)
> answered 1 at 20 mine 18
watch 0 after 20
deliver 0 to stream 0 under 18
> snapshot 30 registered 5 partitions 1 members b:1 c:1
share at 30: 0 partitions, 2 members, range (b joined)
revoke 0 under 18
> drained 0 18
release 2: 0 under 18 (b joined)
`
	equal(t, playScript(t, script), script)
}

func TestStep9ClaimsWhenTheOwnerHasReleased(t *testing.T) {
	const script = `> registered 5
nothing
> snapshot 10 registered 5 partitions 1 members c:1 d:1
share at 10: 1 partitions, 2 members, range (joined)
claim 1 under registration 5 and snapshot 10: 0 for stream 0 (joined)
> answered 1 at 20 held 15/d-0
watch 0 after 20
> snapshot 21 registered 5 partitions 1 members c:1 d:1
nothing
> seen 0 at 21 deleted
claim 2 under registration 5 and snapshot 21: 0 for stream 0 (joined)
> answered 2 at 22 mine 22
deliver 0 to stream 0 under 22
`
	equal(t, playScript(t, script), script)
}
