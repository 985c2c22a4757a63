//go:build integration

package tests

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/access/audit"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

func TestProfilesHaveTheRightsOfTheirUsers(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	n.addWorker(t, "crawler", "crawl", "orders")
	worker, boss := n.as("crawler"), n.as("ann")
	mustCall(t, 0, "profiles create ann --super --dir "+n.dir)
	mustCall(t, 1, "profiles create ann --dir "+n.dir, "already has a profile")
	other := t.TempDir() + "/other"
	mustCall(t, 0, "cluster init --name other node1 --dir "+other)
	mustCall(t, 2, "profiles revoke ann --dir "+other+" --profile "+n.dir+"/admin.profile", "of another cluster")
	mustCall(t, 2, "profiles create admin --dir "+n.dir, "reserved")
	mustCall(t, 2, "profiles create ../a --dir "+n.dir, "want up to 64")
	for _, line := range []string{"topics create orders", "topics create secret", "produce orders", "registry backup " + n.dir + "/backup"} {
		mustCall(t, 0, line+boss)
	}
	mustCall(t, 1, "consume secret -g crawl"+worker, `lacks the right read on topic "secret"`)
	mustCall(t, 1, "status"+worker, "needs the profile of a viewer")
	mustCall(t, 1, "consume secret -e"+worker, "AUTHORIZATION")
	mustCall(t, 0, worker+" run -g crawl -t orders --on-exit stop -- echo shard {partition}", "shard 0")

	var out locked.Buffer
	stop := keepRunning(t, &out, "input", strings.Fields("consume orders -g crawl --from-beginning --strategy sticky --set zookeeper.session.timeout.ms=30000"+worker)...)
	for i, line := range []string{"offsets migrate crawl", "registry rotate-key"} {
		mustCall(t, 0, line+boss)
		mustCall(t, 0, "produce orders"+boss)
		wait.For(t, func() string { return unless(strings.Count(out.String(), "input\n") == i+2, &out) })
	}
	stop()
	mustCall(t, 0, "offsets export crawl --store topic"+worker, "-0:3")
	if out.Contains("denied") {
		t.Errorf("the worker has lacked a right:\n%s", &out)
	}
	mustCall(t, 0, "offsets reset crawl --to-earliest --execute"+worker)
	mustCall(t, 1, "groups delete crawl"+worker)
	mustCall(t, 0, "acls create --user crawler --operation all --group crawl --topic mine"+boss)
	n.awaitRights(t, "crawler")
	for _, line := range []string{"groups delete crawl", "topics create mine", "topics alter mine --partitions 2", "produce mine", "topics delete mine"} {
		mustCall(t, 0, line+worker)
	}
	for line, who := range map[string]string{"acls create": "ann", "rotate-key": "ann", "groups delete": "crawler", "profiles create": "admin"} {
		wait.For(t, func() string { return unless(n.log.HasLine("msg=audit", line, "principal="+who), line, &n.log) })
	}

	mustCall(t, 0, "profiles renew crawler --valid-for 1s --dir "+n.dir)
	awaitCall(t, "status --settle 1ms"+boss, "profile crawler expire")
	mustCall(t, 0, "users delete ann"+n.admin)
	awaitRevoked(t, "topics list"+boss)

	// The unit's settings name another data directory than the folder's.
	n.stop()
	config, data := n.folder+"/muster.conf", t.TempDir()
	write(t, n.folder+"/muster.env", "MUSTER_CONFIG="+config+"\nMUSTER_DATA_DIR="+data+"\n")
	os.RemoveAll(n.folder + "/data")
	_, stdout, stderr := call(t, "recover", "--wait", "0", "--config", config, "--backup", n.dir+"/backup")
	matches(t, stdout+stderr, "recovered "+regexp.QuoteMeta(data), "muster users confirm")
}

