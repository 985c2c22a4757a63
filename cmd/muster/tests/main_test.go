package tests

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// live is a daemon with its etcd, both real, shared by the tests that need one;
// each has a root of its own where it plants something.
var live struct {
	turn   sync.Mutex // see takeLive
	daemon *broker.Daemon
	store  registry.Store
}

func TestMain(m *testing.M) {
	if os.Getenv(asMuster) != "" {
		app.Main()
		return
	}
	if config := os.Getenv(asWorker); config != "" {
		fmt.Fprintln(os.Stderr, runGoWorker(config))
		os.Exit(1)
	}
	if slices.Contains(os.Args, "-test.fuzzworker") { // it needs no daemon, and has only a second to answer
		m.Run()
		return
	}
	soak.SetParallel(1000)  // the function parallel sets the limit
	debug.SetGCPercent(300) // daemons that start and stop leave much garbage
	cfg := daemontest.Defaults(func(c *broker.Config) {
		c.SessionTimeout = registry.MaxTTL
		c.OffsetsTopicPartitions = 3
		c.GroupInitialRebalanceDelay = time.Millisecond
		c.OffsetsCommitTimeout = daemontest.Timeout
	})
	err := daemontest.Share(cfg, func(d *broker.Daemon) {
		store, err := etcdclient.Open(context.Background(), etcdclient.Options{Endpoints: d.EtcdEndpoints()})
		if err != nil {
			panic(err)
		}
		defer store.Close()
		live.daemon, live.store = d, store
		m.Run()
	})
	if err != nil {
		panic(err)
	}
}

// slots bounds the open files of the daemons in this process, and the load on the machine.
var slots = make(chan struct{}, slotCount())

func slotCount() int {
	if race.Enabled {
		return 2 // more daemons would starve each other
	}
	return 6
}

// parallel is t.Parallel with a wait for a slot. The few tests that wait long for real timers call
// t.Parallel instead. They thus start first, which the testing package cannot arrange.
func parallel(t *testing.T) {
	t.Parallel()
	slots <- struct{}{}
	t.Cleanup(func() { <-slots })
}

// parallelUnlessSoak is t.Parallel for a test whose processes, at full size, would starve the other tests.
func parallelUnlessSoak(t *testing.T) {
	if !soak.Enabled() {
		t.Parallel()
	}
}

// asMuster in the environment has the test binary be the command itself, for tests
// with processes that are stopped and killed. It does not begin with MUSTER_, because
// muster demo hides such variables from its children.
const asMuster = "TEST_AS_MUSTER"

// takeLive returns the store for a parallel test that uses the daemon's own root. Such tests take turns.
func takeLive(t *testing.T) registry.Store {
	t.Helper()
	t.Parallel()
	live.turn.Lock()
	t.Cleanup(live.turn.Unlock)
	return live.store
}

// daemonConfig has a small offsets topic, because each partition costs files and syncs.
func daemonConfig(t *testing.T) broker.Config {
	cfg := daemontest.Config(t)
	cfg.SessionTimeout = registry.MaxTTL
	cfg.OffsetsTopicPartitions = 3
	return cfg
}

// startDaemon starts a daemon for one test, and connects to its etcd.
func startDaemon(t *testing.T, cfg broker.Config) (*broker.Daemon, *etcdclient.Store) {
	t.Helper()
	d := daemontest.Start(t, cfg)
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: d.EtcdEndpoints()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	return d, st
}

// spawn runs a command in a process of its own, which costs several times as much as feed.
func spawn(t testing.TB, stdin string, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	var out, errOut bytes.Buffer
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, os.Args[0], args...)
	cmd.Env = append(os.Environ(), asMuster+"=1", "GORACE=atexit_sleep_ms=1 halt_on_error=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &errOut
	if err := cmd.Run(); cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return cmd.ProcessState.ExitCode(), out.String(), errOut.String()
}

// ask runs a client command against the live daemon's etcd.
func ask(t *testing.T, stdin string, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	return feed(t, stdin, append(args, "--etcd-endpoints", live.daemon.EtcdEndpoints()[0])...)
}

// withDefaults puts those pairs of a flag and its value before args whose flag args lacks.
func withDefaults(args []string, defaults ...string) (all []string) {
	for pair := range slices.Chunk(defaults, 2) {
		if !slices.ContainsFunc(args, func(arg string) bool { return arg == pair[0] || strings.HasPrefix(arg, pair[0]+"=") }) {
			all = append(all, pair...)
		}
	}
	return append(all, args...)
}

func parse[T any](t *testing.T, text string) (v T) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%v in %q", err, text)
	}
	return v
}

func plant(t *testing.T, st registry.Store, key, value string, lease registry.LeaseID) {
	t.Helper()
	if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), lease)}}); err != nil {
		t.Fatal(err)
	}
}

// keptAlive is a lease of a process that lives and does nothing. No pause of the machine
// ends it.
func keptAlive(t *testing.T, st registry.Store) *registry.Session {
	t.Helper()
	return keptAliveFor(t, st, registry.MaxTTL)
}

// keptAliveFor is keptAlive for a test that waits until a lease would have run out.
func keptAliveFor(t *testing.T, st registry.Store, ttl time.Duration) *registry.Session {
	t.Helper()
	s, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{TTL: ttl})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		if err := s.Close(ctx); err != nil {
			t.Error(err)
		}
	})
	return s
}

func call(t *testing.T, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	return feed(t, "", args...)
}

// feed runs a command in this process, except muster run. That one starts its own program as a
// watchdog, and may kill all descendants of its process, which here belong to other tests.
func feed(t testing.TB, stdin string, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	if slices.Contains(args, "run") && slices.Contains(args, "--") {
		return spawn(t, stdin, args...)
	}
	var out, errOut locked.Buffer
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	status = app.Run(ctx, append([]string{"muster"}, args...), strings.NewReader(stdin), &out, &errOut)
	return status, out.String(), errOut.String()
}

func write(t testing.TB, file, content string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

// unless returns what a wait still misses: nothing if it is done, and otherwise its state.
func unless(done bool, state ...any) string {
	if done {
		return ""
	}
	return fmt.Sprintln(state...)
}

func wants(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s: %q, want %q", what, got, want)
	}
}

func says(t *testing.T, out string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(out, part) {
			t.Errorf("%q is not in\n%s", part, out)
		}
	}
}

func awaitCall(t *testing.T, line, text string) {
	t.Helper()
	wait.For(t, func() string {
		_, stdout, stderr := call(t, strings.Fields(line)...)
		return unless(strings.Contains(stdout+stderr, text), line, "lacks", text, "in", stdout, stderr)
	})
}

// flagsNote precedes the flags that a suggested command lacks.
const flagsNote = "to reach this cluster, a command needs"

// atDefaultEndpoint returns output as a reader of the manual sees it, whose etcd has the default address.
func atDefaultEndpoint(output string) string {
	output = regexp.MustCompile(` --etcd-endpoints http://127\.0\.0\.1:\d+`).ReplaceAllString(output, "")
	return regexp.MustCompile(`(?m)^\(`+flagsNote+`\)\n| \(`+flagsNote+`\)`).ReplaceAllString(output, "")
}
