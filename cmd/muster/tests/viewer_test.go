package tests

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/urfave/cli/v3"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/access/audit"
	"github.com/muster-io/muster/internal/base/pemfile"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// initialized is a node from muster cluster init, on free ports and in a copy of its folder.
type initialized struct {
	dir, kafka, client, peer string
	admin, viewer            string // flags
	folder                   string // of the node
	log                      locked.Buffer
	stop                     func()
}

func startInitialized(t testing.TB, flags ...string) *initialized {
	n := &initialized{dir: t.TempDir(), kafka: daemontest.Address(t), client: daemontest.Address(t), peer: daemontest.Address(t)}
	n.admin = " --profile " + n.dir + "/admin.profile"
	n.viewer = " --profile " + n.dir + "/viewer.profile"
	mustCall(t, 0, "cluster init --name prod 127.0.0.1 --dir "+n.dir)
	edit := strings.NewReplacer("127.0.0.1:9092", n.kafka, "127.0.0.1:2379", n.client, "127.0.0.1:2380", n.peer, ":9093", ":0", ":8080", ":0", "\n", "\r\n")
	for name, text := range filesBelow(t, n.dir) {
		write(t, filepath.Join(n.dir, name), "\ufeff"+edit.Replace(text))
	}
	n.folder = filepath.Join(t.TempDir(), "a node")
	n.install(t)
	n.start(t, flags...)
	return n
}

func (n *initialized) install(t testing.TB) {
	if err := os.MkdirAll(n.folder, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range filesBelow(t, n.dir+"/127.0.0.1") {
		write(t, filepath.Join(n.folder, name), text)
	}
}

func (n *initialized) start(t testing.TB, flags ...string) {
	n.stop = keepRunning(t, &n.log, "ready broker=", append([]string{"server", "--config", n.folder + "/muster.conf", "--session-timeout", "60s",
		"--offsets-topic-num-partitions", "1"}, flags...)...)
}

// keepRunning runs a command until stop, and waits until it prints a text.
func keepRunning(t testing.TB, out *locked.Buffer, prints string, args ...string) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	ended, before := make(chan int, 1), len(out.String())
	go func() { ended <- app.Run(ctx, append([]string{"muster"}, args...), strings.NewReader(""), out, out) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if status := <-ended; status != 0 {
			t.Errorf("%s: status %d: %s", args[0], status, out)
		}
	})
	t.Cleanup(stop)
	wait.For(t, func() string {
		return unless(strings.Contains(out.String()[before:], prints) || len(ended) > 0, "no", prints, "in", out)
	})
	return stop
}

func (n *initialized) as(who string) string { return " --profile " + n.dir + "/" + who + ".profile" }

// addWorker creates a profile that may read a topic in a group.
func (n *initialized) addWorker(t testing.TB, name, group, topic string) {
	mustCall(t, 0, "profiles create "+name+" --dir "+n.dir)
	mustCall(t, 0, "acls create --operation read --user "+name+" --group "+group+" --topic "+topic+n.admin)
}

func (n *initialized) open(t testing.TB, who string) *etcdclient.Store {
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Profile: filepath.Join(n.dir, who+".profile")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	return st
}

// awaitRights returns when the daemon applies all changes of users and ACLs so far. It brings them up to date
// before its etcd denies a worker anything.
func (n *initialized) awaitRights(t testing.TB, worker string) {
	t.Helper()
	if _, err := n.open(t, worker).Client().UserList(t.Context()); err == nil || !strings.Contains(err.Error(), access.ErrNeedsSuper.Error()) {
		t.Fatalf("%s lists the users of etcd: %v", worker, err)
	}
}

// awaitRevoked waits until a revocation has reached the daemon, so that a command fails for it.
func awaitRevoked(t *testing.T, line string) {
	t.Helper()
	awaitCall(t, line, "has been revoked")
	mustCall(t, 1, line, "has been revoked")
}