func TestServersLimitAWorker(t *testing.T) {
	parallel(t)
	n := startInitialized(t, "--acls", "log")
	mustCall(t, 0, "topics create orders"+n.admin)
	mustCall(t, 0, "users create alice --password-file -"+n.admin)
	mustCall(t, 0, "offsets reset crawl --topic orders --to-earliest --store topic --execute"+n.admin)
	n.addWorker(t, "crawler", "crawl", "orders")
	n.addWorker(t, "shopper", "shop", "orders")
	admin, worker := n.open(t, "admin"), n.open(t, "crawler")
	ctx, c := t.Context(), worker.Client()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	refused := func(what any, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), "permission denied") {
			t.Errorf("%v: got %v, want a refusal", what, err)
		}
	}
	grant := func(c *clientv3.Client, seconds int64) clientv3.LeaseID {
		lease, err := c.Grant(ctx, seconds)
		must(nil, err)
		return lease.ID
	}
	own, long, foreign := grant(c, 60), grant(c, 1200), grant(n.open(t, "shopper").Client(), 60)
	put := func(key string, lease clientv3.LeaseID) clientv3.Op {
		return clientv3.OpPut(key, "0", clientv3.WithLease(lease))
	}
	const owner, offset = "/consumers/crawl/owners/orders/1-0", "/consumers/crawl/offsets/orders/1-0"
	allowed := []clientv3.Op{put(owner, own), clientv3.OpDelete(owner), put(offset, 0), put(keys.Committers("", "crawl")+"a", long),
		put(cutover.In("").Wanted("crawl"), 0), clientv3.OpGet(cutover.In("").Prefix(), clientv3.WithPrefix())}
	forbidden := []clientv3.Op{put(owner, 0), put(owner, long), put(owner, foreign), put(offset, own), put("/consumers/crawl/ids/a", foreign),
		put("/consumers/shop/owners/orders/1-0", own), put(keys.Committers("", "shop")+"a", own), put(keys.Committers("", "crawl")+"a", foreign),
		clientv3.OpPut(offset, "", clientv3.WithIgnoreLease()), clientv3.OpPut(audit.Key(""), `{"principal":"admin"}`), clientv3.OpDelete(offset),
		clientv3.OpDelete("/consumers/crawl/", clientv3.WithPrefix()), clientv3.OpDelete(owner, clientv3.WithFromKey()),
		clientv3.OpDelete(owner, clientv3.WithRange("/d")), clientv3.OpDelete(cutover.In("").Wanted("crawl"), clientv3.WithPrefix()),
		clientv3.OpGet("/", clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByValue, clientv3.SortAscend)),
		clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Value(access.KeyPath("")), "<", "x")}, nil, nil)}
	for _, key := range []string{"/x", "/brokers/ids/1", "/brokers/topics/orders", "/config/groups/crawl", "/consumers/crawl/migration", "/consumers/crawl/protocol",
		"/consumers/crawl/mixed", "/consumers/crawl/x", "/consumers/crawl/offsets/secret/1-0", "/consumers/crawl/offsets/%/0-0", "/consumers/shop/offsets/orders/1-0", "/consumers/crawl2/target",
		access.KeyPath(""), cutover.In("").Record("crawl"), cutover.In("").Request("crawl"), cutover.In("").Wanted("shop")} {
		forbidden = append(forbidden, put(key, 0), clientv3.OpDelete(key))
	}
	try := func(ops []clientv3.Op, want func(any, error)) {
		for _, op := range ops {
			one := []clientv3.Op{op}
			inElse := clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version("/x"), "=", 7)}, nil, one)
			for _, form := range []clientv3.Op{op, clientv3.OpTxn(nil, one, nil), inElse, clientv3.OpTxn(nil, []clientv3.Op{inElse}, nil)} {
				_, err := c.Do(ctx, form)
				want(string(op.KeyBytes()), err)
			}
		}
	}
	try(allowed, must)
	try(forbidden, refused)
	refused(c.Grant(ctx, 1<<40))
	refused(pb.NewLeaseClient(c.ActiveConnection()).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: 5}))
	refused(c.Revoke(ctx, foreign))
	refused(c.KeepAliveOnce(ctx, foreign))
	refused(c.AlarmDisarm(ctx, &clientv3.AlarmMember{MemberID: 1}))
	callEachMethod(ctx, c, refused, "Range", "Txn", "Watch", "LeaseGrant", "LeaseTimeToLive", "LeaseLeases", "MemberList", "Status", "Alarm")
	if n.askPeerPort("crawler") == nil {
		t.Error("the peer port admits a worker")
	}
	checkSecretsHidden(t, admin, c)

	// A token counts only while an owner key has it.
	kafka, err := kafkaclient.NewDialer(worker, "").NewClient([]string{n.kafka})
	must(nil, err)
	defer kafka.Close()
	claimed, err := c.Put(ctx, owner, "a-0", clientv3.WithLease(own))
	must(nil, err)
	for _, token := range []int64{1 << 60, claimed.Header.Revision} {
		if err := commitWithFence(ctx, kafka, offsets.Fence{Token: token}); (err == nil) != (token == claimed.Header.Revision) {
			t.Errorf("a commit with token %d: %v", token, err)
		}
	}

	renewals, err := worker.KeepAlive(ctx, registry.LeaseID(own))
	must(nil, err)
	must(nil, renewals.Send())
	must(renewals.Recv())
	watch, err := pb.NewWatchClient(c.ActiveConnection()).Watch(ctx)
	must(nil, err)
	create := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("/later")}}}
	must(nil, watch.Send(create))
	must(watch.Recv())
	key, err := access.ReadKey(ctx, worker, "")
	must(nil, err)

	mustCall(t, 0, "profiles revoke crawler"+n.admin)
	wait.Until(t, "the Kafka port closes its connections", func() bool { return n.log.Contains("a revoked profile") })
	elsewhere := t.TempDir() // the open store must not find the new file
	must(nil, os.CopyFS(elsewhere, os.DirFS(n.dir)))
	mustCall(t, 0, "profiles create crawler --dir "+elsewhere)
	mustCall(t, 0, "topics list --profile "+elsewhere+"/crawler.profile")
	plant(t, admin, "/later", "", 0)
	_, _ = renewals.Send(), watch.Send(create) // these fail if the streams have ended, and Recv has the cause
	refused(renewals.Recv())
	refused(watch.Recv())
	try(slices.Concat(allowed, forbidden), refused)
	callEachMethod(ctx, c, refused)
	conn, err := tls.Dial("tcp", n.kafka, key.TLS())
	must(nil, err)
	defer conn.Close()
	wait.Until(t, "the Kafka port refuses the old key", func() bool { return n.log.HasLine("login failed", "revoked") })
}

