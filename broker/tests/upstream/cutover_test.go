//go:build integration

package tests

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

// Another daemon has --zookeeper-from. The test answers in its place.
func TestClientsWaitForTheCutover(t *testing.T) {
	t.Parallel()
	paths, r := cutover.In(""), startHoldsRig(t)
	write := func(r *holdsRig, ops ...registry.Op) {
		_, err := r.daemon.Registry().Txn(r.Context(), registry.Txn{Then: ops})
		r.must(err)
	}
	isWanted := func(r *holdsRig) bool {
		wanted, _, err := registry.GetKey(r.Context(), r.daemon.Registry(), paths.Wanted(r.group))
		r.must(err)
		return wanted != nil
	}
	take := func(r *holdsRig) {
		r.want("held", r.hold().Held, false)
		write(r, registry.Put(registry.Root("").Group(r.group).Offset(registry.Partition{Topic: "t"}), []byte("42"), 0),
			registry.Put(paths.Record(r.group), []byte(`{"version":1,"state":"here"}`), 0), registry.Delete(paths.Wanted(r.group)))
	}
	write(r, registry.Put(paths.Source(2), []byte("{}"), 0))
	wait.Until(t, "a fetch of version 0 fails without the old ZooKeeper", func() bool {
		_, code := r.tryFetch(0, "t")
		return code == kerr.CoordinatorLoadInProgress.Code
	})
	r.want("a look asks for the group", isWanted(r), false)
	take(r)
	r.want("offset", r.fetch(0, "t"), int64(42))

	r.run("join", func(r *holdsRig) {
		wait.Until(r, "the daemon asks for the group", func() bool {
			r.want("join", r.once(2, r.joinRequest("")).(*kmsg.JoinGroupResponse).ErrorCode, kerr.CoordinatorLoadInProgress.Code)
			return isWanted(r)
		})
		take(r)
		r.joinHere()
		r.want("offset", r.fetch(2, "t"), int64(42))
	})
	// Kafka would refuse the commits of the consumers in the old ZooKeeper.
	r.run("no-hold-for-a-member-that-waits", func(r *holdsRig) {
		c, _ := r.zooKeeperMember()
		r.want("its topic", string(c.Must(zk.GetData("/brokers/topics/t", false)).Data), `{"version":1,"partitions":{}}`)
		r.scrape(-1, 1)
	})
}