// The port is open, so that nothing but the profiles' own limits protects the cluster.
func TestLimitedProfilesRunNoCommandThatWrites(t *testing.T) {
	parallel(t)
	n := startInitialized(t, "--ignore-groups", ".*", "--acls", "off", "--listen-allow", "")
	n.addWorker(t, "other", "another", "orders")
	n.addWorker(t, "revoked", "shop", "orders")
	for _, line := range []string{"topics create orders", "produce orders", "users create alice --password-file -",
		"acls create --user alice --user viewer --user ann --user revoked --operation all --topic * --group * --cluster",
		"profiles create ann --viewer --dir " + n.dir, "profiles revoke revoked",
		"offsets reset shop --topic orders --to-earliest --store registry --execute",
		"offsets reset moved --topic orders --to-earliest --store registry --execute", "offsets migrate moved",
		"offsets export --group shop --format json --file " + n.dir + "/export", "registry backup " + n.dir + "/backup",
		"offsets reset shop --to-latest --execute"} {
		mustCall(t, 0, line+n.admin)
	}
	tried := map[string]bool{}
	try := func(status int, line string, texts ...string) string {
		t.Helper()
		tried[cmdline.FullName(cmdline.Parse(app.Root(), strings.Fields(line)).Command)] = true
		return mustCall(t, status, n.viewer+" "+line, texts...)
	}
	for _, line := range []string{"topics list", "topics describe orders", "consume orders --from-beginning -e",
		"groups history shop", "offsets export --group moved --store topic", "offsets reset moved --to-latest", "cluster members", "cluster agents",
		"offsets reset --match mov* --to-latest",
		"profiles list", "users list", "users describe alice", "acls list", "acls check --user alice --operation read --topic orders",
		"registry ls /", "registry get /coordination/access/key", "registry tree /coordination/access"} {
		if got, want := try(0, line), mustCall(t, 0, line+n.admin); got != want {
			t.Errorf("%s: the viewer gets\n%s\nand the administrator\n%s", line, got, want)
		}
	}
	for line, says := range map[string]string{"status": "healthy: cluster prod;", "status -o json": `"cluster": "prod"`, "registry doctor": "healthy",
		"groups list": "moved", "groups describe moved -o json": `"lag": 1`, "offsets lag moved -o json": `"lag": 1`, "offsets show moved": "orders",
		"offsets migrate status moved": "topic", "brokers list": "yes", "brokers describe 1": "orders", "brokers clients": ""} {
		try(0, line, says)
	}
	try(0, "offsets migrate status --match mov*", "group moved, phase topic")
	try(0, "groups verify shop", "no members")
	try(1, "groups plan shop --add 1", "no members")
	try(1, "groups owner shop --topic orders:0", "has no owner")

	admin := n.open(t, "admin")
	plant(t, admin, "/old-app", "x", 0)
	plant(t, admin, "/zookeeper/stats/old-app", "{}", 0) // which makes it a znode
	plant(t, admin, "/config/groups/bad", "{", 0)
	plant(t, admin, "/cluster/daemons/7", `{"version":1,"host":"gone","port":9092}`, 0)
	plant(t, admin, "/consumers/dual/offsets/orders/1-0", "0", 0)
	plant(t, admin, "/consumers/dual/migration", `{"version":1,"phase":"dual","from":"registry","to":"topic","timestamp":"1"}`, 0)
	state := func() any {
		kvs, _, err := registry.List(t.Context(), admin, "/", 0)
		if err != nil {
			t.Fatal(err)
		}
		kvs = slices.DeleteFunc(kvs, func(kv registry.KV) bool { return kv.Key == audit.Key("") }) // has a worker's attempts
		return []any{kvs, filesBelow(t, n.dir), mustCall(t, 0, "topics describe orders"+n.admin), mustCall(t, 0, "offsets export --group moved --store topic"+n.admin)}
	}
	before := state()
	for _, line := range []string{"topics create more", "topics alter orders --partitions 2", "topics delete orders", "produce orders", "produce more",
		"consume orders --group shop", "run --group shop --topic orders -- true", "groups delete shop", "groups delete moved",
		"groups pause shop", "groups resume shop", "groups drain --host node1",
		"offsets reset shop --to-earliest --execute", "offsets reset moved --to-latest --execute", "offsets undo shop --execute",
		"offsets import --backwards " + n.dir + "/export", "offsets delete shop --topic orders", "offsets delete moved --topic orders", "offsets migrate shop",
		"offsets migrate advance dual", "offsets migrate rollback dual", "brokers forget 7", "cluster remove 127.0.0.1",
		"users create bob --password-file -", "users alter alice --super", "users delete alice", "users confirm",
		"acls create --user other --operation all --cluster", "acls delete --user alice --all", "acls lower-mode", "registry delete /old-app --execute",
		"registry repair /config/groups/bad --delete --settle 1ms", "registry backup " + n.dir + "/stolen",
		"profiles create eve --super --dir " + n.dir, "profiles renew other --dir " + n.dir, "profiles revoke ann", "cluster rotate-ca --dir " + n.dir,
		"registry compact", "registry rotate-key",
		"offsets reset --match sho* --to-earliest --execute", "offsets migrate --match sho*", "offsets migrate advance --match dua*",
		"offsets migrate rollback --match dua*", "cutover recommit --match sho*",
		"offsets release shop", "cutover take shop", "cutover return shop", "cutover ignore shop", "cutover recommit shop", "cutover finish", "cutover accept --finding short-retention", "cutover copy-spout /storm/clicks"} {
		try(1, line, "a viewer may only read")
		mustCall(t, 1, n.as("ann")+" "+line, "a viewer may only read")
		mustCall(t, 1, n.as("revoked")+" "+line, "has been revoked")
		status, _, stderr := feed(t, "input\n", strings.Fields(n.as("other")+" "+line)...)
		if status != 1 || !regexp.MustCompile(`(?i)permission|authoriz`).MatchString(stderr) || strings.Contains(stderr, "may have been applied") {
			t.Errorf("%s, by a worker of another group: status %d: %s", line, status, stderr)
		}
	}
	try(1, "registry restore "+n.dir+"/backup --registry-root /other", "permission denied")
	if after := state(); !reflect.DeepEqual(before, after) {
		t.Errorf("they have changed\n%v\nto\n%v", before, after)
	}
	mustCall(t, 1, "registry repair /cluster/id --delete --settle 1ms"+n.admin, "no finding")
	mustCall(t, 0, "registry repair /config/groups/bad --value [ --settle 1ms"+n.admin, `was "{"`)
	mustCall(t, 0, "registry repair /config/groups/bad --delete --settle 1ms"+n.admin, `was "["`)
	mustCall(t, 1, "registry get /config/groups/bad"+n.admin)

	mustCall(t, 0, "registry rotate-key"+n.admin)
	try(0, "consume orders --from-beginning -e", "input")
	try(0, "cutover verify", "0 moves")

	// These run until they are stopped, or read the old ZooKeeper. The next test has a watch, and that of agents a viewer.
	others := []string{"muster agent", "muster groups watch", "muster registry watch", "muster cutover status"}
	var check func(c *cli.Command)
	check = func(c *cli.Command) {
		if !cmdline.IsMenu(c) && !c.Hidden && cmdline.FindFlag(c, "profile") != nil && !tried[cmdline.FullName(c)] && !slices.Contains(others, cmdline.FullName(c)) {
			t.Errorf("the viewer has not tried %s", cmdline.FullName(c))
		}
		for _, sub := range c.Commands {
			check(sub)
		}
	}
	check(app.Root())
}

