package groups_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// newCutover returns a registry with a coordinator and the topic t.
func newCutover(t *testing.T) (*memory.Store, cutover.Paths) {
	st, paths := memory.New(), cutover.In(root)
	put(t, st, root.Topic("t"), `{"version":1,"partitions":{"0":[]},"no_log":true}`)
	put(t, st, paths.Source(1), `{"version":1,"address":"zk:2181"}`)
	put(t, st, paths.Coordinator(), "1")
	return st, paths
}

func TestGroupsOfACutover(t *testing.T) {
	const oldMember = `"members":1,"ids":["g_web-1-1700000000000-0123abcd"]`
	for _, c := range []struct {
		name           string
		member, owns   bool
		record, report string
		outage, vacant bool
		lasts          time.Duration
		want, reason   string // the kinds of trouble; why verify fails
	}{
		{name: "a roll", member: true, report: oldMember, lasts: 9 * time.Minute, reason: "wait for 1 consumer in ZooKeeper, on web-1"},
		{name: "a forgotten pod", member: true, report: oldMember, lasts: 11 * time.Minute, want: "cutover_split", reason: "on web-1"},
		{name: "waiting Kafka clients", report: oldMember, lasts: 11 * time.Minute, want: "cutover_split", reason: "on web-1"},
		{name: "moved", member: true, owns: true, record: `"state":"here"`, lasts: time.Hour},
		{name: "moved, and stuck", member: true, record: `"state":"here"`, lasts: time.Minute, want: "ownerless", reason: "No owners"},
		{name: "a killed pod", member: true, owns: true, record: `"state":"here"`, report: oldMember, lasts: 20 * time.Second, reason: "on web-1"},
		{name: "a stray", member: true, owns: true, record: `"state":"here"`, report: oldMember, lasts: time.Minute, want: "cutover_stray", reason: "on web-1"},
		{name: "read twice", member: true, owns: true, record: `"state":"here","adopted":true`, report: oldMember, lasts: 5 * time.Second, want: "cutover_stray", reason: "on web-1"},
		{name: "blocked", member: true, report: `"blocked":"a node is unreadable"`, lasts: time.Minute, want: "cutover_blocked", reason: "a node is unreadable"},
		{name: "no reason", member: true, lasts: 2 * time.Minute, want: "cutover_stuck", reason: "ZooKeeper has the group"},
		{name: "an outage", member: true, outage: true, lasts: 2 * time.Minute, want: "old_zookeeper_unreachable[g]", reason: "no session"},
		{name: "no coordinator", member: true, vacant: true, lasts: 2 * time.Minute, want: "old_zookeeper_unreachable[g]", reason: "no daemon with --zookeeper-from"},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				st, paths := newCutover(t)
				o := observe(t, st)
				time.Sleep(5 * time.Second)
				if c.member {
					lease, _ := st.Grant(t.Context(), 10*time.Hour)
					ops := []registry.Op{registry.Put(root.Group("g").ID("a"), []byte(registration), lease.ID)}
					if c.owns {
						ops = append(ops, registry.Put(root.Group("g").Owner(registry.Partition{Topic: "t"}), []byte("a-0"), lease.ID))
					}
					if _, err := st.Txn(t.Context(), registry.Txn{Then: ops}); err != nil {
						t.Fatal(err)
					}
				}
				if c.record != "" {
					put(t, st, paths.Record("g"), "{"+c.record+"}")
				}
				if c.report != "" {
					put(t, st, paths.Report("g"), fmt.Sprintf(`{"since":"%d",%s}`, time.Now().UnixMilli(), c.report))
				}
				if c.outage {
					put(t, st, paths.Outage(), "no session")
				}
				if c.vacant {
					remove(t, st, paths.Coordinator())
				}
				time.Sleep(c.lasts)
				var kinds string
				for _, r := range o.Latest().Status().Troubles {
					kinds += string(r.Kind) + strings.TrimSuffix(fmt.Sprint(r.Affects), "[]")
					if c.report == oldMember && !strings.Contains(r.Why, "on web-1") {
						t.Errorf("%q does not name the host", r.Why)
					}
				}
				if kinds != c.want {
					t.Errorf("the troubles are %q, want %q", kinds, c.want)
				}
				limited, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				for _, verify := range []func(context.Context, registry.Store, registry.Root, string) (*groups.Verdict, []error, error){groups.Verify, groups.VerifyUntil} {
					v, _, err := verify(limited, st, root, "g")
					if err != nil || v.Right != (c.reason == "") || len(v.Reasons) > 1 || !strings.Contains(fmt.Sprint(v.Reasons), c.reason) {
						t.Errorf("the verdict is %+v, %v; want %q", v, err, c.reason)
					}
				}
				remove(t, st, paths.Prefix())
				time.Sleep(10 * time.Second)
				for _, r := range o.Latest().Status().Troubles {
					if r.Kind != groups.TroubleOwnerless {
						t.Errorf("after the cut-over: %+v", r)
					}
				}
			})
		})
	}
}

// withoutCluster is the store of a user whom etcd denies /cluster/.
type withoutCluster struct{ registry.Store }

func (s withoutCluster) Range(ctx context.Context, req registry.RangeRequest) (registry.RangeResult, error) {
	if strings.HasPrefix(req.Key, root.Key("/cluster/")) {
		return registry.RangeResult{}, registry.ErrPermission
	}
	return s.Store.Range(ctx, req)
}

func TestCutoverIsHiddenFromALimitedUser(t *testing.T) {
	full, _ := newCutover(t)
	put(t, full, root.Group("g").ID("a"), registration)
	st := withoutCluster{full}
	if d, _, err := groups.Describe(t.Context(), st, root, "g", nil, nil, groups.Elsewhere{}); err != nil || d.Cutover != nil {
		t.Errorf("Describe: %+v, %v", d, err)
	}
	if v, _, err := groups.Verify(t.Context(), st, root, "g"); err != nil || v.Right {
		t.Errorf("Verify: %+v, %v", v, err)
	}
	if list, _, err := groups.Survey(t.Context(), st, root, nil, nil); err != nil || len(list) != 1 {
		t.Errorf("Survey: %+v, %v", list, err)
	}
}
