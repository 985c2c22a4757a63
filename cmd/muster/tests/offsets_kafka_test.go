//go:build integration

package tests

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/eachgroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

func TestOffsetsInFrontOfKafka(t *testing.T) {
	parallel(t)
	g := startFronted(t)
	// This comes first, because the daemon has no offsets topic yet.
	g.commit(g.kafka.ListenAddrs(), 3, 4)
	g.offsets(0, "export G --format kafka-0.8.2", "/consumers/billing/offsets/orders/0:3\n/consumers/billing/offsets/orders/1:4\n")
	for name, test := range map[string]func(frontedGroup){
		"release":       releaseAfterMigration,
		"behind":        releaseWhileKafkaIsBehind,
		"classic":       releaseOfClassicMembers,
		"mixed":         releaseOfMixedGroup,
		"trial":         migrateAfterTrialAtKafka,
		"undo":          undoAfterKafkaMembers,
		"later-key":     exportKeyAfterKafkaMembers,
		"denied":        importDeniedTopic,
		"reset":         resetInKafka,
		"taken":         changeBesideClientsOfKafka,
		"zookeeper":     importFromKafkasZooKeeper,
		"without-log":   migrateTopicWithoutLog,
		"unserved":      migrateUnservedTopic,
		"without-right": changeWithoutRights,
		"key-only":      importBesideAKeyOnly,
		"two-lines":     importBothStoresAfterKafkaMembers,
		"moving":        waitForKafkasCoordinator,
		"unregistered":  unregisteredReaderIsSeen,
		"dual-commit":   releaseAfterDualCommit,
		"unmixable":     statusOfMembersThatCannotMix,
		"several":       migrateSeveralGroups,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(frontedGroup{t, name, g.kafka, g.daemon})
		})
	}
}

// Kafka may still have a topic that the daemons leave out, and its clients would start at the end.
func migrateUnservedTopic(g frontedGroup) {
	g.setInRegistry(3, 4)
	record := fmt.Sprintf(`{"version":1,"partitions":{"0":[]},"topic_id":"6f1b5c3e-0000-4000-8000-000000000001","kafka":true,"gone":"%d"}`, time.Now().UnixMilli())
	plant(g.T, g.daemon.Registry(), registry.Root("").Topic("audit"), record, 0)
	plant(g.T, g.daemon.Registry(), g.paths().Offset(registry.Partition{Topic: "audit"}), "7", 0)
	g.offsets(1, "migrate G", "offsets delete unserved --topic audit")
	g.offsets(1, "release G --force phase", "--kafka-topics leaves out")
	g.offsets(0, "delete G --topic audit")
	g.offsets(0, "migrate G")
	g.inKafka("[3 4], 0 members")
}

func releaseOfMixedGroup(g frontedGroup) {
	g.setInRegistry(3, 4)
	stopOld := g.register("old-1")
	g.offsets(0, "migrate G")
	stopNew := g.join([]string{g.daemon.Address()})
	g.offsets(0, "migrate G", "stays in dual")
	if s := parse[migrate.Status](g.T, g.offsets(0, "migrate status G -o json")); s.OldMembers != 1 || s.KafkaMembers != 1 {
		g.Errorf("the status is %+v", s)
	}
	g.offsets(0, "show G", "in both")
	lines := g.offsets(0, "export G --format kafka-0.8.2", "orders/0:3\n", "orders/1:4\n")
	for _, command := range []string{"reset G --to-earliest --execute", "undo G", "import -", "import - --store topic", "delete G"} {
		g.offsetsFrom(lines, 1, command, "members of Kafka's group protocol")
	}
	g.offsets(1, "release G", "members here: old-1, new-app")
	stopOld()
	g.offsets(0, "migrate advance G", "phase dual -> topic")
	g.offsets(0, "migrate rollback G", "phase topic -> dual")
	stopNew()
	g.offsets(0, "release G")
	g.inKafka("[3 4], 0 members")
}