// The servers must hold without the help of the command, and also while ACLs are only logged.
func TestServersRefuseTheViewer(t *testing.T) {
	parallel(t)
	n := startInitialized(t, "--acls", "log")
	for _, line := range []string{"topics create orders", "users create alice --password-file -", "acls create --user viewer --operation all --topic * --cluster",
		"acls create --user viewer --deny --operation read --topic orders"} {
		mustCall(t, 0, line+n.admin)
	}
	n.addWorker(t, "crawler", "crawl", "orders")
	n.awaitRights(t, "crawler")
	mustCall(t, 0, "acls check --user viewer --operation read --topic other"+n.admin, "allowed")
	mustCall(t, 1, "acls check --user viewer --operation read --topic orders"+n.admin, "reason: deny")
	mustCall(t, 1, "acls check --user viewer --operation delete --topic other"+n.admin, "a viewer changes nothing")
	admin, viewer := n.open(t, "admin"), n.open(t, "viewer")
	ctx, c := t.Context(), viewer.Client()
	daemon, _, err := registry.GetKey(ctx, viewer, "/brokers/ids/1")
	if err != nil {
		t.Fatal(err)
	}
	refused := func(_ any, err error) {
		t.Helper()
		if !errors.Is(rpctypes.Error(err), rpctypes.ErrPermissionDenied) {
			t.Errorf("got %v, want a refusal", err)
		}
	}
	put := clientv3.OpPut("/x", "x")
	refused(c.Put(ctx, "/x", "x"))
	refused(c.Delete(ctx, "/", clientv3.WithPrefix()))
	refused(c.Txn(ctx).Else(put).Commit())
	refused(c.Txn(ctx).Then(clientv3.OpTxn(nil, []clientv3.Op{put}, nil)).Commit())
	refused(c.Txn(ctx).If(clientv3.Compare(clientv3.Value(access.KeyPath("")), "<", "x")).Commit())
	refused(c.Txn(ctx).If(clientv3.Compare(clientv3.Value("/co").WithPrefix(), "<", "x")).Commit())
	refused(c.Get(ctx, "/", clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByValue, clientv3.SortAscend)))
	refused(c.Grant(ctx, 10))
	refused(c.Revoke(ctx, clientv3.LeaseID(daemon.Lease)))
	refused(c.Compact(ctx, 2))
	refused(c.Defragment(ctx, n.client))
	refused(c.SnapshotWithVersion(ctx))
	refused(c.AlarmDisarm(ctx, &clientv3.AlarmMember{MemberID: 1}))
	refused(c.MemberAddAsLearner(ctx, []string{"https://" + daemontest.Address(t)}))
	refused(c.UserAdd(ctx, "root", "root"))
	refused(v3lockpb.NewLockClient(c.ActiveConnection()).Unlock(ctx, &v3lockpb.UnlockRequest{Key: []byte(daemon.Key)}))

	for who, admitted := range map[string]bool{"admin": true, "viewer": false} {
		if err := n.askPeerPort(who); (err == nil) != admitted {
			t.Errorf("%s at the peer port: %v", who, err)
		}
	}

	kafka, err := kafkaclient.NewDialer(viewer, "").NewClient([]string{n.kafka})
	if err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()
	deletion := kmsg.DeleteTopicsRequest{Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: new("orders")}}}
	if res, err := deletion.RequestWith(ctx, kafka); err != nil || res.Topics[0].ErrorCode != kerr.TopicAuthorizationFailed.Code {
		t.Errorf("DeleteTopics: %+v, %v", res, err)
	}
	read := kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: "orders", Partitions: []int32{0}}}}
	if res, err := read.RequestWith(ctx, kafka.SeedBrokers()[0]); err != nil || res.Topics[0].Partitions[0].ErrorCode != kerr.TopicAuthorizationFailed.Code {
		t.Errorf("a request that needs the denied right to read: %+v, %v", res, err)
	}
	checkSecretsHidden(t, admin, c)
}

