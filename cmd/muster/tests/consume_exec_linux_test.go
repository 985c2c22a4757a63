//go:build integration

package tests

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/registry"
)

// execGroup is the group g of muster consume --exec, with a daemon of its own and the topic t.
type execGroup struct {
	*runGroup
	store registry.Store
	at    string
}

// newExecGroup writes the same lines to each partition.
func newExecGroup(t *testing.T, partitions int, lines string) *execGroup {
	parallel(t)
	d, st := startDaemon(t, daemonConfig(t))
	g := &execGroup{&runGroup{t: t, journal: filepath.Join(t.TempDir(), "journal")}, st, " --etcd-endpoints " + d.EtcdEndpoints()[0]}
	t.Cleanup(func() { g.eventually("processes are left behind", func() bool { return len(g.processes()) == 0 }) })
	mustCall(t, 0, fmt.Sprint("topics create t --partitions ", partitions, g.at))
	for p := range partitions {
		if status, _, stderr := feed(t, lines, strings.Fields(fmt.Sprint("produce t --partition ", p, g.at))...); status != 0 {
			t.Fatal(stderr)
		}
	}
	return g
}

func (g *execGroup) consumeWith(prepare func(*exec.Cmd), flags string, more ...string) *member {
	if !strings.Contains(flags, "session.timeout.ms") {
		flags += " --set zookeeper.session.timeout.ms=60000"
	}
	args := strings.Fields("consume t -g g --from-beginning " + flags + g.at)
	return (&member{g: g.runGroup}).start(prepare, append(args, more...)...)
}

func (g *execGroup) consume(flags, script string) *member {
	return g.consumeWith(func(*exec.Cmd) {}, flags, "--exec", script)
}

func (g *execGroup) wantCommitted(want int64) {
	g.t.Helper()
	if sum := g.committed(); sum != want {
		g.t.Errorf("%d records are committed, want %d", sum, want)
	}
}

// finish waits for the exit status 0, and returns the sorted lines of stdout.
func (m *member) finish() []string {
	m.g.t.Helper()
	if status := m.wait(); status != 0 {
		m.g.t.Errorf("exit status %d", status)
	}
	return slices.Sorted(strings.Lines(m.out.String()))
}

func (m *member) awaitText(text string) {
	m.g.t.Helper()
	m.g.eventually("no output has "+text, func() bool { return m.out.Contains(text) || m.err.Contains(text) })
}