func releaseAfterMigration(g frontedGroup) {
	g.offsets(1, "release G", "there is no such group")
	g.setInRegistry(3, 4)
	leave := g.register("old-1")
	g.offsets(1, "release G", "members here: old-1; stop them first", "run muster offsets migrate release (phase)", "is not released")
	g.offsets(0, "migrate G", "orders:0 copied (none -> 3)")
	leave() // the daemon would take this commit for a reset of a running group
	g.commit([]string{g.daemon.Address()}, 5, 6)
	g.offsets(0, "migrate status G", "daemon 1 holds the group in Kafka")
	g.offsets(0, "migrate advance G")
	g.offsets(1, "export G --kafka "+g.kafka.ListenAddrs()[0], `run "muster offsets release release" on that cluster`)
	g.offsets(0, "release G --dry-run", "would be released")
	g.inKafka("[5 6], 1 members")
	r := parse[migrate.Released](g.T, g.offsets(0, "release G -o json"))
	if !r.Done || !r.WasHeld || r.Phase != "topic" || len(r.Partitions) != 2 || *r.Partitions[1].Offset != 6 {
		g.Errorf("the release reports %+v", r)
	}
	g.inKafka("[5 6], 0 members")

	// The way back carries what clients of Kafka have committed.
	g.commit(g.kafka.ListenAddrs(), 7, 8)
	g.offsets(0, "release G", "was not held: clients at Kafka resume")
	g.offsets(0, "migrate rollback G", "orders:1 copied (6 -> 8)")
	g.offsets(0, "migrate rollback G", "phase dual -> registry")
	g.offsets(1, "release G", "(phase)")
}

func releaseWhileKafkaIsBehind(g frontedGroup) {
	g.setInRegistry(3)
	g.offsets(1, "migrate G", "refused (no-offset)", "muster offsets reset --topic orders:1 --to-earliest --execute behind")
	g.offsets(0, "migrate G --force no-offset", "phase registry -> topic")
	g.inKafka("[3], 0 members")
	g.offsets(0, "release G", "auto.offset.reset")
	g.setInRegistry(5, 1)
	g.offsets(1, "release G", "Kafka is behind the registry on orders:0, orders:1", "muster offsets migrate rollback behind --force ahead and muster offsets migrate advance behind")
	g.offsets(0, "release G --force behind")
	g.offsets(0, "migrate rollback G --force ahead")
	g.offsets(1, "release G", "run muster offsets migrate advance behind")
	g.offsets(0, "migrate advance G")
	g.inKafka("[5 1], 0 members")
	g.commit(g.kafka.ListenAddrs(), 2, 0) // a reset at Kafka makes the keys outdated
	g.offsets(0, "release G")
	g.offsets(1, "migrate rollback G", "the registry is ahead of Kafka", "skip 4 records", "migrate rollback behind --force backwards")
	g.offsets(0, "migrate rollback G --force backwards", "orders:0 copied (5 -> 2)")
}

// A short trial of a new client at Kafka has committed the end of the log.
func migrateAfterTrialAtKafka(g frontedGroup) {
	g.setInRegistry(3, 4)
	g.commit(g.kafka.ListenAddrs(), 10, 10)
	choices := []string{"skip 13 records", "migrate trial --force backwards", "migrate trial --force ahead"}
	g.offsets(0, "migrate status G", append(choices, "(not ready)")...)
	for _, command := range []string{"migrate G", "migrate G --dry-run", "migrate advance G", "release G --force phase"} {
		g.offsets(1, command, choices...)
	}
	leave := g.register("old-1")
	g.offsets(1, "migrate G", choices...)
	leave()
	g.offsets(1, "reset G --shift-by -1", "Kafka is 7 records ahead")
	g.offsets(0, "reset G --shift-by -1 --store registry --execute")
	g.offsets(0, "migrate G --force ahead --dry-run", "orders:0 kept (10 >= 2)")
	g.offsets(0, "migrate G --force backwards", "phase registry -> topic")
	g.inKafka("[2 3], 0 members")
}

func TestFirstJoinAfterTrialAtKafka(t *testing.T) {
	parallel(t)
	var refused atomic.Bool
	g := startFronted(t, func(cfg *broker.Config) {
		cfg.Logger = slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			refused.CompareAndSwap(false, strings.Contains(a.String(), "skip 13 records"))
			return a
		}}))
	})
	g.setInRegistry(3, 4)
	g.commit(g.kafka.ListenAddrs(), 10, 10)
	joining, giveUp := context.WithCancel(t.Context())
	member := upstreamtest.Client(t, []string{g.daemon.Address()}, kgo.WithContext(joining), kgo.ConsumerGroup(g.name), kgo.ConsumeTopics("orders"))
	g.await("the daemon says why it refuses the join", refused.Load)
	giveUp() // or Close waits for the retries of the join
	member.Close()
	g.await("the suggested command has lowered Kafka's offsets", func() bool { // a last join may be in its way
		feed(t, "", "offsets", "migrate", g.name, "--force", "backwards", "--etcd-endpoints", g.daemon.EtcdEndpoints()[0])
		commits := g.kafka.GroupInfo(g.name).Commits["orders"]
		return commits[0].Offset == 3 && commits[1].Offset == 4
	})
	g.join([]string{g.daemon.Address()})()
	g.offsets(0, "export G --store topic", "/orders/0-0:3\n", "/orders/0-1:4\n")
}

