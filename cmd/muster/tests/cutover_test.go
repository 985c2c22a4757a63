package tests

import (
	"encoding/csv"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	cutovercmd "github.com/muster-io/muster/cmd/muster/internal/commands/cutover"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

// An oldEstate is a daemon in front of a fake Kafka, and that Kafka's ZooKeeper. A chroot of the
// daemon's own port stands in for it.
type oldEstate struct {
	frontedGroup
	conn    *zk.Conn
	address string // of ZooKeeper, with the chroot
}

const (
	oldChroot       = "/old"
	jvmRegistration = `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`
)

var cutoverKeys = cutover.In("")

func startOldEstate(t *testing.T) oldEstate {
	e := oldEstate{frontedGroup: startFronted(t)}
	e.address = zktest.Disguise(t, e.daemon.ZooKeeperAddress()) + oldChroot
	var err error
	if e.conn, _, err = zk.Connect([]string{e.daemon.ZooKeeperAddress()}, 40*time.Second, zk.WithLogInfo(false)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.conn.Close)
	e.set("/cluster/id", `{"version":"1","id":"`+frontedClusterID+`"}`)
	e.set("/brokers/ids/1", "{}")
	e.set("/brokers/topics/orders", `{"topic_id":"x","partitions":{"0":[1],"1":[1]}}`)
	return e
}

// set writes a node below the chroot, and creates its ancestors.
func (e oldEstate) set(path, value string) {
	e.Helper()
	setNode(e.T, e.conn, oldChroot+path, value)
}

func setNode(t *testing.T, conn *zk.Conn, path, value string) {
	t.Helper()
	_, err := conn.Set(path, []byte(value), -1)
	for i := 1; err == zk.ErrNoNode && i < len(path); i++ {
		if path[i] == '/' {
			_, _ = conn.Create(path[:i], nil, 0, zk.WorldACL(zk.PermAll)) // it may exist
		}
	}
	if err == zk.ErrNoNode {
		var flags int32
		if strings.Contains(path, "/ids/") && !strings.HasSuffix(path, cutover.BlockerID("")) {
			flags = zk.FlagEphemeral
		}
		_, err = conn.Create(path, []byte(value), flags, zk.WorldACL(zk.PermAll))
	}
	if err != nil {
		t.Fatal(path, err)
	}
}

func jvmID(group, host string) string { return group + "_" + host + "-1700000000000-0123abcd" }

// runOld makes a group that has members on those hosts, which have committed 3 and 4.
func (e oldEstate) runOld(group string, hosts ...string) {
	for _, host := range hosts {
		e.set("/consumers/"+group+"/ids/"+jvmID(group, host), jvmRegistration)
	}
	e.set("/consumers/"+group+"/offsets/orders/0", "3")
	e.set("/consumers/"+group+"/offsets/orders/1", "4")
}

func (e oldEstate) stopOld(group, host string) {
	if err := e.conn.Delete(oldChroot+"/consumers/"+group+"/ids/"+jvmID(group, host), -1); err != nil {
		e.Fatal(err)
	}
}

func (e oldEstate) group(name string) frontedGroup { return frontedGroup{e.T, name, e.kafka, e.daemon} }

// muster requires a status and parts of the output. ETCD, ZK and KAFKA stand for the flags that lead there.
func (e oldEstate) muster(status int, command string, parts ...string) string {
	e.Helper()
	flags := strings.NewReplacer("ETCD", "--etcd-endpoints "+e.daemon.EtcdEndpoints()[0], "ZK", "--zookeeper "+e.address, "KAFKA", "--kafka "+e.kafka.ListenAddrs()[0])
	got, stdout, stderr := call(e.T, strings.Fields(flags.Replace(command))...)
	if got != status {
		e.Fatalf("%s: status %d, want %d:\n%s%s", command, got, status, stdout, stderr)
	}
	says(e.T, atDefaultEndpoint(stdout+stderr), parts...)
	return stdout
}

// rows requires the result of a survey: for each group its place, members, lag, blockers and next step.
func (e oldEstate) rows(status int, flags string, want ...string) survey.Result {
	e.Helper()
	r := parse[survey.Result](e.T, e.muster(status, "cutover status -o json "+flags))
	var got []string
	for _, g := range r.Groups {
		got = append(got, atDefaultEndpoint(fmt.Sprintf("%s %s %s %s %s lag=%s [%s] %s", g.Name, g.At, cutovercmd.SideText(g.ZooKeeper, true), cutovercmd.SideText(g.Muster, true),
			cutovercmd.SideText(g.Kafka, true), output.Or(g.Lag, "?"), cutovercmd.ObstacleKinds(g), output.Or(g.Next, "-"))))
	}
	if !slices.Equal(got, want) {
		e.Errorf("cutover status %s:\n%s\nwant\n%s\nunknown: %q", flags, strings.Join(got, "\n"), strings.Join(want, "\n"), r.Unknown)
	}
	return r
}

// pretendCoordinator writes the keys of another daemon that has --zookeeper-from.
func (e oldEstate) pretendCoordinator() {
	plant(e.T, e.daemon.Registry(), cutoverKeys.Source(9), `{"version":1,"address":"`+e.address+`"}`, 0)
	plant(e.T, e.daemon.Registry(), cutoverKeys.Coordinator(), "9", 0)
}

// pretendTake writes what the coordinator writes for a group that Muster has.
func (e oldEstate) pretendTake(group string) {
	e.set("/consumers/"+group+"/ids/"+cutover.BlockerID(group), jvmRegistration)
	_, stat, err := e.conn.Get(oldChroot + "/consumers/" + group + "/offsets/orders/1")
	if err != nil {
		e.Fatal(err)
	}
	e.group(group).setInRegistry(3, 4)
	plant(e.T, e.daemon.Registry(), cutoverKeys.Record(group), fmt.Sprintf(`{"version":1,"state":"here","zxid":"%d"}`, stat.Mzxid), 0)
}

func TestCutoverStatusBeforeAnyDaemon(t *testing.T) {
	parallel(t)
	e := startOldEstate(t)
	e.runOld("billing", "web-1", "web-2", "web-3", "web-4")
	e.runOld("stopped", "a")
	e.stopOld("stopped", "a")
	e.runOld("flink")
	e.runOld("node")
	e.set("/consumers/node/ids/node_4711", `{"version":1,"subscription":{"orders": 1},"pattern":"white_list","timestamp":"1"}`)
	e.runOld("both", "a")
	e.set("/consumers/both/ids/py-1:01234567-0123-0123-0123-0123456789ab", "orders")
	e.runOld("past", "a")
	e.set("/consumers/past/offsets/orders/0", "11")
	e.set("/consumers/past/offsets/deleted/0", "7")
	e.runOld("damaged", "a")
	e.set("/consumers/damaged/offsets/orders/0", "three")
	e.set("/brokers/topics/hr.pay", `{"topic_id":"y","partitions":{"0":[1]}}`)
	e.set("/consumers/payroll/ids/payroll_hr", `{"version":1,"subscription":{"hr.*":1},"pattern":"white_list","timestamp":"1"}`)
	e.set("/consumers/payroll/offsets/hr.pay/0", "25")
	e.runOld("trial", "a")
	e.group("trial").commit(e.kafka.ListenAddrs(), 10, 10)
	e.group("modern").commit(e.kafka.ListenAddrs(), 9, 9)
	e.rows(1, "ZK trial", "trial zookeeper 1(a) ? ? lag=? [] roll to Muster")

	// The fake Kafka has its groups without an offsets topic.
	e.kafka.ControlKey(kmsg.Metadata.Int16(), showOffsetsTopic(e.kafka))
	r := e.rows(1, "ZK KAFKA",
		"billing zookeeper 4(web-1,web-2,web-3,web-4) ? - lag=13 [] roll to Muster",
		"both zookeeper 2(a,py-1) ? - lag=13 [cannot-mix,cannot-roll] separate the clients",
		"damaged zookeeper 1(a) ? - lag=? [unreadable-node] repair the node",
		"flink zookeeper unregistered ? - lag=13 [unregistered-reader] stop all, then start at Muster",
		"modern kafka - ? - lag=2 [] -",
		"node zookeeper 1(4711) ? - lag=13 [cannot-roll] stop all, then start at Muster",
		"past zookeeper 1(a) ? - lag=6 [offset-outside-log] check auto.offset.reset",
		"payroll zookeeper 1(hr) ? - lag=? [hidden-topic] grant the rights on the topic",
		"stopped zookeeper - ? - lag=13 [] muster cutover take stopped",
		"trial zookeeper 1(a) ? - lag=13 [kafka-ahead] find who commits to Kafka")
	if *r.NeededBy != 9 || r.Totals.ZooKeeper != (survey.Count{Groups: 9, Blocked: 7}) {
		t.Errorf("needed by %d groups; totals %+v", *r.NeededBy, r.Totals)
	}
	out := e.muster(1, "cutover status ZK KAFKA --idle-after 0", "4(web-1,web-2,+2)", `/old/consumers/damaged/offsets/orders/0: "three" is not an offset`,
		"orders:0 is at 11, and its log ends at 10", "13 records ahead", "10 groups: 9 in ZooKeeper (2 idle, 6 blocked), 0 split, 0 at Muster, 1 at Kafka (1 idle)",
		"not shown: 3 idle groups", "start the daemons with --zookeeper-from "+e.address, "no daemon was asked", "ZooKeeper may not be switched off: it is needed by 9 groups")
	if strings.Contains(out, "stopped") {
		t.Errorf("an idle group is listed:\n%s", out)
	}
	e.muster(1, "cutover status ZK --idle-after 0 --all", "\nstopped ", "without --kafka, lag")
	e.muster(0, "cutover status ZK KAFKA modern", "not needed by the named groups")
	table, err := csv.NewReader(strings.NewReader(e.muster(1, "cutover status ZK -o csv --idle-after 0"))).ReadAll()
	if err != nil || len(table) != 10 || !slices.Equal(table[1][:7], []string{"billing", "zookeeper", "false", "true", "4", "web-1,web-2,web-3,web-4", "unknown"}) {
		t.Errorf("CSV: %q, %v", table, err)
	}

	e.kafka.ControlKey(kmsg.DescribeGroups.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
		e.kafka.KeepControl()
		res := req.ResponseKind().(*kmsg.DescribeGroupsResponse)
		res.Groups = []kmsg.DescribeGroupsResponseGroup{
			{Group: "billing", ErrorCode: kerr.GroupAuthorizationFailed.Code, AuthorizedOperations: math.MinInt32},
			{Group: "stopped", State: "Empty", AuthorizedOperations: 1 << kmsg.ACLOperationDescribe}}
		return res, nil, true
	})
	e.muster(1, "cutover status ZK KAFKA billing stopped", "billing: group-denied: this user lacks the right Describe", "stopped: group-denied: this user lacks the right Read")
}

