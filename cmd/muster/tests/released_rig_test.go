package tests

import (
	"archive/tar"
	"bufio"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

// archived is a daemon's process, of the release or of this version.
type archived struct {
	*testing.T
	ctx                             context.Context
	binary, dir                     string
	etcd, address, login, zookeeper string
	kafka                           string // the address of the Kafka of --kafka
	kill                            func()
}

func packArchive(t *testing.T, dir, archive string) {
	// etcd reserves zeros in its WAL file, and as many in a .tmp file for the next one.
	const pack = `cp -a --sparse=always "$0" "$0.sparse" &&
		tar -c -C "$0.sparse" --sparse --exclude='*.tmp' --exclude=reserve --sort=name --owner=0 --group=0 --numeric-owner . | gzip -9n >"$1"`
	if out, err := exec.Command("sh", "-c", pack, dir, archive).CombinedOutput(); err != nil {
		t.Fatal(err, string(out))
	}
}

func newArchived(t *testing.T, binary, dir string) *archived {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	return &archived{T: t, ctx: ctx, binary: binary, dir: dir,
		etcd: "http://" + daemontest.Address(t), address: daemontest.Address(t), login: daemontest.Address(t), zookeeper: daemontest.Address(t)}
}

func startArchived(t *testing.T, binary, dir, kind string) *archived {
	a := newArchived(t, binary, dir)
	// Retention is a century, so that the archives do not expire.
	server := a.command("server --session-timeout 60s --offsets-retention-minutes 52560000 --offsets-topic-num-partitions 2 --group-initial-rebalance-delay-ms 0 --acls enforce")
	server.Args = append(server.Args, "--data-dir", filepath.Join(dir, "muster"), "--listen", a.address, "--zookeeper-listen", a.zookeeper,
		"--listener", "LOGIN=SASL_PLAINTEXT://"+a.login, "--etcd-listen-client", a.etcd, "--etcd-listen-peer", "http://"+daemontest.Address(t))
	if kind == "kafka" {
		server.Args = append(server.Args, "--kafka", a.startKafka())
	}
	a.serve(server)
	return a
}

// startKafka returns the address of a fake Kafka whose data is in the archive.
func (a *archived) startKafka() string {
	a.kafka = upstreamtest.Kafka(a, kfake.NumBrokers(1), kfake.DataDir(filepath.Join(a.dir, "kafka")),
		kfake.BrokerConfigs(map[string]string{"offsets.retention.minutes": "52560000"})).ListenAddrs()[0]
	return a.kafka
}

// serve starts the daemon, and waits until it is ready.
func (a *archived) serve(server *exec.Cmd) {
	server.Stderr = a.Output()
	out, err := server.StdoutPipe()
	a.must(err, server.Start())
	a.kill = sync.OnceFunc(func() { server.Process.Kill(); server.Wait() })
	a.Cleanup(a.kill)
	_, err = bufio.NewReader(out).ReadString('\n')
	a.must(err)
}

func (a *archived) must(errs ...error) {
	a.Helper()
	if err := errors.Join(errs...); err != nil {
		a.Fatal(err)
	}
}

func (a *archived) command(words string) *exec.Cmd {
	cmd := exec.CommandContext(a.ctx, a.binary, strings.Fields(words)...)
	cmd.Env = append(os.Environ(), asMuster+"=1", "MUSTER_ETCD_ENDPOINTS="+a.etcd)
	return cmd
}

// run runs a command, which must succeed and print all of the parts.
func (a *archived) run(words, stdin string, parts ...string) {
	a.Helper()
	cmd := a.command(words)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err != nil || slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(string(out), p) }) {
		a.Fatalf("%s: %v; want %q in:\n%s", words, err, parts, out)
	}
}

func (a *archived) client(opts ...kgo.Opt) *kgo.Client {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.OffsetCommit.Int16(), 9) // later versions want the topic's id
	versions.SetMaxKeyVersion(kmsg.TxnOffsetCommit.Int16(), 5)
	return upstreamtest.Client(a, []string{a.address}, append(opts, kgo.MaxVersions(versions), kgo.FetchMaxWait(100*time.Millisecond), kgo.WithContext(a.ctx))...)
}

func (a *archived) connectZooKeeper(session zktest.Session) *zktest.Client {
	conn, err := net.Dial("tcp", a.zookeeper)
	a.must(err)
	zk := zktest.New(a, conn)
	if code := zk.Connect(session); code != zktest.OK {
		a.Fatalf("the ZooKeeper session got error %d", code)
	}
	zk.KeepAlive()
	return zk
}

// unpackArchive extracts a .tar.gz into a temporary directory.
func unpackArchive(t *testing.T, name string) (dir string) {
	t.Helper()
	check := func(err error) {
		if err != nil {
			t.Fatalf("unpack %s: %v", name, err)
		}
	}
	file, err := os.Open(name)
	check(err)
	defer file.Close()
	unzipped, err := gzip.NewReader(file)
	check(err)
	dir = daemontest.Dir(t)
	for archive := tar.NewReader(unzipped); ; {
		h, err := archive.Next()
		if err == io.EOF {
			return dir
		}
		check(err)
		path := filepath.Join(dir, h.Name)
		if h.Typeflag == tar.TypeDir {
			check(os.MkdirAll(path, 0o700))
			continue
		}
		out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, h.FileInfo().Mode())
		check(err)
		_, err = io.Copy(out, archive)
		check(errors.Join(err, out.Close()))
	}
}

// An archivedRelease has archives that stand for data that users have. Never write them with a newer binary.
type archivedRelease struct {
	commit string
	writer *string // the path of the release's binary, if the archives are to be written
}

