package logs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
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
		if err != nil || len(names) != 2 || !slices.Equal(d.foreignNames(), names) || !strings.HasPrefix(names[0], "other-0.") {
			t.Fatalf("stray/ has %v, %v, and the report has %v", names, err, d.foreignNames())
		}
	}
	if err := os.RemoveAll(d.stray()); err != nil || len(d.foreignNames()) > 0 {
		t.Errorf("after their deletion the report has %v, %v", d.foreignNames(), err)
	}
}
