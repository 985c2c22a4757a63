package conformance

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
)

// An oldTree is an estate whose nodes and clients are not by the book.
type oldTree struct {
	*estate
	old *zk.Conn
}

// Each case finds its obstacle before anything stops, and follows the advice to the end.
func TestCutoverOfAnOldTree(t *testing.T) {
	soakOnly(t, "needs Kafka 3.9 on ZooKeeper")
	t.Parallel()
	e := &oldTree{estate: newEstate(t)}
	e.old = e.connectZooKeeper(e.behind.zookeeper)
	e.startBehindDeadServers()
	e.ownLayouts()
	e.groupWithASlash()
	e.sparkJob()
	e.deadGroups()
	e.secondAddress()
	e.lookalike()
	e.differentTopics()
	e.consumerWithSASL()
	e.roundRobinStray()
}

// says runs a command once.
func (e *oldTree) says(status int, command string, want ...string) string {
	e.t.Helper()
	out, got := e.try(strings.Fields(command)...)
	if missing := lacks(out, want...); got != status || missing != nil {
		e.t.Errorf("muster %s: status %d, want %d; it lacks %q:\n%s", command, got, status, missing, out)
	}
	return out
}

func (e *oldTree) wantNode(conn *zk.Conn, path, want string) {
	e.t.Helper()
	var got []byte
	var err error
	until(e.t, patience, "an answer", func() bool {
		_, _ = conn.Sync(path)
		got, _, err = conn.Get(path)
		return err != zk.ErrConnectionClosed && err != zk.ErrNoServer
	})
	if string(got) != want {
		e.t.Errorf("%s has %q (%v), want %q", path, got, err, want)
	}
}

// claim creates an ephemeral node, which may have to wait for a take.
func (e *oldTree) claim(conn *zk.Conn, path, value string) {
	e.t.Helper()
	dir := path[:strings.LastIndexByte(path, '/')]
	if exists, _, _ := conn.Exists(dir); !exists {
		e.put(conn, dir, "")
	}
	until(e.t, patience, "the creation of "+path, func() bool {
		_, err := conn.Create(path, []byte(value), zk.FlagEphemeral, zk.WorldACL(zk.PermAll))
		return err == nil
	})
}

func subscriberOf(topic string) string {
	return `{"version":1,"subscription":{"` + topic + `":1},"pattern":"static","timestamp":"1"}`
}