// showOffsetsTopic answers the question whether Kafka has an offsets topic as it does for a user who may not see it.
func showOffsetsTopic(kafka *kfake.Cluster) func(kmsg.Request) (kmsg.Response, error, bool) {
	host, port, _ := strings.Cut(kafka.ListenAddrs()[0], ":")
	broker := kmsg.MetadataResponseBroker{Host: host}
	_, _ = fmt.Sscan(port, &broker.Port) // it is a number
	return func(req kmsg.Request) (kmsg.Response, error, bool) {
		kafka.KeepControl()
		topics := req.(*kmsg.MetadataRequest).Topics
		if len(topics) != 1 || topics[0].Topic == nil || *topics[0].Topic != registry.OffsetsTopic {
			return nil, nil, false
		}
		res := req.ResponseKind().(*kmsg.MetadataResponse)
		res.Brokers = []kmsg.MetadataResponseBroker{broker}
		res.Topics = []kmsg.MetadataResponseTopic{{Topic: topics[0].Topic, ErrorCode: kerr.TopicAuthorizationFailed.Code}}
		return res, nil, true
	}
}

func TestCutoverStatusNamesTheCause(t *testing.T) {
	parallel(t)
	e := startOldEstate(t)
	e.runOld("billing", "a")
	fails := func(status int, command, cause string) {
		t.Helper()
		if out := e.muster(status, command, cause); out != "" {
			t.Errorf("%s prints %q", command, out)
		}
	}
	fails(1, "cutover status ZK/typo", "there is no Kafka at the path /old/typo; ")
	fails(1, "cutover status ZK biling", "no such group: biling")
	fails(1, "cutover status ZK --kafka "+daemontest.Address(t), "connect to Kafka at")
	fails(2, "cutover status KAFKA", "--kafka needs --zookeeper")
	fails(2, "cutover status --zookeeper a:x", "--zookeeper")
	fails(2, "cutover take ETCD", "want either the groups' names or --all-idle")
	fails(2, "cutover take a --all-idle ETCD", "want either the groups' names or --all-idle")
	fails(1, "cutover take billing ETCD", "no daemon has --zookeeper-from")
	fails(1, "cutover return billing ETCD", "no daemon has --zookeeper-from")
	e.muster(1, "cutover status ETCD", "is unknown, because no daemon has --zookeeper-from")

	old := upstreamtest.Kafka(t, kfake.NumBrokers(1), kfake.SeedTopics(2, "orders"), kfake.ClusterID(frontedClusterID), kfake.MaxVersions(kversion.V1_1_0()))
	e.muster(1, "cutover status ZK --kafka "+old.ListenAddrs()[0], "upgrade the brokers first: broker 0", "older than Kafka 2.8")
	e.set("/brokers/topics/orders", `{"partitions":{"0":[1],"1":[1]}}`)
	e.muster(1, "cutover status ZK", "upgrade the brokers first: the topics have no ids")

	for _, id := range []string{"another", ""} {
		e.set("/cluster/id", `{"version":"1","id":"`+id+`"}`)
		fails(1, "cutover status ZK KAFKA", "it belongs to another Kafka")
		fails(1, "cutover status ZK ETCD", "it belongs to another Kafka")
	}
}

