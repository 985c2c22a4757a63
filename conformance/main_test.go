// Package conformance runs Muster as its users do: real processes, built with the
// race detector, and clients that are not ours, kcat and etcdctl.
//
//	endtoend_test.go  the main job, through every fault that it must survive
//	rolling_test.go   a cluster of three, each of them taken away in turn
//	script_test.go    random scripts of events for members of all kinds; script_observer_test.go judges, and script_faults_test.go it
//	migration_test.go a group that is moved between the stores of offsets; migration_judge_test.go judges
//	start_test.go     how a daemon starts, refuses to start, and comes back
//	clients_test.go   stock producers and consumers
//	offsets_test.go   offsets on their way through ZooKeeper and Kafka
//	kill_test.go      the daemon is killed under commits, and while consumers look for what was committed
//	kill_produce_test.go  the daemon is killed under idempotent producers
//	disk_test.go      the disk of a coordinator is full
//	stop_test.go      owners of partitions stand past their leases with commits due
//	peers_clients_test.go  Kafka's own clients and tools, kadm, sarama and kcat keep offsets with the daemon
//	outsiders_test.go every client of others writes, and reads what every other wrote; outsiders_go_test.go, outsiders_kcat_test.go
//	                  and outsiders_programs_test.go are the clients, and outsiders_logs_test.go has them read compacted and replaced logs
//	group_test.go     stock clients share a classic group through faults; group_run_test.go drives them, group_judge_test.go judges,
//	                  and group_members_test.go, group_go_test.go and group_kcat_test.go are the clients
//	consumer_test.go  the same for consumer groups and conversions; consumer_run_test.go extends the driver
//	coordinator_rounds_test.go  64 groups go on while daemons are away; crowd_test.go runs them, and crowd_judge_test.go judges
//	coordinator_upgrade_test.go upgrade, moves between disk and etcd, and restore
//	errors_test.go    the coordinator fails as clients ask for their offsets; errors_gate_test.go holds their requests
//	offsets_readers_test.go     clients read __consumer_offsets in etcd
//	old_group_test.go consumers of Kafka 0.8.2.2 share a group with Muster's; old_group_run_test.go drives and judges them
//	old_migration_test.go  their offsets move to the topic and back; old_walk_test.go follows docs/migrate-other.md
//	upstream_guide_test.go   follows docs/migrate.md; upstream_guide_kafka_test.go upgrades its Kafka, and guide_shell_test.go
//	                  runs the commands of both guides
//	cutover_test.go   groups roll from ZooKeeper to Muster and on to Kafka; cutover_run_test.go has their pods and judges them,
//	                  and cutover_slips_test.go makes the usual mistakes; cutover_transit_test.go pauses between the steps,
//	                  and cutover_finish_test.go forgets producers
//	mirror_test.go    MirrorMaker 2 copies a group's offsets beside Muster's consumer
//	apps_test.go      Spark, Flink and other released applications move to Muster; apps_storm_test.go has Storm
//	replacement_test.go    the consumers of a running group are replaced one by one; replacement_run_test.go drives them, replacement_members_test.go
//	                  starts them, replacement_judge_test.go judges, and replacement_clients_test.go tries the other clients
//	old_tools_test.go the tools of Kafka 0.8.2.2 and zkCli; burrow_test.go reads offsets as Burrow does
//	zookeeper_suites_test.go  the suites of go-zookeeper and kazoo, which start daemons through zookeeper_shim_test.go
//	zookeeper_libraries_test.go  groups of kafka-node and pykafka
//	upstream_test.go    old clients use a real Kafka through a daemon; upstream_faults_test.go adds faults, upstream_secure_test.go logins and
//	                  refusals, and upstream_handover_test.go and upstream_roll_test.go move groups to Kafka's own clients
//	upstream_silence_test.go  a group that Kafka hides, remote storage, records without timestamps, and masked ACLs
//	upstream_skips_test.go    a lost end of a log, and a search by time that Kafka answers wrongly, skip no record
//	upstream_causes_test.go   a coordinator of Kafka that cannot write is named with its cause
//	upstream_logins_test.go  Kerberos, tokens and Java's stores towards Kafka, and a ZooKeeper with TLS; upstream_logins_setup_test.go has the servers
//	compare_test.go   the same requests at Kafka and through a daemon; compare_client_test.go sends them, and compare_kafka_test.go has the Kafka
//	login_test.go     clients with TLS, passwords and rights; login_copiers_test.go has the clients, and the other login_ files add
//	                  certificates, re-authentication, clients of 0.8 and Kafka's tools
//	workers_test.go   the examples of the manual in shell and Python go through faults
//	service_test.go   the batch service of docs/records.md writes to PostgreSQL through faults
//	counter_test.go   the sharded counter of docs/_examples is called through rolls, faults, a drain and growth
//	streams_test.go   a word count on Kafka Streams
//	transactions_test.go  jobs process each input once through faults; transactions_jobs_test.go has the jobs, transactions_run_test.go
//	                  drives and judges them, and transactions_clients_test.go tries other clients and tools
//	share_test.go     share consumers accept every record through faults; share_workers_test.go has them, share_judge_test.go judges,
//	                  share_errors_test.go gives them each error code, and share_clients_test.go tries tools and rights
//	page_test.go      the web page in a browser; page_tour_test.go runs what it shows, page_review_test.go checks that it can be read,
//	                  and page_bench_test.go measures it
//	health_test.go    what a service manager and probes see of a daemon
//
// and what those stand on, besides the module internal/testkit/rig:
//
//	main_test.go      the binary, seeds, and the short and the full run
//	process_test.go   processes: start, signal, freeze, logs
//	peers_test.go     Kafka 0.8.2.2 with its ZooKeeper, and Kafka 4.4, resolved by Maven
//	upstream_kafka_test.go  Kafka behind daemons; upstream_load_test.go runs old clients there, and upstream_judge_test.go judges
//	packages_test.go  Python and npm packages
//	wire_test.go      requests about offsets as bytes, so that nothing is retried or hidden
//	cluster_test.go   a daemon, its ports and tools
//	browser_test.go   a headless Chromium
//	three_test.go     three daemons that form one cluster
//	network_test.go   proxies that cut one of them off from etcd
//	etcdctl_test.go   the registry as etcdctl sees it, now and as it changed
//	tree_test.go      what the registry's layout says that it holds
//	lines_test.go     real text, and its way into kcat
//	traffic_test.go   what was acknowledged against what was printed, as it happens
//	output_test.go    what consumers printed, against what the registry allowed
//
// Each test has its own ports and directory, and most run in parallel. Some run
// alone: TestEndToEnd and TestRollingKills fail if a starved process loses its
// lease, the full TestCoordinatorRounds and the suites of ZooKeeper clients have short timeouts, and
// TestOutsiders and the full migrations keep all cores busy.
package conformance