// The name fails without a query.
func (e *oldTree) startBehindDeadServers() {
	silent := must(e.t, func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") })
	defer silent.Close()
	dead := "retired..test:1,127.0.0.1:" + freePorts(e.sandbox, 1)[0] + "," + silent.Addr().String() + ","
	e.startDaemon("--kafka", dead+e.behind.direct, "--zookeeper-from", dead+e.from, "--zookeeper-max-bytes", "4194304")
	e.run(e.muster, "cutover", "status", "--zookeeper", dead+e.from, "--kafka", dead+e.behind.direct)
	e.run(e.muster, "cutover", "status", "--etcd-endpoints", dead+e.etcd)
}

func (e *oldTree) ownLayouts() {
	paths := []string{"/consumers/onenode/offsets/orders", "/consumers/offsets/50% etl/orders/0", "/consumers/flat/orders/0", "/consumers/bare", "/consumers/v110/offset/orders/0"}
	each := func(f func(*zk.Conn, string, string), conn *zk.Conn, chroot, value string) {
		for _, path := range paths {
			f(conn, chroot+path, value)
		}
	}
	each(e.put, e.old, "/kafka", "0:5")
	e.says(1, "cutover status", `^flat +zookeeper +unregistered .*own-layout +stop all, then muster cutover take flat`, `/consumers/bare;`, `needed by 5 groups`)
	e.says(1, "offsets import --zookeeper "+e.behind.zookeeper, `not imported: /consumers/flat/orders/0`)
	job := e.connectZooKeeper(e.zookeeper)
	each(e.wantNode, job, "", "0:5")
	e.says(0, "cutover take --all-idle --idle-after 0s")
	e.says(0, "cutover status")

	each(e.put, e.old, "/kafka", "0:6")
	e.says(1, "cutover status --idle-after 0s", `needed by 5 groups`)
	e.says(0, "cutover take onenode offsets flat bare v110")
	e.says(0, "cutover status", `not copied to Kafka`)
	each(e.wantNode, job, "", "0:6")

	paths = append(paths, "/consumers/flat/ordinals/1")
	each(e.put, job, "", "0:7")
	e.says(1, "cutover return flat", `without registering`)
	job.Close()
	for _, group := range strings.Fields("onenode offsets flat bare v110") {
		e.awaitOutput("cutover return "+group, `is in ZooKeeper`)
	}
	each(e.wantNode, e.old, "/kafka", "0:7")

	// This time the jobs only get a new address.
	each(e.put, e.old, "/kafka", "0:8")
	job = e.connectZooKeeper(e.zookeeper)
	defer job.Close()
	each(e.wantNode, job, "", "0:8")
	each(e.put, job, "", "0:9")
	each(e.wantNode, job, "", "0:9")
	e.says(0, "cutover status")

	const stuck = "/kafka/consumers/deep/offsets/dc1/orders/0"
	e.put(e.old, stuck, "5")
	e.says(1, "cutover take deep", `not named after a partition`)
	e.says(1, "cutover status --idle-after 0s", `deep: unreadable-node: .*dc1/orders: .*once no program uses it`)
	if err := e.old.Delete(stuck, -1); err != nil {
		e.t.Fatal(err)
	}
	e.says(0, "cutover take deep")
	e.says(0, "cutover status")
}

func (e *oldTree) groupWithASlash() {
	consumer := e.connectZooKeeper(e.behind.zookeeper)
	e.claim(consumer, "/kafka/consumers/team/app/ids/a", subscriberOf("orders"))
	e.put(consumer, "/kafka/consumers/team/app/offsets/orders/0", "5")
	e.says(1, "cutover status --idle-after 0s", `team: own-layout: .*/team/app/ids/a`)
	e.says(1, "cutover take team", `stop them all`)
	consumer.Close()
	consumer = e.connectZooKeeper(e.zookeeper)
	defer consumer.Close()
	e.claim(consumer, "/consumers/team/app/ids/a", subscriberOf("orders"))
	e.wantNode(consumer, "/consumers/team/app/offsets/orders/0", "5")
	e.says(0, "cutover status")
}

func (e *oldTree) sparkJob() {
	const header, dir = "\xac\xed\x00\x05t\x00\x01", "/consumers/spark"
	run := func(conn *zk.Conn, dir, offset string) {
		e.put(conn, dir+"/ids/Receiver-0", subscriberOf("orders"))
		e.put(conn, dir+"/owners/orders/0", "Receiver-0-0")
		e.put(conn, dir+"/offsets/orders/0", header+offset)
	}
	run(e.old, "/kafka"+dir, "5")
	e.says(1, "cutover status spark --idle-after 0s", `^spark +zookeeper +- .* no-offset +muster cutover take spark`)
	e.says(0, "offsets import --group spark --zookeeper "+e.behind.zookeeper, `1 offset written`)
	if stats := e.readPrefix("/zookeeper/stats" + dir); len(stats) != 1 {
		e.t.Errorf("the import has kept %d encodings", len(stats))
	}
	e.says(0, "cutover take spark")
	job := e.connectZooKeeper(e.zookeeper)
	e.wantNode(job, dir+"/offsets/orders/0", header+"5")
	run(job, dir, "6")
	e.put(job, dir+"/offsets/ordinals/1", header+"7")
	job.Close()
	e.awaitOutput("cutover return spark", `is in ZooKeeper`)
	e.wantNode(e.old, "/kafka"+dir+"/offsets/orders/0", header+"6")
	e.wantNode(e.old, "/kafka"+dir+"/offsets/ordinals/1", header+"7")
	e.says(0, "cutover take spark")
}

func (e *oldTree) deadGroups() {
	for i := range 250 {
		dir := fmt.Sprint("/kafka/consumers/", []string{"monthly-", "console-"}[min(i/20, 1)], i)
		var ops []any
		for _, path := range []string{"", "/offsets", "/offsets/orders"} {
			ops = append(ops, &zk.CreateRequest{Path: dir + path, Acl: zk.WorldACL(zk.PermAll)})
		}
		for p := range 4 {
			ops = append(ops, &zk.CreateRequest{Path: fmt.Sprint(dir, "/offsets/orders/", p), Data: []byte("0"), Acl: zk.WorldACL(zk.PermAll)})
		}
		must(e.t, func() ([]zk.MultiResponse, error) { return e.old.Multi(ops...) })
	}
	e.says(1, "cutover take --all-idle --idle-after 0s", `MiB of memory.*muster cutover ignore`)
	e.says(1, "offsets import --zookeeper "+e.behind.zookeeper, `MiB of memory`)
	e.says(0, "cutover ignore console-*")
	e.says(0, "cutover take --all-idle --idle-after 0s", `monthly-19 is at Muster`)
	e.says(0, "cutover status --idle-after 0s")
}

// The requests are those of pykafka.
func (e *oldTree) secondAddress() {
	member := e.connectZooKeeper(e.zookeeper)
	defer member.Close()
	e.claim(member, "/consumers/py/ids/web-1", "orders")
	e.claim(member, "/consumers/py/owners/orders/1-0", "web-1")
	commit := func(admin *kadm.Client) {
		offsets := kadm.Offsets{}
		offsets.AddOffset("orders", 0, 5, -1)
		until(e.t, patience, "a commit", func() bool { return admin.CommitAllOffsets(e.t.Context(), "py", offsets) == nil })
	}
	commit(e.behind.admin)
	e.says(0, "cutover status py", `second-address: .*member web-1 .*list of brokers`)
	e.says(1, "offsets migrate py", `member web-1 .*list of brokers`)
	through := kadm.NewClient((&outside{e.sandbox, e.kafka}).connect(kgo.MaxVersions(kversion.V0_8_2())))
	commit(through)
	e.says(0, "offsets migrate py")
	commit(through)
}

func (e *oldTree) lookalike() {
	start := func(address, dir string) *zk.Conn {
		member := e.connectZooKeeper(address)
		e.put(member, dir+"/api/rebalance", "")
		e.claim(member, dir+"/ids/web-1", subscriberOf("ordinals"))
		for p := range estateTopics["ordinals"] {
			e.claim(member, fmt.Sprint(dir, "/owners/ordinals/", p), "web-1-0")
		}
		e.put(member, dir+"/offsets/ordinals/0", "5")
		return member
	}
	member := start(e.behind.zookeeper, "/kafka/consumers/elodina")
	e.says(1, "cutover status elodina", `go_kafka_client .*cannot-roll.* stop all, then start at Muster`)
	member.Close()
	defer start(e.zookeeper, "/consumers/elodina").Close()
	e.says(0, "offsets migrate elodina")
	e.says(0, "offsets migrate status elodina", `web-1 is of go_kafka_client`)
}

func (e *oldTree) differentTopics() {
	start := func(address, chroot, topic string) *zk.Conn {
		member := e.connectZooKeeper(address)
		e.claim(member, chroot+"/consumers/shop/ids/shop_"+topic, subscriberOf(topic))
		return member
	}
	a, b := start(e.behind.zookeeper, "/kafka", "orders"), start(e.behind.zookeeper, "/kafka", "ordinals")
	for _, topic := range []string{"orders", "ordinals"} { // a partition without an offset would be an obstacle too
		for partition := range e.behind.ends(topic) {
			e.put(a, fmt.Sprintf("/kafka/consumers/shop/offsets/%s/%d", topic, partition), "0")
		}
	}
	e.says(1, "cutover status shop", `different-topics: .*orders; ordinals; move all`)
	const unread, lags = `only consumers that wait for the group subscribe to topic orders`, ` [1-9]\d* +different-topics`
	a.Close()
	a = start(e.zookeeper, "", "orders")
	e.awaitOutput("cutover status shop", unread, lags)
	e.awaitOutput("status", unread)
	b.Close()
	b = start(e.zookeeper, "", "ordinals")
	e.awaitOutput("cutover status shop", `^shop +muster .*offsets migrate shop`)
	e.says(0, "offsets migrate shop")
	a.Close()
	successor := e.behind.connect(kgo.ConsumerGroup("shop"), kgo.ConsumeTopics("orders"), kgo.Balancers(kgo.RangeBalancer()))
	defer successor.Close()
	e.awaitOutput("cutover status shop", unread, lags)
	e.awaitOutput("status", unread)
	b.Close()
	e.awaitOutput("cutover status shop", `^shop +kafka `)
}

// The ACLs are those that a consumer with SASL sets, for a user of the scheme digest.
func (e *oldTree) consumerWithSASL() {
	d := e.runAtZooKeeper("sec", "auto.commit.interval.ms=200")
	if err := e.old.AddAuth("digest", []byte("app:secret")); err != nil {
		e.t.Fatal(err)
	}
	setACL := func(path string, acl []zk.ACL) {
		until(e.t, patience, path+" exists", func() bool { _, err := e.old.SetACL("/kafka/consumers/sec"+path, acl, -1); return err == nil })
	}
	closed := append(zk.WorldACL(zk.PermRead), zk.DigestACL(zk.PermAll, "app", "secret")...)
	setACL("/offsets/orders", closed)
	e.says(1, "cutover status sec", `node-denied: .*sec/offsets/orders: .*setAcl -R.*section Client`)
	e.says(1, "cutover status sec --zookeeper-auth-file "+d.jars.file("digest", "app:secret"), ` - +roll to Muster`)
	setACL("/offsets/orders", zk.WorldACL(zk.PermAll))
	setACL("/owners/orders", closed)

	withSASL := e.newDeployment("sec", "0.8.2.2", "")
	withSASL.started = 8
	jaas := d.jars.file("jaas.conf", `Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="app" password="secret"; };`)
	withSASL.jars.options = append(withSASL.jars.options, "-Djava.security.auth.login.config="+jaas)
	pod := withSASL.startOld(e.zookeeper)
	e.awaitOutput("cutover status", `127.0.0.1 tries SASL .*section Client`)
	pod.Kill()

	d.nextGeneration()
	d.startOld(e.zookeeper)
	e.awaitOutput("status", `zookeeper-sasl`, `cannot change sides.*sec/owners/orders`)
	d.awaitAllRead("while the take is blocked")
	setACL("/owners/orders", zk.WorldACL(zk.PermAll))
	d.signalOldest()
	d.awaitOldestGone()
	d.wantExact("at Muster")
	d.stopAll()
}

func (e *oldTree) roundRobinStray() {
	var topics []string
	for i := range 30 {
		topics = append(topics, fmt.Sprint("ordinary-", i))
	}
	must(e.t, func() (kadm.CreateTopicResponses, error) {
		return e.behind.admin.CreateTopics(e.t.Context(), 3, 1, nil, topics...)
	})
	e.awaitOutput("topics list", topics...)
	d := e.newDeployment("wide", "0.8.2.2", "ord.*")
	for range 2 {
		d.startOld(e.zookeeper)
		d.awaitStarted()
	}
	until(e.t, javaPatience, "the blocker shrinks", func() bool {
		value, _, _ := e.old.Get("/kafka/consumers/wide/ids/wide!muster")
		return strings.Contains(string(value), `"ord.*":9}`)
	})
	strays := e.newDeployment("wide", "0.8.2.2", "ord.*")
	strays.started = 8
	strays.startOld(e.behind.zookeeper)
	strays.awaitStarted()
	strays.wantIdle("a stray with range")
	strays.stopAll()
	stray := strays.startOld(e.behind.zookeeper, "partition.assignment.strategy=roundrobin", "rebalance.backoff.ms=100")
	until(e.t, javaPatience, "the stray with roundrobin gives up", func() bool { return len(stray.linesWith("can't rebalance")) > 0 })
	stray.Kill()
	d.awaitAllRead("beside the strays")
	if n := len(valuesRead(strays.generations[0])); n > 0 {
		e.t.Errorf("the strays have read %d records", n)
	}
	d.stopAll()
}