// Kafka members have moved the group to the topic, so the coordinator copies a reset to its keys.
func undoAfterKafkaMembers(g frontedGroup) {
	g.commit(g.kafka.ListenAddrs(), 1, 5)
	g.setInRegistry(0, 2)
	plant(g.T, g.daemon.Registry(), g.paths().Migration(), string(keys.AutomaticMigration(time.Now())), 0)
	g.setInRegistry(6) // by a consumer with offsets.storage=registry
	g.offsetsFrom("/consumers/undo/offsets/orders/0:3\n", 0, "import -", "kept (6 in the registry >= 3)")
	for _, store := range []string{"", " --store topic", " --store both", " --store registry"} {
		plan := parse[transfer.Plan](g.T, g.offsets(0, "reset G --to-offset 9 --execute -o json"+store))
		if !plan.Rows[0].Registry.Write {
			g.Errorf("the plan of reset%s hides the write to the registry", store)
		}
		g.offsets(0, "undo G --execute")
		g.offsets(0, "export G --store registry", "/orders/0-0:6\n", "/orders/0-1:2\n")
		g.inKafka("[1 5], 0 members")
	}
	g.offsets(0, "reset G --shift-by 0 --execute")
	g.inKafka("[6 5], 0 members")
}

func importBesideAKeyOnly(g frontedGroup) {
	plant(g.T, g.daemon.Registry(), g.paths().Migration(), string(keys.AutomaticMigration(time.Now())), 0)
	g.setInRegistry(6) // by a consumer with offsets.storage=registry
	const line = "/consumers/key-only/offsets/orders/0:3\n"
	g.offsetsFrom(line, 0, "import -", "kept (6 in the registry >= 3)")
	g.offsets(0, "export G", "/orders/0-0:6\n")
	g.offsetsFrom(line, 0, "import - --backwards")
	g.offsets(0, "export G", "/orders/0-0:3\n")
}

func importBothStoresAfterKafkaMembers(g frontedGroup) {
	g.commit(g.kafka.ListenAddrs(), 4)
	g.setInRegistry(6)
	both := g.offsets(0, "export G --format json")
	g.commit(g.kafka.ListenAddrs(), 1)
	g.setInRegistry(1)
	plant(g.T, g.daemon.Registry(), g.paths().Migration(), string(keys.AutomaticMigration(time.Now())), 0)
	g.offsetsFrom(both, 0, "import -", "1 skipped", "copied to the registry")
	g.offsets(0, "export G --store registry", "/orders/0-0:4\n")
	g.inKafka("[4], 0 members")
}

func exportKeyAfterKafkaMembers(g frontedGroup) {
	g.commit(g.kafka.ListenAddrs(), 1, 5)
	g.setInRegistry(0, 8)
	plant(g.T, g.daemon.Registry(), g.paths().Migration(), string(keys.AutomaticMigration(time.Now())), 0)
	g.setInRegistry(6) // by a consumer with offsets.storage=registry
	lines := g.offsets(0, "export G")
	if want := "/consumers/later-key/offsets/orders/0-0:6\n/consumers/later-key/offsets/orders/0-1:5\n"; lines != want {
		g.Fatalf("the export is\n%swant\n%s", lines, want)
	}
	g.offsets(0, "export G --store topic", "/orders/0-0:1\n")
	if out := g.offsetsFrom(lines, 0, "import - -o json"); strings.Contains(out, `"skips"`) {
		g.Errorf("the import counts records that were read as skipped:\n%s", out)
	}
	g.inKafka("[6 5], 0 members")
}

