//go:build integration

package tests

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// Real processes start, stop and are killed. History, watch and the moves name the same causes.
func TestCausesReadTheSameEverywhere(t *testing.T) {
	const name = "causes"
	st := takeLive(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	clearAfter(t, st, registry.Root("").Group(name).Prefix())
	if status, _, stderr := ask(t, "", "topics", "create", name, "--partitions", "3"); status != 0 && !strings.Contains(stderr, "exists") {
		t.Fatal(stderr)
	}
	await := func(what string, done func() bool) {
		t.Helper()
		wait.For(t, func() string {
			if done() {
				return ""
			}
			_, out, _ := ask(t, "", "groups", "history", name)
			return "waited in vain for " + what + "\n" + out
		})
	}
	start := func(id string) *exec.Cmd {
		var log locked.Buffer
		cmd := exec.CommandContext(ctx, "/proc/self/exe", "consume", "--etcd-endpoints", live.daemon.EtcdEndpoints()[0], "--group", name, "--topic", name,
			"--id", id, "--set", "zookeeper.session.timeout.ms=60000", "--log-level", "debug")
		cmd.Env, cmd.Stderr = append(os.Environ(), asMuster+"=1"), &log
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
		await(id+" to be watched", func() bool { return strings.Contains(log.String(), "watched=true") })
		return cmd
	}
	stop := func(cmd *exec.Cmd, sig syscall.Signal) { _, _ = cmd.Process.Signal(sig), cmd.Wait() }
	var want []string
	var moves []groups.GroupMove
	lines, _ := groupWatch(t, ctx, name)
	caused := func(cause string) {
		t.Helper()
		want = append(want, cause)
		await(cause, func() bool {
			status, _, _ := ask(t, "", "groups", "verify", name)
			history, _, _ := groups.History(ctx, st, "", name, groups.HistoryFilter{})
			moves = groups.MovesOf(history)
			return status == 0 && slices.EqualFunc(moves, want, func(m groups.GroupMove, cause string) bool { return m.Cause == cause })
		})
	}
	const died = " died (seen by the daemon on its host)"
	a := start("A")
	caused("A joined")
	b := start("B")
	caused("B joined")
	c := start("R and D")
	caused("R and D joined")
	stop(start("idle"), syscall.SIGTERM)
	caused("idle left")
	stop(start("idle"), syscall.SIGKILL)
	caused("idle" + died)
	stop(c, syscall.SIGKILL)
	caused("R and D" + died)
	stop(a, syscall.SIGTERM)
	caused("A left")
	stop(b, syscall.SIGKILL)
	caused("B" + died)

	var got []string
	for _, m := range moves[5:] {
		for _, h := range m.Handovers {
			got = append(got, fmt.Sprintf("%v %s>%s", h.Partitions, h.From, h.To))
			if h.Stopped == nil || h.To != "" && h.Resumed.Before(*h.Stopped) {
				t.Errorf("%s: %+v", m.Cause, h)
			}
		}
	}
	if got, want := strings.Join(got, ", "), "[2] R and D>B, [1] B>A, [0 1] A>B, [0 1 2] B>"; got != want {
		t.Errorf("handovers %s, want %s", got, want)
	}
	_, out, _ := ask(t, "", "groups", "history", name, "-o", "json")
	var reasons []string
	for _, e := range parse[[]groups.Entry](t, out) {
		if reasons = append(reasons, *e.Reason); e.Time == nil {
			t.Errorf("%s %s has no time", e.Member, e.Action)
		}
	}
	if reasons = slices.Compact(reasons); !slices.Equal(reasons, want) {
		t.Errorf("history has %q, want %q", reasons, want)
	}
	// A follower waits only a second for the record of a death, so inspect tests the rest in virtual time.
	var watched string
	for line := range lines {
		if watched += line + "\n"; strings.Contains(line, "lost by B-0") {
			cancel()
		}
	}
	defer func() {
		if t.Failed() {
			t.Log(watched)
		}
	}()
	for _, text := range []string{"released by B-0: R and D joined", "member=idle left", ": R and D died (", "released by A-0: A left", "member=B died ("} {
		if !strings.Contains(watched, text) {
			t.Errorf("watch does not say %q", text)
		}
	}
	for _, text := range []string{"D left", "B left", "are gone", "deleted", "leaving", ": joined", "owner keys changed"} {
		if strings.Contains(watched, text) {
			t.Errorf("watch says %q", text)
		}
	}
}
