package tests

import (
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func TestRegistryDeleteInAFullEtcd(t *testing.T) {
	parallel(t)
	endpoint := etcdtest.Start(t, nil)
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	tool := func(wantStatus int, args string, parts ...string) {
		t.Helper()
		status, stdout, stderr := call(t, append(strings.Fields("registry "+args), "--etcd-endpoints", endpoint, "--registry-root", "/r")...)
		if says(t, stdout+stderr, parts...); status != wantStatus {
			t.Errorf("%s: status %d, want %d\n%s%s", args, status, wantStatus, stdout, stderr)
		}
	}
	lease, err := st.Grant(t.Context(), registry.MaxTTL)
	if err != nil {
		t.Fatal(err)
	}
	kept := []string{"/fat/outside", "/r/cluster/id", "/r/consumers/g/ids/live", "/r/consumers/g/offsets/t/1-0", "/r/fat/live", "/r/fat2",
		"/r/zookeeper/nodes/consumers/g", "/r/zookeeper/stats/fat/live", "/r/zookeeper/stats/fat2"}
	for _, key := range kept {
		if strings.HasSuffix(key, "live") {
			plant(t, st, key, "1", lease.ID)
		} else {
			plant(t, st, key, "1", 0)
		}
	}
	for _, key := range []string{"/fat", "/zookeeper/stats/fat", "/zookeeper/nodes/consumers/g/junk/a", "/zookeeper/stats/consumers/g/junk/a", "/consumers/g/ids/junk"} {
		plant(t, st, "/r"+key, "1", 0)
	}
	for i := range 11 {
		var ops []registry.Op
		for j := range 100 {
			ops = append(ops, registry.Put(fmt.Sprintf("/r/fat/%d/%d", i, j), nil, 0))
		}
		if _, err := st.Txn(t.Context(), registry.Txn{Then: ops}); err != nil {
			t.Fatal(err)
		}
	}
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE}
	if _, err := pb.NewMaintenanceClient(st.Client().ActiveConnection()).Alarm(t.Context(), alarm); err != nil {
		t.Fatal(err)
	}

	tool(2, "delete --execute", "want one argument")
	for _, path := range []string{"/", "//", "/cluster", "/brokers/topics/t", "/coordination", "/zookeeper", "/zookeeper/sessions", "/zookeeper/nodes",
		"/consumers", "/consumers/g", "/consumers/g/offsets/t/1-0", "/zookeeper/nodes/consumers/g"} {
		tool(1, "delete --execute "+path, "Muster's own")
	}
	tool(1, "delete --execute /fa", "no key /fa")
	tool(0, "delete /fat", "1102 nodes", "nothing was changed", "--execute")
	tool(1, "delete /fat/ --execute", "deleted 1101 nodes", "1 node", "live session")
	tool(0, "delete /zookeeper/nodes/consumers/g/junk --execute -o json", `"deleted": 1`)
	tool(1, "delete /consumers/g/ids --execute", "deleted 1 node", "live session")

	kvs, _, err := registry.List(t.Context(), st, "/", 0)
	if err != nil {
		t.Fatal(err)
	}
	var left []string
	for _, kv := range kvs {
		left = append(left, kv.Key)
	}
	wants(t, "keys", left, kept...)
}

// The root "/" may be shared with programs such as Kubernetes, whose keys are no znodes.
func TestRegistryDeleteSparesOtherPrograms(t *testing.T) {
	parallel(t)
	endpoint := etcdtest.Start(t, nil)
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	plantZnode := func(path string) {
		plant(t, st, path, "1", 0)
		plant(t, st, "/zookeeper/stats"+path, "{}", 0)
	}
	for _, path := range []string{"/locks", "/locks/job", "/mixed/znode"} {
		plantZnode(path)
	}
	plant(t, st, "/storm/clicks/partition_0", `{"topic":"clicks","partition":0,"offset":5}`, 0)
	others := []string{"/locks-of-others", "/locks2", "/mixed/zz", "/registry/pods/web", "/single"}
	for _, key := range others {
		plant(t, st, key, "1", 0)
	}

	remove := "registry delete --execute --etcd-endpoints " + endpoint + " "
	for path, first := range map[string]string{"/registry": "/registry/pods/web", "/mixed": "/mixed/zz", "/single": "/single"} {
		mustCall(t, 1, remove+path, "another program", first, "etcdctl")
	}
	mustCall(t, 0, remove+"/locks", "deleted 2 nodes")
	mustCall(t, 0, remove+"/mixed/znode", "deleted 1 node")
	mustCall(t, 0, remove+"/storm", "deleted 1 node")

	kvs, _, err := registry.List(t.Context(), st, "/", 0)
	if err != nil {
		t.Fatal(err)
	}
	var left []string
	for _, kv := range kvs {
		left = append(left, kv.Key)
	}
	wants(t, "keys", left, others...)
}
