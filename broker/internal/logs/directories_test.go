package logs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/retrylog"
)

func ownCluster() string { return "own" }

// Of what was put aside only that is removed later which did not come back, and nothing
// else is said. The log of another topic of the same name is not taken for it.
func TestStraysThatCameBack(t *testing.T) {
	var said bytes.Buffer
	d := newDirectories(t.TempDir(), slog.New(slog.NewTextHandler(&said, nil)), ownCluster, nil)
	first, second := uuid.New(), uuid.New()
	make := func(id uuid.UUID) {
		t.Helper()
		if err := storage.EnsureIdentity(storage.OS{}, d.partition("t", 0), storage.TopicID(id)); err != nil {
			t.Fatal(err)
		}
		d.markOwn("t", 0)
	}
	is := func(want uuid.UUID) {
		t.Helper()
		got := d.topicID("t", 0)
		if want == uuid.Nil && got != "" || want != uuid.Nil && got != want.String() {
			t.Fatalf("the log is that of %q, want %s", got, want)
		}
	}
	aside := func() {
		t.Helper()
		if err := d.setAside("t", 0, Vanished); err != nil {
			t.Fatal(err)
		}
		is(uuid.Nil)
	}
	back := func(id uuid.UUID) {
		t.Helper()
		if _, err := d.restoreStray("t", 0, id); err != nil {
			t.Fatal(err)
		}
	}
	make(first)
	aside()
	make(second)
	back(first) // there is a log
	is(second)
	aside()
	back(uuid.New())
	is(uuid.Nil)
	back(second)
	is(second)
	if err := d.expireStrays(time.Now().Add(strayRetention - time.Minute)); err != nil || strings.Contains(said.String(), "is removed") {
		t.Fatalf("%v: %s", err, said.String())
	}
	if err := d.expireStrays(time.Now().Add(strayRetention + time.Minute)); err != nil {
		t.Fatal(err)
	}
	if n := strings.Count(said.String(), "stray log is removed"); n != 1 {
		t.Errorf("said %d times that a log is removed:\n%s", n, said.String())
	}
	is(second)
	aside()
	back(first)
	is(uuid.Nil)
	back(second)
	is(second)
}

// A registry that has lost its keys is no reason to remove anything for good.
func TestStraysOfAWipedRegistryStay(t *testing.T) {
	var trust error
	d := newDirectories(t.TempDir(), slog.New(slog.DiscardHandler), ownCluster, func(context.Context) error { return trust })
	if err := storage.EnsureIdentity(storage.OS{}, d.partition("t", 0), storage.TopicID(uuid.New())); err != nil {
		t.Fatal(err)
	}
	d.markOwn("t", 0)
	if err := d.setAside("t", 0, Vanished); err != nil {
		t.Fatal(err)
	}
	later := time.Now().Add(strayRetention + time.Minute)
	for _, trust = range []error{errors.New("no cluster id"), nil} {
		d.sweep(t.Context(), later)
		names, err := readNames(d.stray())
		if err != nil || (len(names) == 1) != (trust != nil) {
			t.Errorf("with a registry that is trusted or not (%v) %d are left, error %v", trust, len(names), err)
		}
	}
}

