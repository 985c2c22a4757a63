//go:build integration

package tests

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/isolate"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// smallDisk repeats the test in a mount namespace. There it returns an empty file system
// of 200 MB; in the parent it returns "".
func smallDisk(t *testing.T) string {
	t.Helper()
	if !isolate.Run(t, &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}, GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}}) {
		return ""
	}
	dir := t.TempDir()
	if err := syscall.Mount("none", dir, "tmpfs", 0, "size=200m"); err != nil {
		t.Skip("cannot mount a tmpfs:", err)
	}
	t.Cleanup(func() { must(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	return dir
}

// fill grows the file "foreign" until the disk is full.
func fill(t *testing.T, dir string) {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(dir, "foreign"), os.O_WRONLY|os.O_CREATE, 0o600)
	must(t, err)
	defer f.Close()
	for {
		var s syscall.Statfs_t
		info, err := f.Stat()
		must(t, errors.Join(err, syscall.Statfs(dir, &s)))
		n := int64(s.Bavail) * int64(s.Bsize)
		if n <= 0 {
			return
		}
		if err := syscall.Fallocate(int(f.Fd()), 0, info.Size(), min(n, 8<<20)); err != syscall.ENOSPC && err != syscall.EINTR {
			must(t, err)
		}
	}
}

// deleteAllRecords empties partition 0 of a topic.
func deleteAllRecords(t *testing.T, d *broker.Daemon, topic string) {
	t.Helper()
	res := dial(t, d).ask(&kmsg.DeleteRecordsRequest{TimeoutMillis: 30_000, Topics: []kmsg.DeleteRecordsRequestTopic{
		{Topic: topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: -1}}}}}).(*kmsg.DeleteRecordsResponse)
	if code := res.Topics[0].Partitions[0].ErrorCode; code != 0 {
		t.Fatalf("DeleteRecords: code %d", code)
	}
}

func commitsTo(t *testing.T, d *broker.Daemon, topic string) {
	t.Helper()
	coordinated(t, d, "g")
	s := dial(t, d)
	wait.For(t, func() string { // the coordinator may still be loading
		if code := s.commit(2, "g", at{topic: topic, offset: 1})[topic+"-0"]; code != 0 {
			return fmt.Sprint("commit: code ", code)
		}
		return ""
	})
}

func TestTopicsFillTheDisk(t *testing.T) {
	dir := smallDisk(t)
	if dir == "" {
		return
	}
	var log locked.Buffer
	d := daemontest.Start(t, withHTTP(t, func(c *broker.Config) { c.DataDir, c.Logger = dir, slog.New(slog.NewTextHandler(&log, nil)) }))
	st := openStore(t, d)
	create(t, st, "orders", 1, 1)
	k, value := producer(t, d, kgo.ProducerBatchCompression(kgo.NoCompression())), make([]byte, 900_000)
	var sent sync.WaitGroup
	for range 130 { // about 100 fit
		sent.Add(1)
		k.Produce(t.Context(), &kgo.Record{Topic: "orders", Value: value}, func(_ *kgo.Record, err error) {
			defer sent.Done()
			if err != nil && t.Context().Err() == nil {
				t.Error(err)
			}
		})
	}
	showing(t, d.HTTPAddress(), map[string]float64{"muster_disk_full": 1, "muster_disk_usable_bytes": 0})
	probed(t, d.HTTPAddress(), "/readyz?verbose", http.StatusOK, "disk: full")
	res := dial(t, d).ask(&kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: new("orders")}}}).(*kmsg.MetadataResponse)
	if leader := res.Topics[0].Partitions[0].Leader; leader != 1 {
		t.Errorf("a log that can be read has the leader %d", leader)
	}
	put(t, st, "/key", "value")
	commitsTo(t, d, "orders")
	deleteAllRecords(t, d, "orders")
	sent.Wait()
	if said := log.String(); strings.Count(said, "disk is full") != 1 || strings.Count(said, "disk has room again") != 1 || strings.Contains(said, "no room") {
		t.Error(said)
	}
}

