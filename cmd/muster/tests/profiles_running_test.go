//go:build integration

package tests

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// These tests change rights and profiles under a running worker.

func TestForbiddenTopicOfAFilterWaitsForItsGrant(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	n.addWorker(t, "crawler", "crawl", "orders")
	for _, line := range []string{"topics create orders", "topics create ledger", "produce orders", "produce ledger"} {
		mustCall(t, 0, line+n.admin)
	}
	var out locked.Buffer
	stop := keepRunning(t, &out, "input", strings.Fields("consume --include .* -g crawl --from-beginning --set zookeeper.session.timeout.ms=30000"+n.as("crawler"))...)
	awaitCall(t, "offsets export crawl"+n.admin, "orders/1-0:1")
	if strings.Count(out.String(), "input\n") != 1 || !out.HasLine("claim denied", "ledger") {
		t.Fatalf("before the grant, want one record and a denial:\n%s", &out)
	}
	mustCall(t, 0, "acls create --user crawler --operation read --topic ledger"+n.admin)
	awaitCall(t, "offsets export crawl"+n.admin, "ledger/1-0:1")
	stop()
	if strings.Count(out.String(), "input\n") != 2 {
		t.Errorf("want each of two records once:\n%s", &out)
	}
}

// deniedWorker is the member z of group crawl, on the topics orders and ledger.
type deniedWorker struct {
	log       locked.Buffer
	delivered atomic.Int32
	stop      context.CancelFunc
	ended     chan struct{}
	err       error
}

// startDeniedWorker withdraws the right to read a resource while the worker handles a record of ledger.
// It returns when the commit of that record has been denied.
func (n *initialized) startDeniedWorker(t *testing.T, storage offsets.Storage, resource string) *deniedWorker {
	n.addWorker(t, "crawler", "crawl", "orders --topic ledger")
	for _, line := range []string{"topics create orders", "topics create ledger", "produce ledger"} {
		mustCall(t, 0, line+n.admin)
	}
	ctx, stop := context.WithCancel(t.Context())
	w := &deniedWorker{stop: stop, ended: make(chan struct{})}
	inHandler, finishRecord := context.WithCancel(ctx)
	defer finishRecord()
	store := n.open(t, "crawler")
	c, err := consumer.New(consumer.Config{
		Store:          store,
		Group:          "crawl",
		ID:             "z",
		Topics:         map[string]int32{"orders": 1, "ledger": 1},
		Storage:        storage,
		Dual:           new(storage == offsets.InBoth),
		Reset:          consumer.Smallest,
		CommitInterval: 50 * time.Millisecond,
		SessionTimeout: registry.MaxTTL,
		Logger:         slog.New(slog.NewTextHandler(&w.log, nil)),
	}, func(context.Context, *consumer.Record) error {
		w.delivered.Add(1)
		<-inHandler.Done()
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(w.ended)
		w.err = c.Run(ctx)
	}()
	t.Cleanup(func() { <-w.ended })

	wait.Until(t, "the handler has a record", func() bool { return w.delivered.Load() == 1 })
	mustCall(t, 0, "acls delete --operation read --user crawler "+resource+n.admin)
	wait.Until(t, "the daemon has the change", func() bool {
		_, err := store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Delete("/consumers/crawl/owners/ledger/1-9")}})
		return errors.Is(err, registry.ErrPermission)
	})
	finishRecord()
	wait.Until(t, "the commit is denied", func() bool { return w.log.Contains("commit failed") })
	return w
}

func inEachStorage(t *testing.T, test func(*testing.T, *initialized, offsets.Storage)) {
	t.Parallel()
	for _, storage := range soak.Choose([]offsets.Storage{offsets.InRegistry}, []offsets.Storage{offsets.InRegistry, offsets.InBoth, offsets.InTopic}) {
		t.Run(string(storage), func(t *testing.T) {
			parallel(t)
			test(t, startInitialized(t), storage)
		})
	}
}

func TestWithdrawnRightStopsOnlyItsTopic(t *testing.T) {
	inEachStorage(t, func(t *testing.T, n *initialized, storage offsets.Storage) {
		w := n.startDeniedWorker(t, storage, "--topic ledger")
		mustCall(t, 0, "produce orders"+n.admin)
		awaitCall(t, "offsets export crawl"+n.admin, "orders/1-0:1")
		mustCall(t, 0, "acls create --operation read --user crawler --topic ledger"+n.admin)
		awaitCall(t, "offsets export crawl"+n.admin, "ledger/1-0:1")
		w.stop()
		<-w.ended
		if w.err != nil || w.delivered.Load() != 2 {
			t.Errorf("got %d records of 2: %v\n%s", w.delivered.Load(), w.err, &w.log)
		}
	})
}

func TestDeniedCommitDoesNotBlockTheNextOwner(t *testing.T) {
	inEachStorage(t, func(t *testing.T, n *initialized, storage offsets.Storage) {
		w := n.startDeniedWorker(t, storage, "--group crawl")
		var out locked.Buffer
		keepRunning(t, &out, "input", strings.Fields("consume ledger -g crawl --id a --set zookeeper.session.timeout.ms=30000"+n.admin)...)
		<-w.ended
		if !errors.Is(w.err, registry.ErrPermission) || !w.log.HasLine("partition lost", "last commit is denied") {
			t.Errorf("the worker has ended with %v\n%s", w.err, &w.log)
		}
	})
}

func TestStopNamesADeniedCommit(t *testing.T) {
	soak.Only(t, "a member waits 5 s for the right")
	inEachStorage(t, func(t *testing.T, n *initialized, storage offsets.Storage) {
		w := n.startDeniedWorker(t, storage, "--topic ledger")
		w.stop()
		<-w.ended
		if w.err == nil || !strings.Contains(w.err.Error(), "last commit is denied") {
			t.Errorf("the worker has ended with %v\n%s", w.err, &w.log)
		}
	})
}

func TestWorkerChangesToTheProfileOfAnotherUser(t *testing.T) {
	soak.Only(t, "files are read every 5 s, and a session must expire")
	for _, former := range []string{"admin", "shopper"} {
		t.Run(former, func(t *testing.T) {
			parallel(t)
			n := startInitialized(t)
			n.addWorker(t, "shopper", "crawl", "orders")
			n.addWorker(t, "crawler", "crawl", "orders")
			mustCall(t, 0, "topics create orders"+n.admin)
			mustCall(t, 0, "produce orders"+n.admin)
			files, profile := filesBelow(t, n.dir), t.TempDir()+"/worker.profile"
			write(t, profile, files[former+".profile"])
			var out locked.Buffer
			keepRunning(t, &out, "input", strings.Fields("consume orders -g crawl --from-beginning --profile "+profile)...)

			write(t, profile, files["crawler.profile"])
			wait.For(t, func() string {
				_, since, _ := strings.Cut(out.String(), "using the replaced profile")
				return unless(strings.Contains(since, "msg=registered"), "the member has not joined again:", &out)
			})
			mustCall(t, 0, "profiles revoke shopper"+n.admin)
			mustCall(t, 0, "produce orders"+n.admin)
			awaitCall(t, "offsets export crawl"+n.admin, "orders/1-0:2")
		})
	}
}
