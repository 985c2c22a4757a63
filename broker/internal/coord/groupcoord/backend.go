package groupcoord

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
)

// A backend keeps the groups' offsets: logBackend in the offsets topic, and upstreamBackend in the
// Kafka of --kafka. Members and fences are in the shards with either. Methods that take a shard run
// on its goroutine.
type backend interface {
	// run does the background work until ctx ends.
	run(ctx context.Context)
	// abandon is called when this daemon has stopped leading a partition.
	abandon(p int32)
	// mayHaveOffsets is false if a group is known to have no offsets.
	mayHaveOffsets(t *shard, group string) bool
	// isEmpty reports whether all groups of a shard are known to have none.
	isEmpty(t *shard) bool
	// writesEtcd reports whether a group's commits are stored in etcd.
	writesEtcd(group string) bool

	// admitJoin returns nil if a consumer may join a group, and otherwise what answers the join.
	admitJoin(group, clientID, host string) func(context.Context) (kmsg.Response, error)
	// taken reports whether a group is in use elsewhere, so that its members here must stop reading.
	taken(group string) bool

	// commit checks a commit and begins to store it.
	commit(c *topicCommit, t *shard, now time.Time) coordinator.Result
	// awaitCommit waits for what commit has begun.
	awaitCommit(ctx context.Context, c *topicCommit) error
	// fetch submits a read of committed offsets, and returns the function that waits for it.
	fetch(p int32, req *api.OffsetFetchRequest) func(context.Context) error

	// deleteOffsets begins to delete the offsets in list that are not refused. After the result is
	// durable, finish completes the deletion and sets their errors. It reports whether anything outside
	// the shard knows the group.
	deleteOffsets(t *shard, group string, list []api.OffsetFetch, refused []bool) (_ coordinator.Result, finish finishDeletion)
	// deleteGroup deletes what a group has outside its shard, and reports whether there was anything.
	deleteGroup(ctx context.Context, p int32, group string, began time.Time) (found bool, err error)
	// expireGroups deletes a partition's empty groups that have no offsets left.
	expireGroups(ctx context.Context, p int32) error

	// completeList adds the groups that no shard has, if own accepts their names.
	completeList(ctx context.Context, list []kmsg.ListGroupsResponseGroup, own func(group string) bool, ownView bool) ([]kmsg.ListGroupsResponseGroup, error)
	// completeDescriptions describes the named groups that no shard has.
	completeDescriptions(ctx context.Context, names []string, list []kmsg.DescribeGroupsResponseGroup, errs []error, ownView bool)
}

type finishDeletion func(context.Context) (found bool, err error)