func newArchivedRelease(commit string) archivedRelease {
	return archivedRelease{commit, flag.String("write-"+commit, "", "write the archives of that commit with this `binary` of it; needs GNU tar")}
}

// unpack returns a directory with what the release's binary left after write and kill -9.
func (r archivedRelease) unpack(t *testing.T, name string, write func(*archived)) *archived {
	archive := "testdata/data-" + r.commit + "-" + name + ".tar.gz"
	if *r.writer != "" {
		dir := t.TempDir()
		t.Run("write", func(t *testing.T) {
			a := newArchived(t, *r.writer, dir)
			a.address = "127.0.0.1:9492" // no other test draws it
			write(a)
		})
		packArchive(t, dir, archive)
	}
	parallel(t)
	return newArchived(t, os.Args[0], unpackArchive(t, archive))
}

// serveWith starts the daemon at a's addresses.
func (a *archived) serveWith(flags ...string) {
	scheme, _, _ := strings.Cut(a.etcd, ":")
	peer := scheme + "://" + daemontest.Address(a)
	server := a.command("server --session-timeout 60s --offsets-retention-minutes 52560000 --offsets-topic-num-partitions 2")
	server.Args = append(server.Args, "--listen", a.address, "--advertise", a.address,
		"--etcd-listen-client", a.etcd, "--etcd-listen-peer", peer, "--etcd-initial-cluster", "muster-1="+peer)
	server.Args = append(server.Args, flags...)
	a.serve(server)
}

// await runs a command until it prints a text, whatever its status and spacing.
func (a *archived) await(words, text string) {
	a.Helper()
	wait.For(a, func() string {
		out, _ := a.command(words).CombinedOutput()
		if strings.Contains(strings.Join(strings.Fields(string(out)), " "), text) {
			return ""
		}
		return words + " lacks " + text + ":\n" + string(out)
	})
}

// serveCutover starts the daemon with --zookeeper-from, and returns a client of the old ZooKeeper.
// A chroot at a second daemon, which listens at address, stands in for that.
func (a *archived) serveCutover(address string) *zktest.Client {
	second := newArchived(a.T, a.binary, a.dir)
	second.address = address
	second.serveWith("--data-dir", filepath.Join(a.dir, "zookeeper"), "--zookeeper-listen", second.zookeeper)
	old := second.connectZooKeeper(zktest.Session{TimeoutMs: 60_000})
	for path, value := range map[string]string{"/cluster/id": `{"version":"1","id":"kfake"}`, "/brokers/ids/0": "{}",
		"/brokers/topics/orders": `{"partitions":{"0":[0]}}`} {
		setOld(old, path, value)
	}
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"), "--zookeeper-listen", a.zookeeper,
		"--kafka", a.startKafka(), "--zookeeper-from", zktest.Disguise(a, second.zookeeper)+"/old")
	return old
}

func setOld(old *zktest.Client, path, value string) {
	old.MkdirAll("/old" + path)
	old.Must(zktest.SetData("/old"+path, value, -1))
}

// record keeps in the archive what a command of the release prints, whatever its status.
func (a *archived) record(file, words string) {
	out, _ := a.command(words).Output()
	write(a, filepath.Join(a.dir, file), string(out))
}

func (a *archived) readFile(name string) string {
	a.Helper()
	data, err := os.ReadFile(filepath.Join(a.dir, name))
	a.must(err)
	return string(data)
}

// namingTopics limits a client to the requests that need no ids of topics.
var namingTopics = kgo.MaxVersions(kversion.V2_8_0())

// kafkaClient returns a client that goes straight to Kafka, so it sees the marks.
func (a *archived) kafkaClient() *kgo.Client {
	return upstreamtest.Client(a, []string{a.kafka}, namingTopics)
}

// awaitOffset waits for a group's offset and its metadata. CLUSTER stands for the id that the release gave the cluster.
// A mark is given in the plain form that the release wrote, and must come to be encoded.
func (a *archived) awaitOffset(client *kgo.Client, group, want string) {
	a.Helper()
	want = strings.ReplaceAll(want, "CLUSTER", strings.TrimSpace(a.readFile("cluster-id")))
	if offset, mark, marked := strings.Cut(want, " "); marked {
		want = offset + " " + private.EncodeMark(mark)
	}
	wait.For(a, func() string {
		res, err := (&kmsg.OffsetFetchRequest{Group: group,
			Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "orders", Partitions: []int32{0}}}}).RequestWith(a.ctx, client)
		if err != nil || len(res.Topics) == 0 {
			return fmt.Sprintf("no offsets of group %s: %v", group, err)
		}
		p := res.Topics[0].Partitions[0]
		got := fmt.Sprint(p.Offset)
		if p.Metadata != nil && *p.Metadata != "" {
			got += " " + *p.Metadata
		}
		return unless(got == want, "group", group, "has", got, "instead of", want)
	})
}

var recordFrom = flag.String("record", "", "make TestReleasedOutput record the daemon and the tools of this `binary`; it takes two minutes")

func testedCommand(ctx context.Context, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, cmp.Or(*recordFrom, os.Args[0]), args...)
	cmd.Env = append(os.Environ(), asMuster+"=1")
	return cmd
}

// commitsByName omits the versions of OffsetCommit that want a topic's id.
func commitsByName() *kversion.Versions {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(int16(kmsg.OffsetCommit), 9)
	return versions
}

// expiredLeases is a Store whose leases are long over, so that a Doctor waits for none.
type expiredLeases struct{ registry.Store }

func (expiredLeases) Remaining(context.Context, registry.LeaseID) (time.Duration, error) {
	return -time.Hour, nil
}
