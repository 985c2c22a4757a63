//go:build integration

package tests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/restoretest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// outliver is a consumer and a watcher that run through all restores of a test.
type outliver struct {
	t      *testing.T
	mu     sync.Mutex
	tokens map[string][]int64 // of each delivery, by value
	paths  map[string]bool    // that the watcher has told of
}

func startOutliver(t *testing.T, st registry.Store) *outliver {
	o := &outliver{t: t, tokens: map[string][]int64{}, paths: map[string]bool{}}
	c, err := consumer.New(consumer.Config{Store: st, Group: "g", Topics: map[string]int32{"t": 1}, Reset: consumer.Smallest, SessionTimeout: daemontest.Timeout},
		func(_ context.Context, r *consumer.Record) error {
			o.mu.Lock()
			defer o.mu.Unlock()
			o.tokens[string(r.Value)] = append(o.tokens[string(r.Value)], r.Token())
			return nil
		})
	must(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	watching := make(chan struct{})
	work.Go(func() { _ = c.Run(ctx) }) // an early end shows as a record that is not read
	work.Go(func() {
		_ = (&doctor.Follower{Store: st, Started: func(int64) { close(watching) }}).Follow(ctx, func(_ time.Time, l doctor.Line) bool {
			o.mu.Lock()
			defer o.mu.Unlock()
			o.paths[l.Path] = true
			return true
		})
	})
	<-watching
	o.t.Cleanup(func() { cancel(); work.Wait() })
	return o
}

// reads waits until the value has been delivered so often, and returns the last token.
func (o *outliver) reads(value string, times int) (token int64) {
	o.t.Helper()
	wait.For(o.t, func() string {
		o.mu.Lock()
		defer o.mu.Unlock()
		if list := o.tokens[value]; len(list) >= times {
			token = list[len(list)-1]
			return ""
		}
		return fmt.Sprintf("%q is not read %d times: %v", value, times, o.tokens)
	})
	return token
}

func (o *outliver) sees(path string) {
	o.t.Helper()
	wait.For(o.t, func() string {
		o.mu.Lock()
		defer o.mu.Unlock()
		if o.paths[path] {
			return ""
		}
		return "the watcher has not told of " + path
	})
}

// One backup is restored twice by Recover, and then through a temporary daemon, which sets the
// revision back.
func TestRestoreInPlace(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.Listen = daemontest.Address(t)
	d := daemontest.Start(t, cfg)
	t.Cleanup(func() { d.Close() }) // after the consumer has left
	st := openStore(t, d)
	must(t, createTopic(t, st, registry.TopicSpec{Name: "t", Partitions: 1, ReplicationFactor: 1}))
	var backup strings.Builder
	_, err := registry.Backup(t.Context(), st, "", &backup)
	must(t, err)
	restore := func(want string) {
		t.Helper()
		cfg.RecoveryWait.For = registry.NoWait
		if _, err := broker.Recover(t.Context(), cfg, strings.NewReader(backup.String())); (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Fatalf("error %v, want %q", err, want)
		}
	}
	restart := func() { // daemontest would close the daemon before the consumer has left
		d, err = broker.Start(t.Context(), cfg)
		must(t, err)
	}
	dir := filepath.Join(cfg.DataDir, "etcd")
	o := startOutliver(t, st)
	produce(t, producer(t, d), "t", 0, "0")
	token := o.reads("0", 1)
	restore("in use by another daemon")
	for _, value := range []string{"1", "2"} {
		must(t, d.Close())
		restore("has etcd data")
		must(t, os.RemoveAll(dir))
		if got := startError(t, cfg); !strings.Contains(got, "is empty") || !strings.Contains(got, "muster recover --backup FILE") {
			t.Error(got)
		}
		restore("")
		restart()
		produce(t, producer(t, d), "t", 0, value)
		o.reads(value, 1)
		wait.For(t, func() string { // the former owner may have delivered it, before it knew
			if now := o.reads(value, 1); now <= token {
				return fmt.Sprintf("token %d follows %d", now, token)
			}
			return ""
		})
		token = o.reads(value, 1)
	}

	must(t, d.Close())
	must(t, os.RemoveAll(dir))
	temporary := cfg
	temporary.DataDir, temporary.Root, temporary.Listen = daemontest.Dir(t), "/none", "127.0.0.1:0"
	d = daemontest.Start(t, temporary)
	_, err = restoretest.Unguarded(t.Context(), openStore(t, d), "", strings.NewReader(backup.String()))
	must(t, errors.Join(err, d.Close(), os.Rename(filepath.Join(temporary.DataDir, "etcd"), dir)))
	restart()
	group := registry.Root("").Group("g")
	produce(t, producer(t, d), "t", 0, "3")
	wait.For(t, func() string {
		if o.reads("3", 1) > token/2 {
			return "the consumer has no token of the new etcd"
		}
		return ""
	})
	o.mu.Lock()
	times := len(o.tokens["0"])
	o.mu.Unlock()
	reset := group.Reset(registry.Partition{Topic: "t", Home: 1})
	put(t, openStore(t, d), reset, `{"version":1,"offset":"0","timestamp":"1","by":"test"}`)
	o.reads("0", times+1)
	put(t, openStore(t, d), "/config/topics/seen", `{"version":1,"config":{}}`)
	o.sees("/config/topics/seen")
}

func TestOlderBackupLowersNoToken(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.RecoveryWait.For = registry.NoWait
	var backups []string
	var token int64
	for _, restored := range []int{0, 1, 0} {
		d := daemontest.Start(t, cfg)
		var backup strings.Builder
		h, err := registry.Backup(t.Context(), openStore(t, d), "", &backup)
		must(t, errors.Join(err, d.Close(), os.RemoveAll(filepath.Join(cfg.DataDir, "etcd"))))
		backups, token = append(backups, backup.String()), h.Revision
		r, err := broker.Recover(t.Context(), cfg, strings.NewReader(backups[restored]))
		if err != nil || r.Revision <= token {
			t.Fatalf("backup %d: revision %d follows %d; error %v", restored, r.Revision, token, err)
		}
	}
}

func TestDaemonOutlivesTheRestoreOfAnExternalEtcd(t *testing.T) {
	t.Parallel()
	outer := daemontest.Start(t, config(t))
	st, root := openStore(t, outer), registry.Root("/muster")
	cfg := config(t)
	cfg.ID, cfg.Etcd, cfg.Root = 7, etcdclient.Options{Endpoints: outer.EtcdEndpoints()}, root
	d := daemontest.Start(t, cfg)
	produce(t, producer(t, d, kgo.AllowAutoTopicCreation()), "t", 0, "before")
	var backup strings.Builder
	_, err := registry.Backup(t.Context(), st, root, &backup)
	must(t, err)
	_, err = st.Txn(t.Context(), registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: root.Prefix(), Prefix: true}}})
	must(t, err)
	select {
	case err = <-d.Failed():
	case <-time.After(patience):
	}
	if !errors.Is(err, broker.ErrRestored) {
		t.Fatalf("the daemon fails with %v", err)
	}
	must(t, d.Close())
	cfg.AwaitRestore = true
	cfg.Waiting = func(error) {
		_, err := restoretest.Unguarded(t.Context(), st, root, strings.NewReader(backup.String()))
		must(t, err)
	}
	if offset := produce(t, producer(t, daemontest.Start(t, cfg)), "t", 0, "after"); offset != 1 {
		t.Errorf("the next record has offset %d", offset)
	}
}
