package tests

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// Orders and the audit store the name of the host, so these archives were written under unshare -u, on a host named example.
var release57e01f48 = newArchivedRelease("57e01f48")

// TestReleasedOrders has today's members obey the release's pauses and drains, and then ends them.
func TestReleasedOrders(t *testing.T) {
	a := release57e01f48.unpack(t, "orders", (*archived).writeOrders)
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	a.checkOrders()
}

// TestReleasedScheduledBackup restores the backup that the release's daemon has written by itself.
func TestReleasedScheduledBackup(t *testing.T) {
	a := release57e01f48.unpack(t, "orders", (*archived).writeOrders)
	data, released := filepath.Join(a.dir, "muster"), a.newestBackup()
	checked := mustCall(t, 0, "registry restore -o json --check "+released)
	a.wantRecorded("check.json", strings.ReplaceAll(checked, a.dir+"/", ""))
	a.must(os.RemoveAll(filepath.Join(data, "etcd")))
	a.run(fmt.Sprintf("recover --wait 0 --data-dir %s --backup %s --listen %s --etcd-listen-client %s --etcd-listen-peer http://%s",
		data, released, a.address, a.etcd, daemontest.Address(t)), "")
	a.serveWith("--data-dir", data, "--backup-interval", "1s", "--backup-keep", "1000")
	a.checkOrders()

	mustCall(t, 0, "offsets delete shop --etcd-endpoints "+a.etcd)
	mustCall(t, 0, "offsets import "+released+" --group shop --etcd-endpoints "+a.etcd, "2 offsets written")

	// A second recovery so soon jumps beyond the clock.
	younger := filepath.Join(a.dir, "younger.backup")
	mustCall(t, 0, "registry backup "+younger+" --etcd-endpoints "+a.etcd)
	mustCall(t, 0, "recover --wait 0 --data-dir "+t.TempDir()+" --backup "+younger, "fencing tokens are now ahead of the clock")

	// The schedule goes on with the release's serial numbers.
	wait.Until(t, "another backup", func() bool { return a.newestBackup() != released })
	mustCall(t, 0, "registry restore --check "+a.newestBackup())
}

// newestBackup returns the file with the highest serial number, or "".
func (a *archived) newestBackup() string {
	files, err := filepath.Glob(filepath.Join(a.dir, "muster/backups/*.backup"))
	a.must(err)
	return slices.Max(append(files, ""))
}

// startWorker starts a member of group crawl.
func (a *archived) startWorker(id string) (stop func()) {
	worker := a.command("run --group crawl --topic shards --session-timeout 60s --id " + id + " -- sleep 1000")
	worker.Stderr = a.Output()
	a.must(worker.Start())
	return func() { a.must(worker.Process.Signal(syscall.SIGTERM), worker.Wait()) }
}

func (a *archived) checkOrders() {
	a.Helper()
	etcd := " --etcd-endpoints " + a.etcd
	defer a.startWorker("web-1")()
	a.await("registry ls /consumers/crawl/ids", "web-1")
	defer a.startWorker("web-2")()
	for _, partition := range []string{"0", "2", "3"} {
		a.await("groups owner crawl --topic shards:"+partition, "web-2")
	}
	mustCall(a, 1, "groups owner crawl --topic shards:1"+etcd, "it is paused")
	for _, text := range []string{"bad-row", "leaking", "kernel", "node-b", "@example"} {
		a.await("groups describe crawl", text)
	}
	mustCall(a, 0, "groups drain crawl web-1 --undo"+etcd, "ended the drain of member web-1")
	mustCall(a, 0, "groups drain crawl --host node-b --undo"+etcd, "ended the drain of host node-b")
	mustCall(a, 0, "groups resume crawl --topic shards:1"+etcd, "resumed")
	a.await("groups owner crawl --topic shards:1", "web-1")

	// The whole group shop is paused, except for one partition.
	const consume = "consume orders --group shop -e --set zookeeper.session.timeout.ms=60000"
	if out := mustCall(a, 1, consume+etcd, "paused partitions were not read: orders:1"); out != "second of 0\n" {
		a.Errorf("during the pause, the group reads %q", out)
	}
	mustCall(a, 0, "groups resume shop"+etcd)
	if out := mustCall(a, 0, consume+etcd); out != "second of 1\n" {
		a.Errorf("after the pause, the group reads %q", out)
	}
}