func TestFirstJoinAfterImportOfHiddenTopic(t *testing.T) {
	parallel(t)
	all := startFronted(t)
	for _, name := range []string{"stopped", "dual", "mixed", "switched", "running"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g, topic := frontedGroup{t, name, all.kafka, all.daemon}, "hidden-"+name
			if name == "dual" || name == "mixed" {
				plant(t, g.daemon.Registry(), g.paths().Migration(), `{"version":1,"phase":"dual","from":"registry","timestamp":"1"}`, 0)
			}
			denied := g.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: topic, Err: kerr.TopicAuthorizationFailed, Count: -1})
			g.offsetsFrom("/consumers/"+name+"/offsets/"+topic+"/0:7\n", 0, "import - --skip-missing", "is hidden")
			if name == "switched" { // Kafka members have come and gone while the topic was hidden
				plant(t, g.daemon.Registry(), g.paths().Migration(), string(keys.AutomaticMigration(time.Now())), 0)
			}
			if name == "running" { // the group's first member joins while the topic is hidden
				first := upstreamtest.Client(t, []string{g.daemon.Address()}, kgo.ConsumerGroup(name), kgo.ConsumeTopics("orders"),
					kgo.DisableAutoCommit(), kgo.HeartbeatInterval(100*time.Millisecond))
				g.await("the first member has joined", func() bool { _, generation := first.GroupMetadata(); return generation > 0 })
			}
			denied.Remove()
			if err := g.kafka.CreateTopic(topic, 1, nil); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), upstreamtest.Patience)
			defer cancel()
			producer := upstreamtest.Client(t, []string{g.daemon.Address()}, kgo.UnknownTopicRetries(-1)) // makes the daemon look for the topic
			for range 10 {
				if err := producer.ProduceSync(ctx, &kgo.Record{Topic: topic}).FirstErr(); err != nil {
					t.Fatal(err)
				}
			}
			if name != "running" {
				g.commitTopic(g.kafka.ListenAddrs(), topic, 2)
			}
			g.awaitMirrored(topic)
			if name == "switched" { // the tools must agree with the member
				g.offsets(0, "export G", topic+"/0-0:7\n")
				g.offsets(1, "release G", "Kafka is behind the registry")
				(&front{t: t, etcd: g.daemon.EtcdEndpoints()[0]}).want(0, "groups describe switched -o json", `"offset": 7,`)
			}
			if name == "mixed" {
				g.register("old-1")
			}
			member := upstreamtest.Client(t, []string{g.daemon.Address()}, kgo.ConsumerGroup(name), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit())
			fetches := member.PollRecords(ctx, 1)
			if err := fetches.Err(); err != nil {
				t.Fatal(err)
			}
			if got := fetches.Records()[0].Offset; got != 7 {
				t.Errorf("the member starts at %d, want the imported 7", got)
			}
		})
	}
}

func TestZooKeeperMemberWaitsForItsOffsetsInKafka(t *testing.T) {
	parallel(t)
	g := startFronted(t)
	g.name = "away"
	g.commit(g.kafka.ListenAddrs(), 3, 4)
	fault := g.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetFetch}, Group: g.name, Err: kerr.GroupAuthorizationFailed, Count: -1})
	var session zktest.Session
	connect := func() *zktest.Client {
		nc, err := net.Dial("tcp", g.daemon.ZooKeeperAddress())
		if err != nil {
			t.Fatal(err)
		}
		c := zktest.New(t, nc)
		if code := c.Connect(session); code != zktest.OK {
			g.Fatalf("the session is lost: error %d", code)
		}
		session = c.Session
		return c
	}
	const dir = "/consumers/away/offsets/orders"
	member := connect()
	member.MkdirAll(dir)
	member.MkdirAll("/consumers/away/ids")
	member.Must(zktest.Create("/consumers/away/ids/a", "orders", zktest.Ephemeral))
	connect().Want(zktest.ConnectionLoss, zktest.GetData(dir+"/0", false))
	connect().Want(zktest.ConnectionLoss, zktest.Create(dir+"/0", "1", zktest.Persistent))
	fault.Remove()
	if got := connect().Must(zktest.GetData(dir+"/0", false)).Data; string(got) != "3" {
		g.Errorf("the member starts at %s, want 3", got)
	}
}