func TestCutoverStatusFromTheRegistry(t *testing.T) {
	parallel(t)
	e := startOldEstate(t)
	e.pretendCoordinator()
	e.runOld("billing", "web-1")
	e.rows(1, "ETCD", "billing zookeeper 1(web-1) - - lag=13 [] roll to Muster")
	e.muster(1, "groups describe billing ETCD", "whether it runs in the old ZooKeeper is unknown: no daemon with --zookeeper-from is running")
	for _, command := range []string{"offsets show", "offsets export"} {
		e.muster(1, command+" billing ETCD", "the old ZooKeeper has each group that has not moved")
	}

	leave := e.register("web-2:01234567-0123-0123-0123-0123456789ab")
	report := fmt.Sprintf(`{"version":1,"since":"1","members":1,"ids":[%q]}`, jvmID("billing", "web-1"))
	plant(t, e.daemon.Registry(), cutoverKeys.Report("billing"), report, 0)
	e.rows(1, "ETCD", "billing split 1(web-1) 1(web-2) - lag=13 [] finish the roll to Muster")
	e.muster(0, "groups describe billing ETCD", "1 member, strategy range-numeric, waiting", "who has it: the old ZooKeeper", "cut-over: members here wait for 1 consumer in ZooKeeper, on web-1")
	e.muster(1, "groups verify billing ETCD", "members here wait for 1 consumer in ZooKeeper, on web-1")
	e.muster(1, "doctor ETCD", "cutover-split", "on web-1")

	e.stopOld("billing", "web-1")
	e.pretendTake("billing")
	if _, err := e.daemon.Registry().Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(cutoverKeys.Report("billing"))}}); err != nil {
		t.Fatal(err)
	}
	e.rows(0, "ETCD", "billing muster - 1(web-2) - lag=13 [] muster offsets migrate billing")
	e.muster(0, "cutover status ETCD", "it may be switched off after the move of its 1 broker to KRaft")
	e.rows(0, "ZK", "billing muster - ? ? lag=? [] -")

	e.set("/consumers/billing/ids/"+jvmID("billing", "stray"), jvmRegistration)
	e.rows(1, "ETCD", "billing split 1(stray) 1(web-2) - lag=13 [] stop the consumers in ZooKeeper, unless you are rolling back")
	e.stopOld("billing", "stray")

	e.set("/consumers/billing/offsets/orders/0", "4")
	e.muster(1, "cutover status ETCD", "late-commits", "stop the reader in ZooKeeper")
	e.muster(0, "cutover status ETCD --idle-after 0")

	leave()
	e.muster(0, "offsets migrate billing ETCD")
	e.muster(0, "offsets release billing ETCD")
	e.join(e.kafka.ListenAddrs())
	e.rows(0, "ETCD --idle-after 0", "billing kafka - - 1(127.0.0.1) lag=13 [] -")

	e.runOld("flink")
	e.pretendTake("flink")
	e.muster(0, "registry ls /consumers/flink/offsets/orders/0 ETCD")
	e.set("/consumers/flink/offsets/orders/0", "5")
	e.rows(1, "ETCD flink", "flink split unregistered - - lag=13 [late-commits] stop the reader, then muster cutover take flink")
	e.muster(1, "cutover status ETCD --idle-after 0", "flink: late-commits")
	e.muster(0, "groups delete flink ETCD", "keeps its nodes and its blocker in the old ZooKeeper", "muster cutover ignore flink")

	e.runOld("spark")
	e.pretendTake("spark")
	if _, err := e.conn.Set("/consumers/spark/offsets/orders/0", []byte("6"), -1); err != nil {
		t.Fatal(err)
	}
	e.rows(0, "ETCD spark", "spark muster - unregistered - lag=10 [] stop all, then muster offsets migrate spark")
}