func (a *archived) writeOrders() {
	a.Chdir(a.dir) // the daemon is to know no absolute path
	a.serveWith("--data-dir", "muster", "--backup-interval", "1s", "--backup-keep", "2")
	a.run("topics create shards --partitions 4", "")
	a.run("topics create orders --partitions 2 --config retention.ms=-1", "")
	for _, p := range []string{"0", "1"} {
		a.run("produce orders --partition "+p, "first of "+p+"\nsecond of "+p+"\n")
	}
	a.run("offsets import - --group shop --store registry", "orders,0,1\norders,1,1\n")
	stopFirst, stopSecond := a.startWorker("web-1"), a.startWorker("web-2")
	a.await("groups owner crawl --topic shards:0", "web-1")
	a.await("groups owner crawl --topic shards:3", "web-2")
	for _, order := range []string{
		"pause shop --reason audit",
		"resume shop --topic orders:0",
		"pause crawl --topic shards:1 --reason bad-row",
		"drain crawl web-1 --reason leaking",
		"drain crawl --host node-b --reason kernel",
	} {
		a.run("groups "+order, "")
	}
	stopFirst()
	stopSecond()
	for range 2 { // the first may have begun before the last order
		former := a.newestBackup()
		wait.Until(a, "another backup", func() bool { return a.newestBackup() != former })
	}
	a.kill()
	a.record("check.json", "registry restore -o json --check muster/backups/"+filepath.Base(a.newestBackup()))
}

// TestReleasedAcceptedFindings goes on with a cut-over in which an operator has accepted findings.
func TestReleasedAcceptedFindings(t *testing.T) {
	a := release57e01f48.unpack(t, "accepted", (*archived).writeAccepted)
	a.serveCutover(daemontest.Address(t))
	etcd := " --etcd-endpoints " + a.etcd
	a.wantRecorded("accepted.json", mustCall(t, 0, "cutover accept -o json"+etcd, "replayed", "expected", "retired"))

	// The release has counted these takes as losses, although they had no consumers. With consumers, its verdicts stand.
	mustCall(t, 0, "cutover verify unaccepted"+etcd, "1 move: 1 intact")
	mustCall(t, 1, "cutover finish"+etcd, "group unaccepted has offsets that have left the log")
	a.pretendTakesHadConsumers()
	a.wantRecorded("moves.json", mustCall(t, 1, "cutover verify -o json"+etcd))
	mustCall(t, 1, "cutover verify unaccepted"+etcd)
	mustCall(t, 0, "cutover verify beyond"+etcd, "2 of them accepted")
	mustCall(t, 0, "cutover verify former"+etcd, "0 with a gap")
	for group, what := range map[string]string{"beyond": "--finding may-have-skipped", "former": "--former-topic orders"} {
		mustCall(t, 0, "cutover accept --undo "+what+" "+group+etcd)
		mustCall(t, 1, "cutover verify "+group+etcd)
	}
}

// pretendTakesHadConsumers changes both the stored takes and the release's output about them.
func (a *archived) pretendTakesHadConsumers() {
	st, err := etcdclient.Open(a.ctx, etcdclient.Options{Endpoints: []string{a.etcd}})
	a.must(err)
	defer st.Close()
	kvs, _, err := registry.List(a.ctx, st, cutoverKeys.Dir(cutover.DirMoves), 0)
	a.must(err)
	started := strings.NewReplacer(`"idle"`, `"started"`).Replace
	for _, kv := range kvs {
		plant(a.T, st, kv.Key, started(string(kv.Value)), 0)
	}
	write(a, filepath.Join(a.dir, "moves.json"), started(a.readFile("moves.json")))
}

func (a *archived) writeAccepted() {
	old, kafka := a.serveCutover("127.0.0.1:9493"), a.kafkaClient()
	a.record("cluster-id", "registry get /cluster/id")
	a.run("topics create orders --config retention.ms=-1", "")
	a.run("produce orders", strings.Repeat("record\n", 10))
	for _, group := range []string{"beyond", "former", "unaccepted"} {
		setOld(old, "/consumers/"+group+"/offsets/orders/0", "15")
		a.run("cutover take "+group, "")
		a.awaitOffset(kafka, group, "15 muster-copy:CLUSTER:15")
	}
	a.run("cutover accept --finding may-have-skipped --reason replayed beyond", "")
	a.run("cutover accept --finding offset-outside-log --reason expected beyond", "")
	a.run("cutover accept --former-topic orders --reason retired former", "")
	a.record("accepted.json", "cutover accept -o json")
	a.record("moves.json", "cutover verify -o json")
}

// wantRecorded requires all that the release has printed into a file. Later releases may add fields.
func (a *archived) wantRecorded(file, output string) {
	a.Helper()
	if recorded := a.readFile(file); !extendsJSON(parse[any](a.T, output), parse[any](a.T, recorded)) {
		a.Errorf("the output is\n%s\nand the release has printed\n%s", output, recorded)
	}
}

// extendsJSON reports whether got equals want, except for further fields in its objects.
func extendsJSON(got, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		object, isObject := got.(map[string]any)
		for name, value := range want {
			if field, has := object[name]; !has || !extendsJSON(field, value) {
				return false
			}
		}
		return isObject
	case []any:
		list, isList := got.([]any)
		return isList && slices.EqualFunc(list, want, extendsJSON)
	}
	return got == want
}