func TestRegistryGroupNeedsNoRightInKafka(t *testing.T) {
	parallel(t)
	g := startFronted(t)
	g.setInRegistry(3)
	g.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetFetch}, Group: g.name, Err: kerr.GroupAuthorizationFailed, Count: -1})
	member := zktest.Dial(t, g.daemon.ZooKeeperAddress())
	member.MkdirAll("/consumers/billing/ids")
	member.Must(zktest.Create("/consumers/billing/ids/a", "orders", zktest.Ephemeral))
	member.Want(zktest.NoNode, zktest.GetData("/consumers/billing/offsets/orders/1", false))
	member.Must(zktest.Create("/consumers/billing/offsets/orders/1", "1", zktest.Persistent))
}

func importDeniedTopic(g frontedGroup) {
	g.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: "secret", Err: kerr.TopicAuthorizationFailed, Count: -1})
	const lines = "/consumers/denied/offsets/secret/0:25\n/consumers/denied/offsets/lost/0:1\n"
	g.offsetsFrom(lines, 1, "import - --skip-missing --store topic", "topic secret is hidden")
	g.offsetsFrom(lines, 0, "import - --skip-missing", "topic secret is hidden", "1 offset skipped: topic lost does not exist")
	g.offsets(0, "export G", "/secret/0-0:25\n")
	g.offsets(1, "export G --skip-missing --kafka "+g.kafka.ListenAddrs()[0], "TOPIC_AUTHORIZATION_FAILED")
}

func releaseOfClassicMembers(g frontedGroup) {
	g.commit(g.kafka.ListenAddrs(), 3, 4)
	leave := g.join([]string{g.daemon.Address()})
	g.offsets(1, "release G", "members here: new-app-")
	leave()
	g.offsets(0, "release G", "clients at Kafka resume at these offsets")
	g.inKafka("[3 4], 0 members")
}

// No change leaves a hold behind, which would keep clients of Kafka out.
func resetInKafka(g frontedGroup) {
	g.commit(g.kafka.ListenAddrs(), 3)
	g.offsets(0, "reset G --to-latest --execute", "store topic")
	g.inKafka("[10 10], 0 members")
	g.offsets(0, "undo G --execute")
	g.inKafka("[3], 0 members")
	g.offsets(0, "lag G", "in the topic: lag 7")
	g.offsets(0, "export", "/consumers/reset/offsets/orders/0-0:3\n")

	g.commit([]string{g.daemon.Address()}, 4, 5)
	g.offsets(0, "reset G --shift-by -2 --execute")
	g.inKafka("[2 3], 1 members")
	g.offsets(0, "delete G --topic orders:1", "deleted 1 offset of group reset from Kafka")
	g.commit([]string{g.daemon.Address()}, 6)
	g.offsets(0, "delete G")
	g.inKafka("no group")
}

func changeBesideClientsOfKafka(g frontedGroup) {
	const named = "new-app on "
	g.commit(g.kafka.ListenAddrs(), 3, 4)
	leave := g.join(g.kafka.ListenAddrs(), kgo.ServerSideBalancer())
	g.offsets(1, "reset G --to-earliest --execute", "group has members in Kafka: "+named)
	g.offsets(1, "delete G", named)
	g.offsets(0, "import --group G --store registry --dry-run --kafka "+g.kafka.ListenAddrs()[0], "still run at this Kafka")
	g.offsetsFrom("/consumers/taken/offsets/orders/0:9\n", 1, "import -", named)
	g.offsets(0, "release G", "clients at Kafka are already using it", named)

	g.setInRegistry(5, 4)
	g.offsets(1, "migrate G", "its offsets cannot be changed: "+named, "migration unfinished, in phase registry")
	g.setInRegistry(2, 4)
	unregister := g.register("old-1")
	g.offsets(1, "migrate G", "Kafka would refuse the commits of the members here: "+named, "migration unfinished, in phase registry")
	unregister()
	g.offsets(0, "migrate G --force ahead", "phase registry -> topic")
	g.offsets(1, "migrate rollback G", "would not reach the registry: "+named)
	g.inKafka("[3 4], 1 members")
	leave()
	g.offsets(0, "migrate rollback G")
}