import (
	"cmp"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"testing"

	"github.com/muster-io/muster/internal/testkit/rig"
)

// Nearly every file calls these functions of the rig.
var (
	soaking  = rig.Soaking
	soakOnly = rig.SoakOnly
	need     = rig.Need
	missing  = rig.Missing
	until    = rig.Until[*process]
	tail     = rig.TailOfFile
)

func TestMain(m *testing.M) {
	if client := os.Getenv(memberVariable); client != "" {
		runGoMember(client, os.Args[1:])
		return
	}
	if client := os.Getenv(copierVariable); client != "" {
		runGoCopier(client, os.Args[1])
		return
	}
	if protocol := os.Getenv(transformerVariable); protocol != "" {
		log.Fatal(franzTransformer(protocol, os.Args[1], os.Args[2], os.Args[3]))
	}
	if worker := os.Getenv(shareWorkerVariable); worker != "" {
		log.Fatal(runFranzWorker(worker))
	}
	if dir := os.Getenv(shimVariable); dir != "" {
		runShim(dir, os.Args[1:])
		return
	}
	rig.DisableResultCache()
	status := m.Run()
	if builtIn != "" {
		os.RemoveAll(builtIn)
	}
	os.Exit(status)
}

var builtIn string // directory of the binary

var binaryFlag = flag.String("binary", "", "the muster program to test, in place of a new build with the race detector")

var buildDir = sync.OnceValues(func() (_ string, err error) {
	builtIn, err = os.MkdirTemp("", "muster-conformance-bin-")
	return builtIn, err
})

// builtOnce returns a function that builds a program of the product at its first call.
func builtOnce(pkg string, race bool) func() (string, error) {
	return sync.OnceValues(func() (string, error) {
		if *binaryFlag != "" && pkg == musterPackage {
			return filepath.Abs(*binaryFlag)
		}
		dir, err := buildDir()
		if err != nil {
			return "", err
		}
		path := filepath.Join(dir, fmt.Sprint("race-", race), filepath.Base(pkg))
		cmd := exec.Command("go", "build", "-C", "..", fmt.Sprint("-race=", race), "-ldflags=-w", "-o", path, pkg)
		if out, err := cmd.CombinedOutput(); err != nil {
			return "", fmt.Errorf("%s: %w\n%s", cmd, err, out)
		}
		return path, nil
	})
}

const musterPackage = "./cmd/muster"

var (
	musterBinary      = builtOnce(musterPackage, true)
	musterWithoutRace = builtOnce(musterPackage, false)
)

// plainBinary returns the program without the race detector, for tests that the detector slows too much.
func plainBinary(b *sandbox) string {
	b.t.Helper()
	return must(b.t, musterWithoutRace)
}

// parallelUnlessSoak is t.Parallel for a test whose processes, at full size, need the whole machine.
func parallelUnlessSoak(t *testing.T) {
	if !soaking() {
		t.Parallel()
	}
}

// besideTheGate is the reason of tests whose subject another test covers in the short run.
const besideTheGate = "the gate has one test of each subject"

// shortOrFull returns the value for this kind of run.
func shortOrFull[T any](short, full T) T {
	if soaking() {
		return full
	}
	return short
}

// soakRounds returns the number of rounds, which grows with HOURS of make soak. They are
// full at 4, or without make soak.
func soakRounds(short, full int) int {
	if hours, err := strconv.Atoi(os.Getenv("SOAK_HOURS")); err == nil && soaking() {
		return max(short, full*hours/4)
	}
	return shortOrFull(short, full)
}

var seedFlag = flag.Uint64("seed", 0, "seed of scripts, migrations and kills, in place of the usual ones")

// newRandom returns a generator seeded by -seed or SEED, and logs the seed. Without them, the seed is
// fixed in the short run and new in the full one.
func newRandom(t testing.TB) *rand.Rand {
	t.Helper()
	named, err := strconv.ParseUint(cmp.Or(os.Getenv("SEED"), "0"), 10, 64)
	if err != nil {
		t.Fatalf("read SEED: %v", err)
	}
	seed := cmp.Or(*seedFlag, named, shortOrFull(1, rand.Uint64()>>16))
	t.Logf("seed %d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}