func (n *initialized) askPeerPort(who string) error {
	file := filepath.Join(n.dir, who+".profile")
	roots, _, err := pemfile.Authorities("", file)
	if err != nil {
		return err
	}
	config := &tls.Config{RootCAs: roots, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return pemfile.Pair("", file, file) }}
	res, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}).Get("https://" + n.peer + "/members")
	if err != nil {
		return err
	}
	return res.Body.Close()
}

// checkSecretsHidden reads all keys by a range, a transaction and a watch.
func checkSecretsHidden(t *testing.T, admin *etcdclient.Store, viewer *clientv3.Client) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	table, err := access.Load(ctx, admin, "")
	key, _, errKey := registry.GetKey(ctx, admin, access.KeyPath(""))
	if err := errors.Join(err, errKey); err != nil {
		t.Fatal(err)
	}
	secrets := []string{"planted", parse[struct{ Seed string }](t, string(key.Value)).Seed}
	alice, _ := table.User("alice")
	for _, c := range alice.Credentials {
		secrets = append(secrets, base64.StdEncoding.EncodeToString(c.StoredKey), base64.StdEncoding.EncodeToString(c.ServerKey))
	}
	plant(t, admin, "/other"+access.UsersPrefix("")+"damaged", "{planted", 0)
	plant(t, admin, "/zookeeper/stats/a", `{"acl":[{"perms":1,"scheme":"digest","id":"b\"ob:planted"}]}`, 0)
	plant(t, admin, key.Key, string(key.Value), 0) // for a previous value
	plant(t, admin, "/end", "the end", 0)
	read := func(c *clientv3.Client) (all []byte) {
		get := clientv3.OpGet("/", clientv3.WithPrefix())
		list, err := c.Get(ctx, "/", clientv3.WithPrefix())
		txn, errTxn := c.Txn(ctx).Then(get, clientv3.OpTxn(nil, []clientv3.Op{get}, nil)).Commit()
		if err := errors.Join(err, errTxn); err != nil {
			t.Fatal(err)
		}
		for events := c.Watch(ctx, "/", clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithPrevKV()); !bytes.Contains(all, []byte("the end")); {
			res, ok := <-events
			if !ok {
				t.Fatal("the watch has ended")
			}
			for _, e := range res.Events {
				all = fmt.Appendf(all, "%s %s\n", e.Kv.Value, e.PrevKv.GetValue())
			}
		}
		for _, kv := range slices.Concat(list.Kvs, txn.Responses[0].GetResponseRange().Kvs, txn.Responses[1].GetResponseTxn().Responses[0].GetResponseRange().Kvs) {
			all = append(all, kv.Value...)
		}
		return all
	}
	hidden, whole := read(viewer), read(admin.Client())
	for _, secret := range secrets {
		if bytes.Contains(hidden, []byte(secret)) || !bytes.Contains(whole, []byte(secret)) {
			t.Errorf("want %q only for the administrator; the viewer reads:\n%s", secret, hidden)
		}
	}
}