// The daemon's own ZooKeeper port plays that of Kafka, under a chroot.
func importFromKafkasZooKeeper(g frontedGroup) {
	conn, _, err := zk.Connect([]string{g.daemon.ZooKeeperAddress()}, 40*time.Second, zk.WithLogInfo(false))
	if err != nil {
		g.Fatal(err)
	}
	defer conn.Close()
	var create func(node, value string)
	create = func(node, value string) {
		if node == "" {
			return
		}
		create(node[:strings.LastIndex(node, "/")], "")
		if _, err := conn.Create(node, []byte(value), 0, zk.WorldACL(zk.PermAll)); err != nil && err != zk.ErrNodeExists {
			g.Fatal(err)
		}
	}
	for chroot, id := range map[string]string{"/same": frontedClusterID, "/other": "another"} {
		create(chroot+"/cluster/id", `{"version":"1","id":"`+id+`"}`)
		create(chroot+"/consumers/zookeeper/offsets/orders/3-0", "5")
		create(chroot+"/consumers/zookeeper/offsets/orders/1", "6")
		create(chroot+"/consumers/zookeeper/offsets/deleted/0", "0")
		setNode(g.T, conn, chroot+"/consumers/zookeeper/ids/old-1", "")
	}
	from := "import --group G --zookeeper " + zktest.Disguise(g, g.daemon.ZooKeeperAddress())
	g.commit(g.kafka.ListenAddrs(), 5, 9)
	g.offsets(1, from+"/same", "topic deleted does not exist in Kafka (")
	create("/same/brokers/topics/hr.pay", `{"partitions":{"0":[1]}}`)
	create("/same/consumers/in-kafka/ids", "")
	frontedGroup{g.T, "in-kafka", g.kafka, g.daemon}.commit(g.kafka.ListenAddrs(), 1)
	g.offsets(1, from+"/same --group in-kafka", "Kafka has 1 offset of it, so with offsets.storage=kafka it needs no import")
	g.offsets(1, from+"/same --group biling", "group biling: there is no such group", "Kafka shows no offsets of it either")
	g.offsets(1, from+"/wrong", "no Kafka at the path /wrong", "/same has one")

	payroll := frontedGroup{g.T, "payroll", g.kafka, g.daemon}
	create("/same/consumers/payroll/offsets/hr.pay/0", "25")
	payroll.offsets(1, from+"/same", "topic hr.pay is hidden")
	payroll.offsets(1, from+"/same --create-missing", "topic hr.pay is hidden")
	payroll.offsets(0, from+"/same --skip-missing", "topic hr.pay is hidden", "1 offset written")
	payroll.offsets(0, from+"/same --skip-missing", "1 unchanged")
	payroll.offsets(1, "migrate G", "hr.pay:0", "ACLs hide")
	if err := g.kafka.CreateTopic("hr.pay", 1, nil); err != nil {
		g.Fatal(err)
	}
	g.await("a consumer finds the offset of the topic that was hidden", func() bool {
		offset, _, _ := conn.Get("/consumers/payroll/offsets/hr.pay/0")
		return string(offset) == "25"
	})
	if dirs, _, err := conn.Children("/consumers/payroll"); fmt.Sprint(dirs) != "[ids offsets owners]" {
		g.Errorf("the imported group has %v, %v", dirs, err)
	}

	g.offsets(0, from+"/other --skip-missing --dry-run", "belongs to Kafka cluster another", "skips 11 records")
	out := g.offsets(0, from+"/same --skip-missing", "2 offsets written", "still run at this ZooKeeper", "larger offsets in Kafka for orders:1.")
	if strings.Contains(out, "--to-earliest") {
		g.Errorf("the import advises to read the same records again:\n%s", out)
	}
	g.offsets(0, "export G --store registry", "/orders/0-0:5\n", "/orders/0-1:6\n")
	if !strings.HasSuffix(out, "repeat the import before you start them at Muster, or records are read twice\n") {
		g.Errorf("the last line does not ask for another import:\n%s", out)
	}
	g.setInRegistry(10, 10)
	g.offsets(0, from+"/same --skip-missing", "may have skipped up to 9 records", "repeat this with --backwards")
	g.offsets(0, from+"/same --create-missing --store both --backwards", "topic deleted created with 1 partition")
	g.inKafka("[5 6], 0 members")
	if g.kafka.TopicInfo("deleted") == nil {
		g.Error("Kafka does not have the topic that the import has created")
	}
}

func migrateTopicWithoutLog(g frontedGroup) {
	spec := registry.TopicSpec{Name: "jobs", Partitions: 1, NoLog: true}
	if _, err := registry.CreateTopic(g.Context(), g.daemon.Registry(), "", spec, nil); err != nil {
		g.Fatal(err)
	}
	const line = "/consumers/without-log/offsets/jobs/0:9\n"
	g.offsetsFrom(line, 1, "import - --store topic", "Kafka cannot keep offsets of a topic without a log")
	g.offsetsFrom(line, 0, "import -")
	g.offsets(0, "migrate G")
	g.offsets(0, "reset G --to-offset 4711 --execute")
	g.offsets(0, "export G", "4711")
}

