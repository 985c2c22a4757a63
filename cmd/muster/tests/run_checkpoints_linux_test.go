//go:build integration

package tests

import (
	"strings"
	"syscall"
	"testing"
)

func TestRunContinuesAtTheCheckpointUnderAWorkersProfile(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	n.addWorker(t, "crawler", "crawl", "shards --topic orders")
	mustCall(t, 0, "topics create shards --no-log"+n.admin)
	mustCall(t, 0, "topics create orders"+n.admin)
	run := "run -g crawl --checkpoints --on-exit stop --session-timeout " + runTTL + n.as("crawler")
	for _, c := range []struct {
		script, begins string
		refused        int
	}{
		{`echo 0`, "[]", 0},
		{`seq 50000; printf 99999`, "[0]", 0},
		{`printf '%s\n' 7 -1 +60000 '' 1e9 9223372036854775808 50001; printf '%070000d\n' 60000`, "[50000]", 7},
		{`printf 922337203; echo 6854775807`, "[50001]", 0},
		{`true`, "[9223372036854775807]", 0},
	} {
		status, stdout, stderr := call(t, append(strings.Fields(run), "-t", "shards", "--", "sh", "-c", `echo "[${MUSTER_OFFSET?}]"; exec >&3; `+c.script)...)
		if status != 0 || stdout != c.begins+"\n" || strings.Count(stderr, "is no checkpoint") != c.refused {
			t.Errorf("%s: status %d, want %s and %d refusals:\n%s%s", c.script, status, c.begins, c.refused, stdout, stderr)
		}
	}
	mustCall(t, 1, run+" -t orders -- true", "topic orders has a log")
}

func TestRunRestartsAChildAtItsLastCheckpoint(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	m := g.run("--checkpoints", "--", "sh", "-c", `case $MUSTER_OFFSET in
		"") seq 20000 >&3; kill -9 $$;;
		20000) echo 20001 >&3; touch $JOURNAL.restarted.{partition};;
		20001) touch $JOURNAL.replaced.{partition};;
		esac; exec sleep 600`)
	g.awaitFiles("restarted")
	if err := syscall.Kill(m.watchdog(), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	g.awaitFiles("replaced")
	m.stopWith(syscall.SIGTERM)
}
