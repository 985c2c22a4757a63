package etcdclient

import (
	"errors"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/muster-io/muster/registry"
)

func health(t *testing.T, st *Store) Health {
	t.Helper()
	h, err := st.Health(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	return h
}

func raise(t *testing.T, st *Store, alarm pb.AlarmType) {
	t.Helper()
	_, err := pb.NewMaintenanceClient(st.Client().ActiveConnection()).Alarm(t.Context(),
		&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 1, Alarm: alarm})
	if err != nil && !denied(err) { // an intercepted call has had its effect
		t.Fatal(err)
	}
}

func TestAlarms(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	if h := health(t, st); h.Err() != nil || h.Warnings() != nil || h.Size == 0 || h.Quota != defaultQuota || h.Version == "" {
		t.Errorf("a new etcd: %+v", h)
	}
	raise(t, st, pb.AlarmType_NOSPACE)
	if h := health(t, openAt(t, st.options.Endpoints...)); h.Err() != ErrNoSpace {
		t.Errorf("under NOSPACE: %+v", h)
	}
	raise(t, st, pb.AlarmType_CORRUPT)
	if _, err := st.Reclaim(t.Context()); !errors.Is(err, ErrCorrupt) {
		t.Errorf("Reclaim under CORRUPT: %v", err)
	}
	if h := health(t, openAt(t, st.options.Endpoints...)); h.Err() != ErrCorrupt {
		t.Errorf("under CORRUPT: %+v", h)
	}
}

// Some versions of etcd keep these calls for the root role.
func TestUserWithoutRoot(t *testing.T) {
	t.Parallel()
	for version, calls := range map[string][]string{
		"3.6.11": {pb.Maintenance_Status_FullMethodName},
		"3.6.9":  {pb.Maintenance_Status_FullMethodName, pb.Maintenance_Alarm_FullMethodName, pb.Cluster_MemberList_FullMethodName},
	} {
		t.Run(version, func(t *testing.T) {
			st := openAt(t, intercepted(t, func(method string, _ any) error {
				if slices.Contains(calls, method) {
					return rpctypes.ErrGRPCPermissionDenied
				}
				return nil
			}))
			put(t, st, "/a", "")
			raise(t, st, pb.AlarmType_NOSPACE)
			if h := health(t, st); h != (Health{Restricted: true, NoSpace: version == "3.6.11"}) {
				t.Errorf("%+v", h)
			}
			if _, err := st.Reclaim(t.Context()); !errors.Is(err, registry.ErrPermission) {
				t.Errorf("Reclaim: %v", err)
			}
		})
	}
}

func TestUncompacted(t *testing.T) {
	t.Parallel()
	for name, grow := range map[string]func(*pb.StatusResponse){
		"many revisions":  func(s *pb.StatusResponse) { s.Header.Revision += longHistory },
		"large revisions": func(s *pb.StatusResponse) { s.DbSizeInUse += largeHistory },
	} {
		t.Run(name, func(t *testing.T) {
			st := openAt(t, intercepted(t, func(_ string, res any) error {
				if status, ok := res.(*pb.StatusResponse); ok {
					grow(status)
				}
				return nil
			}))
			revision := put(t, st, "/a", "")
			if h := health(t, st); !h.Uncompacted {
				t.Errorf("before a compaction: %+v", h)
			}
			if _, err := st.Client().Compact(t.Context(), revision); err != nil {
				t.Fatal(err)
			}
			if h := health(t, st); h.Uncompacted {
				t.Errorf("after a compaction: %+v", h)
			}
		})
	}
}

func TestMembersAreThoseThatVote(t *testing.T) {
	t.Parallel()
	st := openAt(t, intercepted(t, func(_ string, res any) error {
		if list, ok := res.(*pb.MemberListResponse); ok {
			list.Members = append(list.Members, &pb.Member{ID: 1, IsLearner: true}, &pb.Member{ID: 2})
		}
		return nil
	}))
	if n, err := st.Members(t.Context()); n != 2 || err != nil {
		t.Errorf("got %d, %v", n, err)
	}
}

func TestWarnings(t *testing.T) {
	for h, want := range map[Health]string{
		{}:                                       "",
		{Size: 800, Quota: 1000}:                 "",
		{Size: 801, Quota: 1000}:                 "80% of its quota",
		{Size: 1000, Quota: 1000, NoSpace: true}: "",
		{Size: defaultQuota}:                     "80% of the default quota",
		{Size: defaultQuota, Quota: -1}:          "",
		{Uncompacted: true}:                      "--auto-compaction-retention",
		{Restricted: true}:                       "root role",
		{Version: "3.5.22"}:                      "revoked lease",
		{Version: "3.5.23"}:                      "may return stale reads",
		{Version: "3.5.28"}:                      "",
		{Version: "3.6.4"}:                       "revoked lease",
		{Version: "3.6.8"}:                       "may return stale reads",
		{Version: "3.6.9"}:                       "",
	} {
		if got := strings.Join(h.Warnings(), "\n"); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%+v: %q, want %q", h, got, want)
		}
	}
}