// commitWithFence commits for group crawl, in the only topic that the client sees.
func commitWithFence(ctx context.Context, kafka kmsg.Requestor, fence offsets.Fence) error {
	metadata, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, kafka)
	if err != nil {
		return err
	}
	topic := kmsg.OffsetCommitRequestTopic{Topic: *metadata.Topics[0].Topic, TopicID: metadata.Topics[0].TopicID, Partitions: make([]kmsg.OffsetCommitRequestTopicPartition, 1)}
	offsets.SetFences(&topic.Partitions[0].UnknownTags, fence)
	res, err := (&kmsg.OffsetCommitRequest{Group: "crawl", Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{topic}}).RequestWith(ctx, kafka)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(res.Topics[0].Partitions[0].ErrorCode)
}

func TestProfilesInFrontOfKafka(t *testing.T) {
	parallel(t)
	n := startInitialized(t, "--acls", "off", "--listen-allow", "", "--kafka", upstreamtest.Kafka(t, kfake.SeedTopics(1, "orders")).ListenAddrs()[0])
	awaitCall(t, "topics list"+n.admin, "orders")
	n.addWorker(t, "crawler", "crawl", "orders")
	n.addWorker(t, "lost", "crawl", "orders")
	for _, who := range []string{"viewer", "crawler"} {
		mustCall(t, 1, "topics delete orders"+n.as(who), "AUTHORIZATION")
	}
	mustCall(t, 0, "produce orders"+n.admin)
	keepRunning(t, new(locked.Buffer), "input", strings.Fields("consume orders -g crawl --from-beginning --set zookeeper.session.timeout.ms=30000 "+
		"--set offsets.storage=kafka --set dual.commit.enabled=false --set auto.commit.interval.ms=100"+n.as("crawler"))...)

	// The owner's token with the highest sequence number must not shut the owner out for good.
	lost := n.open(t, "lost")
	owner, _, err := registry.GetKey(t.Context(), lost, "/consumers/crawl/owners/orders/0-0")
	kafka, errKafka := kafkaclient.NewDialer(lost, "").NewClient([]string{n.kafka})
	if err := errors.Join(err, errKafka); err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()
	if err := commitWithFence(t.Context(), kafka, offsets.Fence{Token: owner.CreateRevision, Sequence: 1 << 62}); err != nil {
		t.Fatal(err)
	}
	mustCall(t, 0, "profiles revoke lost"+n.admin)
	mustCall(t, 0, "produce orders"+n.admin)
	awaitCall(t, "offsets export crawl --store topic"+n.admin, "-0:2")
}