func TestAnotherProcessFillsTheDisk(t *testing.T) {
	dir := smallDisk(t)
	if dir == "" {
		return
	}
	cfg := withHTTP(t, func(c *broker.Config) { c.DataDir, c.OffsetsTopicPartitions = dir, 2 })
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	for _, name := range []string{"orders", "old"} {
		create(t, st, name, 1, 1)
		produce(t, producer(t, d), name, 0, "kept")
	}
	wait.For(t, func() string {
		if _, err := os.Stat(filepath.Join(dir, "etcd/member/wal/1.tmp")); err != nil {
			return err.Error()
		}
		return ""
	})
	fill(t, dir)
	commitsTo(t, d, "orders")

	// These writes take etcd through a raft snapshot and into its next WAL segment.
	fill(t, dir)
	write := registry.Txn{Then: []registry.Op{registry.Put("/key", make([]byte, 200), 0)}, Else: []registry.Op{registry.Put("/key", make([]byte, 1300), 0)}}
	var writers sync.WaitGroup
	for range 50 {
		writers.Go(func() {
			for range 110 {
				if _, err := st.Txn(t.Context(), write); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	writers.Wait()
	must(t, errors.Join(st.Close(), d.Close()))

	fill(t, dir)
	d = daemontest.Start(t, cfg)
	must(t, fetchCode(t, newClient(t, d, kgo.MaxVersions(fetch11())), "orders", 0, 0))
	fill(t, dir)
	deleteAllRecords(t, d, "orders")
	deleteTopic(t, openStore(t, d), "old")
	without(t, dir, "logs", "old")

	must(t, os.Remove(filepath.Join(dir, "foreign")))
	if offset := produce(t, producer(t, d), "orders", 0, "more"); offset != 1 {
		t.Errorf("offset %d, want 1", offset)
	}
	showing(t, d.HTTPAddress(), map[string]float64{"muster_disk_full": 0, "muster_disk_reserve_bytes": 200 << 20 * 3 / 16})
}

func TestGroupsCommitAtTheLimitOfOpenFiles(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 160, Max: 160})) // 80 logs, and 10 internal ones
	cfg := withHTTP(t, func(c *broker.Config) { c.OffsetsTopicPartitions = 12 })
	d := daemontest.Start(t, cfg)
	a := requests(t, d)
	res := a.create(topic("refused", 79))[0]
	a.is("create", res.ErrorCode, kerr.PolicyViolation, res.ErrorMessage, "can open 78 more partitions, not 79")
	res = a.create(topic("small", 1))[0]
	a.is("create", res.ErrorCode, nil, res.ErrorMessage, "")
	grown := answer[*kmsg.CreatePartitionsResponse](a, &kmsg.CreatePartitionsRequest{TimeoutMillis: 30_000,
		Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "small", Count: 79}}}).Topics[0]
	a.is("grow", grown.ErrorCode, kerr.PolicyViolation, grown.ErrorMessage, "can open 77 more partitions, not 78")

	create(t, openStore(t, d), "Wide", 100, 1) // sorts before __consumer_offsets
	shown(t, d, "Wide")
	commitsTo(t, d, "Wide")
	must(t, d.Close())
	cfg.OffsetsTopicPartitions = 1 // the topic's real size counts
	d = daemontest.Start(t, cfg)
	commitsTo(t, d, "Wide")
	showing(t, d.HTTPAddress(), map[string]float64{"muster_ready": 1, "muster_partitions_open": 90, "muster_partitions_failed": 23})
}

func TestLogsThatHadNoFilesAreNotLost(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 160, Max: 1000})) // 80 logs
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "wide", 100, 1)
	produce(t, producer(t, d), "wide", 0, "kept")
	must(t, d.Close())

	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 1000, Max: 1000}))
	said := &locked.Buffer{}
	cfg.Logger = slog.New(slog.NewTextHandler(said, nil))
	d = daemontest.Start(t, cfg)
	if first := produce(t, producer(t, d), "wide", 99, "first"); first != 0 {
		t.Errorf("the first record has the offset %d", first)
	}
	wantNoLoss(t, openStore(t, d), said)
}