func TestExecGetsItsBatchAndVariables(t *testing.T) {
	g := newExecGroup(t, 1, "a\n$(b)\nc\n")
	got := g.consume("-e --batch 2 --batch-wait 1h --id me -f %o=%s,", `echo "{topic} $MUSTER_MEMBER $MUSTER_TOPIC $MUSTER_PARTITION/$MUSTER_PARTITIONS $MUSTER_OFFSET $(cat /dev/stdin)"`).finish()
	if want := []string{"{topic} me t 0/1 0 0=a,1=$(b),\n", "{topic} me t 0/1 2 2=c,\n"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	g.wantCommitted(3)
}

func TestExecCommitsOnlyTheCountedRecords(t *testing.T) {
	g := newExecGroup(t, 3, strings.Repeat("x\n", 10))
	var all []string
	// Each run is in the next phase of a migration, and its first command fails.
	for i, step := range []struct {
		flags string
		want  int
		then  string
	}{{"-c 7", 7, "offsets migrate g"}, {"-c 9", 9, "offsets migrate advance g"}, {"-e", 14, "groups describe g"}} {
		got := g.consume(step.flags+` --batch 4 --batch-wait 0 --streams 3 -f %p:%o\n`, fmt.Sprintf("! mkdir $JOURNAL.%d 2>/dev/null && cat", i)).finish()
		if len(got) != step.want {
			t.Errorf("%s: %q", step.flags, got)
		}
		all = append(all, got...)
		mustCall(t, 0, step.then+g.at)
	}
	slices.Sort(all)
	if len(slices.Compact(all)) != 30 {
		t.Errorf("not each record once: %q", all)
	}
}

func TestExecFailuresHoldUpOnlyTheirPartitions(t *testing.T) {
	g := newExecGroup(t, 5, strings.Repeat(strings.Repeat("x", 499_999)+"\n", 3))
	m := g.consume("--batch 3 --batch-wait 1h", `case $MUSTER_PARTITION in
		0) cat >/dev/null; exit 3;;
		1) cat >/dev/null; kill -9 $$;;
		2) ;;
		3) head -c 1499999 >/dev/null;;
		4) wc -l;;
		esac`)
	for _, text := range []string{"exit status 3", "signal: killed", "left 1500000 of 1500000 bytes", "left 1 of 1500000 bytes"} {
		m.awaitText(text)
	}
	if tree := mustCall(t, 0, "registry tree /consumers/g/ids"+g.at); !strings.Contains(tree, `"batch_wait_ms":"3600000","batch_records":"3"`) {
		t.Errorf("the registration does not state the wait for a batch:\n%s", tree)
	}
	g.eventually("status does not name the failure", func() bool {
		_, stdout, _ := call(t, strings.Fields("status"+g.at)...)
		return strings.Contains(stdout, "at offset 0: batch of offsets 0 to 2: exit status 3") && m.out.Contains("3")
	})
	for _, view := range []string{"status", "groups describe g", "doctor"} {
		g.eventually(view+" does not show the whole batch", func() bool {
			_, stdout, _ := call(t, strings.Fields(view+g.at)...)
			return strings.Contains(stdout, "--partition 0 --offset 0 -c 3 -e -o json") && strings.Contains(stdout, "--batch 1")
		})
	}
	mustCall(t, 0, "offsets reset g --topic t:0 --to-offset 3 --execute"+g.at)
	m.stopWith(syscall.SIGTERM)
	g.wantCommitted(6)
}

// heldCommand runs until the test lets it end. It would take a signal for a success.
const heldCommand = `trap 'echo signalled; exit 0' TERM INT; cat >/dev/null; echo running; until [ -e $JOURNAL ]; do sleep 0.02; done`

func TestExecFinishesOnlyRunningCommandsAtAStop(t *testing.T) {
	g := newExecGroup(t, 4, "a\nb\n")
	m := g.consume("--batch 1 --streams 2 --grace 1h", heldCommand)
	m.awaitText("running\nrunning\n")
	m.signal(syscall.SIGTERM)
	m.awaitText("partition revoked") // one that waited for a stream
	write(t, g.journal, "")
	if got := m.finish(); len(got) != 2 {
		t.Errorf("the commands printed %q", got)
	}
	g.wantCommitted(2)
}

func TestExecCommitsNothingAfterTheGrace(t *testing.T) {
	g := newExecGroup(t, 2, "a\n")
	m := g.consume("--batch 1 --grace 100ms", heldCommand)
	m.awaitText("running")
	mustCall(t, 0, "groups pause g"+g.at)
	m.awaitText("the command was killed")
	m.signal(syscall.SIGTERM)
	if got := m.finish(); len(got) != 1 {
		t.Errorf("the commands printed %q", got)
	}
	g.wantCommitted(0)
}

func TestExecPromisesNoRetryAtAStop(t *testing.T) {
	m := newExecGroup(t, 1, "a\n").consume("--batch 1 --grace 100ms", heldCommand)
	m.awaitText("running")
	m.signal(syscall.SIGTERM)
	m.finish()
	if !m.err.HasLine("next owner gets the records", "--grace", "--batch") || m.err.Contains("handler failed, trying again") {
		t.Errorf("the log: %s", &m.err)
	}
}

func TestExecBlamesItsCommandAtTheTimeout(t *testing.T) {
	m := newExecGroup(t, 1, "a\n").consume("-e --batch 1 --timeout 6s", "./nope")
	if status := m.wait(); status != 1 || !m.err.HasLine("gave up", "waiting for the command of --exec to succeed: exit status 127") {
		t.Errorf("exit status %d: %s", status, &m.err)
	}
}

func TestExecStopsBackgroundProcessesBeforeTheNextBatch(t *testing.T) {
	g := newExecGroup(t, 1, "a\nb\nc\n")
	m := g.consume("-e --batch 1 --grace 100ms", `kill -0 $(cat $JOURNAL) 2>/dev/null && echo overlap; cat; trap '' TERM; setsid sleep 600 & echo $! >$JOURNAL`)
	if got := m.finish(); len(got) != 3 {
		t.Errorf("the commands printed %q", got)
	}
	g.wantCommitted(3)
}

func TestExecEndsBeforeItsOwnership(t *testing.T) {
	for name, flags := range map[string]string{"killed": "", "frozen": "--set zookeeper.session.timeout.ms=8000", "watchdog": ""} {
		t.Run(name, func(t *testing.T) {
			g := newExecGroup(t, 1, "a\n")
			m := g.consume("--batch 1 "+flags, `cat >/dev/null; mkdir $JOURNAL || exit 1; setsid sleep 600 & echo $! running; wait`)
			m.awaitText("running")
			stray, _ := strconv.Atoi(strings.Fields(m.out.String())[0])
			ids, _, err := registry.List(t.Context(), g.store, registry.Root("").Group("g").IDs(), 0)
			if err != nil || len(ids) != 1 {
				t.Fatal(ids, err)
			}
			if rec, _ := registry.ParseConsumer(ids[0]); rec.Notice != "" {
				t.Error("a daemon watches the member, and would revoke its lease ahead of the watchdog")
			}
			switch name {
			case "killed":
				m.signal(syscall.SIGKILL)
			case "frozen":
				m.signal(syscall.SIGSTOP)
			case "watchdog":
				_ = syscall.Kill(m.watchdog(), syscall.SIGKILL)
				m.awaitText("exit status 1") // the batch has come again
				m.stopWith(syscall.SIGTERM)
			}
			next := g.consume("-c 1", fmt.Sprintf(`cat; grep -s 'sleep) [RSD]' /proc/%d/stat; true`, stray))
			if got := next.finish(); !slices.Equal(got, []string{"a\n"}) {
				t.Errorf("the next owner's command printed %q", got)
			}
		})
	}
}

func TestExecRefusesWrongUse(t *testing.T) {
	for flags, want := range map[string]string{
		"--exec cat":                  "needs --group",
		"-g g --batch 5":              "needs --exec",
		"-g g --exec=":                "want a shell command",
		"-g g --exec cat --batch 0":   "want at least 1",
		"-g g --exec cat --grace=-1s": "want 0 or more",
		"-g g --exec cat --set auto.commit.enable=false": "cannot have",
	} {
		mustCall(t, 2, "consume t "+flags+" --etcd-endpoints "+live.daemon.EtcdEndpoints()[0], want)
	}
}

func TestCommandsWarnOfOutputThatNobodyRead(t *testing.T) {
	g := newExecGroup(t, 1, "abc\n")
	mustCall(t, 0, "topics create shards --no-log"+g.at)
	for _, read := range []int{1, 4} {
		for _, args := range [][]string{
			append(strings.Fields(fmt.Sprint("consume t --from-beginning -g exec-", read, g.at)), "--exec", "cat >/dev/null; echo abc"), // in one write
			append(strings.Fields(fmt.Sprint("run -t shards --checkpoints -g run-", read, g.at)), "--", "sh", "-c", "echo 1 >&3; echo abc; exec sleep 600"),
		} {
			r, w, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			m := (&member{g: g.runGroup}).start(func(cmd *exec.Cmd) { cmd.Stdout = w }, args...)
			w.Close()
			if _, err := r.Read(make([]byte, read)); err != nil {
				t.Fatal(err)
			}
			r.Close()
			if status := m.wait(); status != map[string]int{"consume": 0, "run": 1}[args[0]] {
				t.Errorf("%s: exit status %d", args[0], status)
			}
			if warned := m.err.HasLine("warning: the pipe's reader has left 3 bytes"); warned != (read < 4) {
				t.Errorf("%s, after a read of %d bytes: %s", args[0], read, &m.err)
			}
		}
	}
}