// callEachMethod sends an empty request to each method of etcd.
func callEachMethod(ctx context.Context, c *clientv3.Client, want func(any, error), except ...string) {
	for _, service := range []grpc.ServiceDesc{pb.KV_ServiceDesc, pb.Watch_ServiceDesc, pb.Lease_ServiceDesc, pb.Cluster_ServiceDesc,
		pb.Maintenance_ServiceDesc, pb.Auth_ServiceDesc, v3lockpb.Lock_ServiceDesc, v3electionpb.Election_ServiceDesc} {
		all := slices.Clone(service.Streams)
		for _, m := range service.Methods {
			all = append(all, grpc.StreamDesc{StreamName: m.MethodName})
		}
		for _, m := range all {
			if slices.Contains(except, m.StreamName) {
				continue
			}
			stream, err := c.ActiveConnection().NewStream(ctx, &m, "/"+service.ServiceName+"/"+m.StreamName)
			if err == nil {
				_ = stream.SendMsg(new(emptypb.Empty)) // RecvMsg has the cause
				err = stream.RecvMsg(new(emptypb.Empty))
			}
			want(m.StreamName, err)
		}
	}
}

// TestSlipsAndRotation in deploy rotates three nodes under load.
func TestRotationNeedsOnlyTheNodesFolders(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	mustCall(t, 0, "profiles create ann --super --dir "+n.dir)
	key, err := access.ReadKey(t.Context(), n.open(t, "admin"), "")
	lost, stranger := n.dir, t.TempDir()
	n.dir = t.TempDir()
	if err := errors.Join(err, os.Mkdir(n.dir+"/127.0.0.1", 0o700)); err != nil {
		t.Fatal(err)
	}
	for name, text := range filesBelow(t, lost+"/127.0.0.1") {
		write(t, n.dir+"/127.0.0.1/"+name, text)
	}
	mustCall(t, 0, "cluster init --name prod 127.0.0.1 --dir "+stranger)
	atThisCluster := n.admin + " --etcd-endpoints https://" + n.client
	mustCall(t, 1, "cluster rotate-ca --dir "+stranger+atThisCluster, "has other CAs")
	mustCall(t, 1, "profiles create bob --dir "+stranger+atThisCluster, "does not trust")

	rotate := "cluster rotate-ca --dir " + n.dir
	for stage := 1; stage <= 4; stage++ {
		mustCall(t, 0, rotate, fmt.Sprint("stage ", stage, " of 5"))
		if stage == 2 {
			mustCall(t, 1, rotate+" --abandon", "must be finished")
			continue
		}
		mustCall(t, 1, rotate, "daemon 1 does not use the files")
		n.stop()
		n.install(t)
		n.start(t)
	}
	mustCall(t, 0, rotate, "super users: ann")
	for _, who := range []string{"admin", "viewer", "ann", "127.0.0.1/node"} {
		mustCall(t, 0, "topics list"+n.as(who))
		mustCall(t, 1, "topics list --profile "+lost+"/"+who+".profile --etcd-cacert "+n.dir+"/ca.pem", "refuses the TLS client certificate")
	}
	if now, err := access.ReadKey(t.Context(), n.open(t, "admin"), ""); err != nil || now.Equal(key) {
		t.Errorf("the cluster key has stayed: %v", err)
	}
	mustCall(t, 0, "cluster renew --dir "+n.dir, "needs no restart")
}