// The test answers in place of the coordinator.
func TestCutoverRequests(t *testing.T) {
	parallel(t)
	e := startOldEstate(t)
	e.pretendCoordinator()
	const idle = cutover.OpenRequests + 5
	for i := range idle {
		e.set(fmt.Sprint("/consumers/idle-", i), "")
	}
	e.runOld("billing", "a")
	e.runOld("flink")
	e.runOld("locked", "a")
	e.muster(1, "cutover take biling ETCD", "no such group: biling")
	e.muster(1, "cutover return biling ETCD", "there is nothing to return")
	e.muster(1, "cutover take billing --timeout 100ms ETCD", "billing may not have moved: no answer within 100ms")
	plant(t, e.daemon.Registry(), cutoverKeys.Request("flink"), "{}", 0)
	e.muster(1, "cutover take flink ETCD", "another command is moving it")
	e.muster(0, "cutover take --all-idle --dry-run ETCD", "group idle-0 would move")

	st := e.daemon.Registry()
	_, revision, err := registry.GetKey(t.Context(), st, cutoverKeys.Coordinator())
	if err != nil {
		t.Fatal(err)
	}
	var answering sync.WaitGroup
	t.Cleanup(answering.Wait)
	answering.Go(func() {
		for r := range st.Watch(t.Context(), cutoverKeys.Prefix()+cutover.DirRequests, revision+1) {
			for _, event := range r.Events {
				_, group, _ := cutoverKeys.Locate(event.Key)
				state := map[bool]string{true: "here", false: "zookeeper"}[strings.Contains(string(event.Value), cutover.ActionTake)]
				ops := []registry.Op{registry.Delete(event.Key), registry.Put(cutoverKeys.Record(group), []byte(`{"state":"`+state+`"}`), 0)}
				if group == "locked" {
					ops = []registry.Op{registry.Put(event.Key, []byte(`{"refused":"it is locked"}`), event.Lease)}
				}
				if event.Version == 1 {
					_, _ = st.Txn(t.Context(), registry.Txn{Then: ops}) // the command would report it
				}
			}
		}
	})
	if moved := parse[[]cutover.Move](t, e.muster(0, "cutover take --all-idle -o json ETCD")); len(moved) != idle || slices.ContainsFunc(moved, func(g cutover.Move) bool {
		return !g.Moved || !strings.HasPrefix(g.Group, "idle-")
	}) {
		t.Errorf("--all-idle has moved %+v", moved)
	}
	e.muster(0, "cutover take --all-idle ETCD", "no group in ZooKeeper is idle")
	e.muster(1, "cutover take billing locked ETCD", "group billing is at Muster", "Muster's address before its next run", "group locked has not moved: it is locked")
	e.muster(0, "cutover return billing ETCD", "group billing is in ZooKeeper")
	if left, _, err := registry.List(t.Context(), st, cutoverKeys.Prefix()+cutover.DirRequests, 0); err != nil || len(left) != 1 {
		t.Errorf("%d requests are left, want only the planted one: %v", len(left), err)
	}
}

