package groupcoord

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry/memory"
)

// A member that takes over a partition without a commit reads and commits without the registry.
func TestMembersGoOnWithoutRegistry(t *testing.T) {
	t.Parallel()
	r := race(t)
	record := kmsg.GroupMetadataValue{Version: 3, ProtocolType: "consumer", Generation: 1, Protocol: new("range"), Leader: new("a"),
		Members: []kmsg.GroupMetadataValueMember{{MemberID: "a", SessionTimeoutMillis: 600_000, RebalanceTimeoutMillis: 600_000}}}
	r.st.SetHooks(memory.Hooks{Before: func(context.Context, string) error { return errors.New("etcd is down") }})
	defer r.st.SetHooks(memory.Hooks{})
	var loadErr error
	err := r.runtime.Submit(0, func(s *shard, now time.Time) coordinator.Result {
		loadErr = s.groups.Load((&kmsg.GroupMetadataKey{Version: 2, Group: "g"}).AppendTo(nil), record.AppendTo(nil))
		return r.onLoaded(s, now)
	}).Wait(t.Context())
	if err != nil || loadErr != nil {
		t.Fatal(err, loadErr)
	}
	list := []api.OffsetFetch{{Topic: "t", Home: 9, Offset: offsets.None}}
	if err := r.routed.Fetch(&api.OffsetFetchRequest{Group: "g", Fallback: true, List: list})(t.Context()); err != nil || list[0].Offset != offsets.None {
		t.Errorf("fetch: offset %d, %v", list[0].Offset, err)
	}
	commits := []api.OffsetCommit{{Topic: "t", Home: 9, Offset: 1, Timestamp: -1}}
	if err := r.routed.Commit(&api.OffsetCommitRequest{Group: "g", Member: "a", Generation: 1, Joined: true, Commits: commits})(t.Context()); err != nil || commits[0].Err != nil {
		t.Errorf("commit: %v, %v", err, commits[0].Err)
	}
}

// Without the registry, a group that may have offsets there is not Dead.
func TestStoppedGroupWithoutRegistry(t *testing.T) {
	t.Parallel()
	r := race(t)
	r.st.SetHooks(memory.Hooks{Before: func(context.Context, string) error { return errors.New("etcd is down") }})
	defer r.st.SetHooks(memory.Hooks{})
	errs := make([]error, 1)
	r.describeStopped(t.Context(), []string{"g"}, make([]kmsg.DescribeGroupsResponseGroup, 1), errs)
	if !errors.Is(errs[0], kerr.CoordinatorLoadInProgress) {
		t.Errorf("the group's error is %v", errs[0])
	}
}