func changeWithoutRights(g frontedGroup) {
	g.setInRegistry(3, 4)
	g.offsets(0, "migrate G")
	g.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit, kmsg.DeleteGroups}, Group: g.name, Err: kerr.GroupAuthorizationFailed, Count: -1})
	g.offsets(1, "delete G --store topic", "Kafka denies this to the daemons' user")
	g.offsets(1, "reset G --to-earliest --execute", "Kafka denies this to the daemons' user")
	g.inKafka("[3 4], 0 members")
}

// Kafka has no coordinator while it creates its offsets topic, and after a broker has died. The
// test uses another code, because the daemon itself retries that one for some seconds.
func waitForKafkasCoordinator(g frontedGroup) {
	g.commit(g.kafka.ListenAddrs(), 3, 4)
	for _, command := range []string{"export G", "release G"} {
		fault := g.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetFetch, kmsg.DescribeGroups}, Group: g.name, Err: kerr.RequestTimedOut, Count: 2})
		g.offsets(0, command)
		fault.Remove()
	}
}

func TestOffsetsWhileKafkaIsDown(t *testing.T) {
	parallel(t)
	g := startFronted(t)
	g.setInRegistry(3, 4)
	// A running daemon would take the outage for a fail-over during the first seconds.
	g.daemon.Stop()
	g.kafka.Close()
	g.daemon = upstreamtest.Start(t, g.daemon.Config)
	g.offsets(0, "export G", "/orders/0-1:4\n")
	for _, command := range []string{"show G", "reset G --to-earliest", "delete G", "migrate G", "release G"} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			frontedGroup{t, g.name, g.kafka, g.daemon}.offsets(1, command, "Kafka", "connection refused")
		})
	}
}

func TestReleaseWithoutKafka(t *testing.T) {
	takeLive(t)
	offsetsSay(t, 1, "", "release billing", "the daemons do not run with --kafka")
	offsetsSay(t, 2, "", "release billing --force members", "want one of phase, behind")
}

// A consumer with offsets.storage=kafka writes both stores by default, and its group never migrates.
func releaseAfterDualCommit(g frontedGroup) {
	g.commit([]string{g.daemon.Address()}, 3, 4)
	g.setInRegistry(3, 5)
	g.offsets(1, "release G", "(phase)")
	g.setInRegistry(3, 4)
	g.offsets(0, "release G", "is released")
}

func statusOfMembersThatCannotMix(g frontedGroup) {
	g.setInRegistry(3, 4)
	member := zktest.Dial(g, g.daemon.ZooKeeperAddress())
	member.MkdirAll("/consumers/" + g.name + "/ids")
	member.Must(zktest.Create("/consumers/"+g.name+"/ids/pykafka", "orders", zktest.Ephemeral))
	g.offsets(0, "migrate G")
	g.offsets(0, "migrate status G", "0 Kafka clients; the group's ZooKeeper members use the strategy client-defined")
}

func migrateSeveralGroups(g frontedGroup) {
	other := frontedGroup{g.T, g.name + "-2", g.kafka, g.daemon}
	g.setInRegistry(3, 4)
	other.setInRegistry(5, 6)
	g.offsets(2, "migrate G rollback", "rollback must come before the groups")
	g.offsets(2, "migrate G G-2 --to copy", "one group")
	g.offsets(1, "migrate G G-typo G-2 G", "group several: phase registry -> topic", "group several-2: phase registry -> topic", "1 of 3 groups failed: several-typo")
	other.inKafka("[5 6], 0 members")
	list := parse[[]eachgroup.Outcome[migrate.Status]](g.T, g.offsets(0, "migrate status G G-2 -o json"))
	if len(list) != 2 || list[1].Group != other.name || list[1].Result.Phase != "topic" || list[1].Error != nil {
		g.Errorf("the status is %+v", list)
	}
	g.offsets(0, "release G G-2", "group several was not held", "group several-2 was not held")
	g.offsets(0, "migrate rollback G G-2", "group several: phase topic -> dual", "group several-2: phase topic -> dual")
}