func TestWrongFilesAreNamedAndNotUsed(t *testing.T) {
	soak.Only(t, "files are read every 5 s, and a profile must grow old")
	t.Parallel()
	n, other := startInitialized(t), t.TempDir()
	mustCall(t, 0, "cluster init --name prod 127.0.0.1 --dir "+other)
	mustCall(t, 0, "topics create orders"+n.admin)
	status, wrong := "status --settle 1ms"+n.as("127.0.0.1/node"), filesBelow(t, other)
	for _, step := range [][2]string{{"node.pem", "does not match"}, {"node-key.pem", "unknown authority"}, {"viewer-ca.pem", "need a restart"}} {
		write(t, n.folder+"/"+step[0], wrong["127.0.0.1/"+step[0]])
		awaitCall(t, status, step[1])
		mustCall(t, 1, status, n.folder+"/node.pem")
		if err := n.askPeerPort("admin"); err != nil {
			t.Errorf("the peer port, after a wrong %s: %v", step[0], err)
		}
	}
	n.install(t)

	var out locked.Buffer
	mustCall(t, 0, "cluster renew --valid-for 20s --dir "+n.dir)
	status = "status --settle 1ms --profile " + other + "/node.profile"
	for _, name := range []string{"node.profile", "node.pem", "node-key.pem", "ca.pem"} {
		os.Remove(other + "/" + name)
		os.Symlink(n.folder+"/"+name, other+"/"+name)
	}
	keepRunning(t, &out, "registered", strings.Fields("consume orders -g shop --set zookeeper.session.timeout.ms=30000"+n.admin)...)
	wait.Until(t, "the member warns", func() bool { return out.Contains("needs renewal") })
	awaitCall(t, status, `the profile of its client "admin" at 127.0.0.1 expire`)
	own := filesBelow(t, n.dir)["admin.profile"]
	write(t, n.dir+"/admin.profile", wrong["admin.profile"])
	wait.Until(t, "the member keeps its profile", func() bool { return out.Contains("the previous ones stay in use") })
	write(t, n.dir+"/admin.profile", own)
	mustCall(t, 0, "cluster renew --dir "+n.dir)
	mustCall(t, 0, status+" --wait 1m", " 0 findings")
	if strings.Count(out.String(), "msg=registered") != 1 {
		t.Errorf("the member has lost its session:\n%s", &out)
	}
}

// BenchmarkWorkerCommits reports the rate of a worker's commits as a share of an administrator's. They take turns.
func BenchmarkWorkerCommits(b *testing.B) {
	n := startInitialized(b)
	mustCall(b, 0, "topics create orders --partitions 50"+n.admin)
	n.addWorker(b, "crawler", "crawl", "orders")
	stores := []registry.Store{n.open(b, "admin"), n.open(b, "crawler")}
	for _, size := range []int32{1, 50} {
		b.Run(fmt.Sprint("partitions=", size), func(b *testing.B) {
			var commits []offsets.Commit
			for p := range size {
				commits = append(commits, offsets.Commit{Partition: registry.Partition{Topic: "orders", Home: 1, Number: p}})
			}
			var took [2]time.Duration
			for b.Loop() {
				for i, st := range stores {
					began := time.Now()
					if _, err := offsets.NewRegistry(st, registry.Root("").Group("crawl")).Commit(b.Context(), commits); err != nil {
						b.Fatal(err)
					}
					took[i] += time.Since(began)
				}
			}
			b.ReportMetric(float64(took[0])/float64(took[1]), "worker/admin")
		})
	}
}