func TestStraysThatCannotBeRemovedAreReported(t *testing.T) {
	d := newDirectories(t.TempDir(), slog.New(slog.DiscardHandler), ownCluster, func(context.Context) error { return nil })
	if err := storage.EnsureIdentity(storage.OS{}, d.partition("t", 0), storage.TopicID(uuid.New())); err != nil {
		t.Fatal(err)
	}
	d.markOwn("t", 0)
	// A file takes the place of the directory to which strays move.
	if err := errors.Join(d.setAside("t", 0, Vanished), os.WriteFile(d.deleting(), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	now := time.Now().Add(strayRetention + time.Minute)
	d.sweep(t.Context(), now)
	now = now.Add(retrylog.Limit)
	d.sweep(t.Context(), now)
	if got := fmt.Sprint(d.failures.Lasting(now)); !strings.Contains(got, "removing stray logs keeps failing") {
		t.Errorf("the report is %s", got)
	}
	if err := os.Remove(d.deleting()); err != nil {
		t.Fatal(err)
	}
	if done := d.sweep(t.Context(), now); !done || len(d.failures.Lasting(now)) > 0 {
		t.Errorf("after the mend, the sweep returns %t, and the report is %v", done, d.failures.Lasting(now))
	}
}

// A log without a mark was last served by Muster 0.9, or by Kafka.
func TestForeignLogsStayUntilTheyAreDeleted(t *testing.T) {
	path := t.TempDir()
	open := func(cluster string) *directories {
		return newDirectories(path, slog.New(slog.DiscardHandler), func() string { return cluster }, func(context.Context) error { return nil })
	}
	for topic, cluster := range map[string]string{"deleted": "own", "other": "another", "unmarked": ""} {
		d := open(cluster)
		if err := storage.EnsureIdentity(storage.OS{}, d.partition(topic, 0), storage.TopicID(uuid.New())); err != nil {
			t.Fatal(err)
		}
		if cluster != "" {
			d.markOwn(topic, 0)
		}
	}
	var d *directories
	for range 2 { // the second start finds them in stray/
		d = open("own")
		if err := d.setAsideStrays(func(string, int32, uuid.UUID) bool { return true }); err != nil {
			t.Fatal(err)
		}
		d.sweep(t.Context(), time.Now().Add(1000*strayRetention))
		names, err := readNames(d.stray())
		if err != nil || len(names) != 2 || !slices.EqualFunc(d.foreignTopics(), names, strings.HasPrefix) || !strings.HasPrefix(names[0], "other-0.") {
			t.Fatalf("stray/ has %v, %v, and the report has %v", names, err, d.foreignTopics())
		}
	}
	if err := os.RemoveAll(d.stray()); err != nil || len(d.foreignTopics()) > 0 {
		t.Errorf("after their deletion the report has %v, %v", d.foreignTopics(), err)
	}
}

func TestOnlyTheLogsOfDeletedTopicsExpire(t *testing.T) {
	for name, c := range map[string]struct {
		mark    string
		known   Known
		expires bool
	}{
		"deleted":                         {"own 7\n", Known{To: 7}, true},
		"deleted after a restore":         {"own 7\n", Known{From: 5, To: 9}, true},
		"deleted under Muster 0.10":       {"own\n", Known{}, true},
		"orphaned by a backup":            {"own 7\n", Known{From: 100}, false},
		"orphaned, and then a restart":    {"own 7\n", Known{From: 100, To: 120}, false},
		"orphaned by a snapshot of etcd":  {"own 7\n", Known{To: 6}, false},
		"orphaned under Muster 0.10":      {"own\n", Known{From: 100}, false},
		"of a cluster with a longer name": {"owner 7\n", Known{To: 7}, false},
		"with a mark that is cut off":     {"own 7", Known{To: 80}, false},
	} {
		path := t.TempDir()
		start := func(known Known) *directories {
			d := newDirectories(path, slog.New(slog.DiscardHandler), ownCluster, func(context.Context) error { return nil })
			d.known = known
			if err := d.setAsideStrays(func(string, int32, uuid.UUID) bool { return true }); err != nil {
				t.Fatal(err)
			}
			return d
		}
		dir := filepath.Join(path, "logs", "t-0")
		if err := errors.Join(storage.EnsureIdentity(storage.OS{}, dir, storage.TopicID(uuid.New())), os.WriteFile(filepath.Join(dir, clusterFile), []byte(c.mark), 0o600)); err != nil {
			t.Fatal(err)
		}
		if reported := start(c.known).foreignTopics(); (len(reported) == 0) != c.expires {
			t.Errorf("%s: the report has %v", name, reported)
		}
		d := start(Known{To: 1000}) // nothing tells of the restore any more
		d.sweep(t.Context(), time.Now().Add(1000*strayRetention))
		if left, err := readNames(d.stray()); err != nil || (len(left) == 0) != c.expires {
			t.Errorf("%s: stray/ has %v, error %v", name, left, err)
		}
	}
}

// Without a revision, the log would expire after a snapshot of etcd from before the upgrade.
func TestMarkOfMuster010GetsARevision(t *testing.T) {
	d := newDirectories(t.TempDir(), slog.New(slog.DiscardHandler), ownCluster, nil)
	d.known.To = 9
	mark := filepath.Join(d.partition("t", 0), clusterFile)
	if err := errors.Join(os.MkdirAll(filepath.Dir(mark), 0o700), os.WriteFile(mark, []byte("own\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	d.markOwn("t", 0)
	if got, err := os.ReadFile(mark); string(got) != "own 9\n" {
		t.Errorf("the mark is %q, error %v", got, err)
	}
}

func TestReportOfForeignLogsHasEachTopicOnce(t *testing.T) {
	d := newDirectories(t.TempDir(), slog.New(slog.DiscardHandler), ownCluster, nil)
	id := uuid.New()
	for _, name := range []string{"__consumer_offsets-0.1", "young-0.1", "young-2.1", "young-10.1"} {
		if err := storage.EnsureIdentity(storage.OS{}, filepath.Join(d.stray(), name), storage.TopicID(id)); err != nil {
			t.Fatal(err)
		}
	}
	want := []string{
		fmt.Sprintf("young-0.1 and 2 more (topic id %s, at least 11 partitions)", id),
		fmt.Sprintf("__consumer_offsets-0.1 (topic id %s, at least 1 partition)", id),
	}
	if err := d.findStrays(); err != nil || !slices.Equal(d.foreignTopics(), want) {
		t.Errorf("the report has %q, error %v", d.foreignTopics(), err)
	}
}