func TestEqualNoticesAreFolded(t *testing.T) {
	parallel(t)
	e := startOldEstate(t)
	for i := range 12 {
		e.runOld(fmt.Sprint("flink-", i))
		e.group(fmt.Sprint("idle-", i)).setInRegistry(10, 10)
	}
	e.muster(1, "cutover status ZK", "unregistered-reader: and 7 more groups")
	e.muster(1, "cutover status ZK -o wide", "flink-9: unregistered-reader")
	e.muster(0, "status --wait 1m ETCD", "and 7 more; -o wide shows all")
	e.muster(0, "status --wait 1m ETCD -o wide", "group idle-9 has")
}

func TestCutoverIgnoreTakesSeveralPatterns(t *testing.T) {
	parallel(t)
	e := startOldEstate(t)
	e.runOld("old-etl")
	e.pretendTake("old-etl")
	for _, group := range []string{"old-audit", "console-1", "billing"} {
		plant(t, e.daemon.Registry(), cutoverKeys.Pending(group), "", 0)
	}
	e.muster(2, "cutover ignore billing ( ETCD", "missing closing")
	e.muster(0, "cutover ignore old-etl ETCD", "stored the pattern old-etl, which matches 1 group at Muster (old-etl)")
	for range 2 {
		e.muster(0, "cutover ignore old-* console-* typo ETCD", "matches 1 group in ZooKeeper (old-audit) and 1 group at Muster (old-etl)", "(console-1)", "typo, which matches no known group")
	}
	e.muster(1, "cutover ignore --undo typo unknown ETCD", "unknown is not one of the patterns")
	if got, want := parse[[]string](t, e.muster(0, "cutover ignore -o json ETCD")), []string{"console-*", "old-*", "old-etl", "typo"}; !slices.Equal(got, want) {
		t.Errorf("a refused command has changed the patterns: got %q, want %q", got, want)
	}
	e.muster(0, "cutover ignore *-1 ETCD")
	got := fmt.Sprint(parse[map[string]any](t, e.muster(0, "cutover ignore --undo *-1 console-* old-etl -o json ETCD")))
	if want := "map[at_muster:[old-etl] groups:[console-1] pattern:*-1 patterns:[*-1 console-* old-etl]]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestCutoverFinishPrintsNoConstantNotes(t *testing.T) {
	parallel(t)
	e := startOldEstate(t)
	out := e.muster(1, "cutover finish --idle-after 1h ETCD", "docs/migrate-guarantees.md")
	if strings.Count(out, "note:") != 1 {
		t.Errorf("want one note:\n%s", out)
	}
	e.muster(1, "cutover finish --idle-after 1h -o json ETCD", "Muster cannot see a loss if", "such as a rare producer")
}
