package tests

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/internal/testkit/zktest"
)

// A zooKeeperPort is a session at a daemon's port.
type zooKeeperPort struct {
	*testing.T
	*zk.Conn
}

func dialPort(t *testing.T, address string) zooKeeperPort {
	conn, _, err := zk.Connect([]string{address}, 40*time.Second, zk.WithLogInfo(false))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	return zooKeeperPort{t, conn}
}

// spoutNode is as storm-kafka 1.2.3 writes it.
func spoutNode(topic string, partition, offset int) string {
	return fmt.Sprintf(`{"topology":{"name":"count","id":"0f3c"},"offset":%d,"partition":%d,"broker":{"port":9092,"host":"kafka1"},"topic":%q}`, offset, partition, topic)
}

func (p zooKeeperPort) commit(path string, partition, offset int) {
	p.Helper()
	setNode(p.T, p.Conn, fmt.Sprint(path, "/partition_", partition), spoutNode("orders", partition, offset))
}

// await waits until a spout would read this offset.
func (p zooKeeperPort) await(path string, partition, offset int) {
	p.Helper()
	wait.Until(p.T, fmt.Sprintf("%s has offset %d for partition %d", path, offset, partition), func() bool {
		value, _, _ := p.Get(fmt.Sprint(path, "/partition_", partition))
		return string(value) == spoutNode("orders", partition, offset)
	})
}

func TestSpoutsMoveToMusterAndOnToKafka(t *testing.T) {
	parallel(t)
	// Spouts are outside the chroot, so the old ZooKeeper is another daemon's port.
	cfg := daemontest.Config(t)
	cfg.ZooKeeperListen = "127.0.0.1:0"
	standIn := daemontest.Start(t, cfg)
	old := dialPort(t, standIn.ZooKeeperAddress())
	e := oldEstate{frontedGroup: startFronted(t), conn: old.Conn, address: zktest.Disguise(t, standIn.ZooKeeperAddress()) + oldChroot}
	here := dialPort(t, e.daemon.ZooKeeperAddress())
	// Only a spout that has started after a copy may overwrite it.
	newSpout := func() zooKeeperPort { return dialPort(t, e.daemon.ZooKeeperAddress()) }
	e.set("/cluster/id", `{"version":"1","id":"`+frontedClusterID+`"}`)
	e.set("/brokers/topics/orders", `{"topic_id":"x","partitions":{"0":[1],"1":[1]}}`)
	const clicks, inChroot, inGroups = "/kafkastorm/clicks", "/old/consumers/audit", "/consumers/50%+off"
	old.commit(clicks, 0, 3)
	old.commit(clicks, 1, 4)
	old.commit(inChroot, 1, 7)
	old.commit(inGroups, 0, 1)
	setNode(t, old.Conn, "/transactional/words/user/partition_0/17", `{"offset":1,"nextOffset":2}`)
	spouts := func(status int, want ...string) {
		t.Helper()
		var got []string
		for _, s := range parse[survey.Result](t, e.muster(status, "cutover status -o json ZK ETCD")).Spouts {
			got = append(got, fmt.Sprint(s.Path, " ", s.At, " ", s.Topology, s.Topics, s.Partitions))
		}
		if !slices.Equal(got, want) {
			t.Errorf("spouts %q, want %q", got, want)
		}
	}

	spouts(1, inGroups+" zookeeper count[orders] 1", clicks+" zookeeper count[orders] 2", inChroot+" zookeeper count[orders] 1")
	e.rows(1, "ZK") // no spout is taken for a group
	e.muster(1, "cutover status ZK", "muster cutover copy-spout "+clicks+" --zookeeper "+e.address, "needed by 3 spouts of Storm", "also has /transactional, which")
	e.muster(0, "offsets import ZK ETCD", "not imported: the offsets of Storm's spout "+clicks, "spout "+inChroot, "also has /transactional")
	e.muster(1, "offsets import --group clicks ZK ETCD", "the id of a spout of Storm; copy its offsets with muster cutover copy-spout "+clicks)
	e.muster(1, "offsets import --group clicks --spout "+clicks+" ETCD", "run muster cutover copy-spout "+clicks)

	e.muster(2, "cutover copy-spout clicks ZK ETCD", "want its path")
	e.muster(2, "cutover copy-spout "+clicks+" ETCD", "name the ZooKeeper")
	e.muster(1, "cutover copy-spout "+clicks+" /kafkastorm ZK ETCD", "no offsets of a spout at /kafkastorm;")
	e.muster(1, "cutover copy-spout "+clicks+" ZK --etcd-endpoints "+standIn.EtcdEndpoints()[0], "the daemons have no --kafka")
	e.muster(0, "cutover copy-spout "+clicks+" ZK ETCD --dry-run", "2 offsets would be written")
	e.muster(0, "cutover copy-spout "+clicks+"/ "+inChroot+" "+inGroups+" ZK ETCD", "2 offsets written")
	here.await(clicks, 0, 3)
	here.await(inChroot, 1, 7)
	here.await(inGroups, 0, 1)
	spouts(0, inGroups+" muster count[orders] 1", clicks+" muster count[orders] 2", inChroot+" muster count[orders] 1")

	// The topology was still running in ZooKeeper, and another has run ahead at Muster.
	old.commit(clicks, 0, 5)
	newSpout().commit(clicks, 1, 9)
	spouts(1, inGroups+" muster count[orders] 1", clicks+" zookeeper count[orders] 2", inChroot+" muster count[orders] 1")
	e.muster(0, "cutover copy-spout "+clicks+" ZK ETCD", "1 offset written, 0 unchanged, 1 kept", "skipped up to 5 records")
	here.await(clicks, 1, 9)
	e.muster(0, "cutover copy-spout "+clicks+" ZK ETCD --backwards", "1 offset written, 1 unchanged, 0 kept")
	here.await(clicks, 1, 4)

	newSpout().commit(clicks, 1, 6)
	e.muster(2, "offsets import --spout "+clicks+" ETCD", "needs one --group")
	e.muster(0, "offsets import --spout "+clicks+" --group clicks ETCD", "2 offsets written")
	e.group("clicks").inKafka("[5 6], 0 members")
	e.muster(0, "offsets import --spout "+inChroot+" --group audit ETCD", "committed nothing for orders:0")
	e.group("audit").inKafka("[0 7], 0 members")

	setNode(t, old.Conn, clicks+"/partition_1", "damaged")
	e.muster(1, "cutover copy-spout "+clicks+" ZK ETCD", `partition_1: "damaged" is not a spout's offset`)
	e.set("/cluster/id", `{"version":"1","id":"another"}`)
	e.muster(1, "cutover copy-spout "+inChroot+" ZK ETCD", "belongs to another Kafka")
}
