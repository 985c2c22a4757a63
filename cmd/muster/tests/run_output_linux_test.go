//go:build integration

package tests

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/daemontest"
)

// closedPipe returns a pipe whose reader has left.
func closedPipe(t *testing.T) *os.File {
	t.Helper()
	r, w := fullPipe(t)
	r.Close()
	return w
}

// awaitDropped waits until the member at address has counted at least that many dropped lines.
func (g *runGroup) awaitDropped(address string, least int) {
	g.t.Helper()
	metric := regexp.MustCompile(`\nmuster_log_lines_dropped_total (\S+)`)
	g.eventually("the dropped lines are not counted", func() bool {
		res, err := http.Get("http://" + address + "/metrics")
		if err != nil {
			return false
		}
		defer res.Body.Close()
		page, _ := io.ReadAll(res.Body) // a part only makes the test wait longer
		found := metric.FindSubmatch(page)
		if found == nil {
			return false
		}
		n, _ := strconv.ParseFloat(string(found[1]), 64)
		return int(n) >= least
	})
}

// droppedFromStdout adds up the warnings about the children's stdout.
func droppedFromStdout(log string) (sum int) {
	for _, found := range regexp.MustCompile(`stdout did not take them.* dropped=(\d+)`).FindAllStringSubmatch(log, -1) {
		n, _ := strconv.Atoi(found[1])
		sum += n
	}
	return sum
}

const printsOnBoth = `echo out; echo err >&2; touch $JOURNAL.up.{partition}; exec sleep 1000`

// A child that prints records would otherwise commit them although nobody has got them.
func TestRunChildrenKeepAClosedStdout(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	const script = `trap '' PIPE; echo record || echo refused >&2; touch $JOURNAL.up.{partition}; exec sleep 1000`
	m := g.runWith(func(cmd *exec.Cmd) { cmd.Stdout = closedPipe(t) }, "--", "sh", "-c", script)
	g.awaitFiles("up")
	m.stopWith(syscall.SIGTERM)
	if n := strings.Count(m.err.String(), "refused\n"); n != 4 {
		t.Errorf("the write has failed in %d of 4 children", n)
	}
}

func TestRunChildrenWorkWithAClosedLog(t *testing.T) {
	parallel(t)
	for _, shared := range []bool{false, true} {
		g := newRunGroup(t)
		m := g.runWith(func(cmd *exec.Cmd) {
			cmd.Stderr = closedPipe(t)
			if shared {
				cmd.Stdout = cmd.Stderr
			}
		}, "--", "sh", "-c", printsOnBoth)
		g.awaitFiles("up")
		m.stopWith(syscall.SIGTERM)
	}
}

func TestRunEndsWithItsReaderUnderThePolicyStop(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	m := g.runWith(func(cmd *exec.Cmd) { cmd.Stdout = closedPipe(t) }, "--on-exit", "stop", "--preserve-status", "--", "sh", "-c", printsOnBoth)
	if status := m.wait(); status != 128+int(syscall.SIGPIPE) {
		t.Errorf("exit status %d", status)
	}
}

func TestRunChildrenWorkWithABlockedLog(t *testing.T) {
	for _, prefix := range []string{"--prefix=false", "--prefix"} {
		t.Run(prefix, func(t *testing.T) {
			parallel(t)
			g := newRunGroup(t)
			r, w := fullPipe(t)
			address := daemontest.Address(t)
			m := g.runWith(func(cmd *exec.Cmd) { cmd.Stderr = w }, prefix, "--http", address, "--", "sh", "-c", `seq 50000 >&2; `+printsOnBoth)
			g.awaitFiles("up")
			g.awaitDropped(address, 100_000)
			m.signal(syscall.SIGTERM)
			if !strings.Contains(readRest(t, r, w), "log lines were dropped") {
				t.Error("the log does not tell of the gap")
			}
		})
	}
}

func TestRunPrefixCountsTheLinesOfAClosedStdout(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	address := daemontest.Address(t)
	m := g.runWith(func(cmd *exec.Cmd) { cmd.Stdout = closedPipe(t) }, "--prefix", "--http", address, "--", "sh", "-c", `seq 100; exec sleep 1000`)
	g.awaitDropped(address, 400)
	g.eventually("there is no warning", func() bool { return droppedFromStdout(m.err.String()) > 0 })
	m.stopWith(syscall.SIGTERM)
	if n := droppedFromStdout(m.err.String()); n != 400 {
		t.Errorf("the warnings count %d lines", n)
	}
}

func TestRunPrefixCountsTheLinesThatItLeavesUnread(t *testing.T) {
	t.Parallel()
	g := newRunGroup(t)
	_, blocked := fullPipe(t)
	m := g.runWith(func(cmd *exec.Cmd) { cmd.Stdout = blocked }, "--prefix", "--", "sh", "-c", `seq 5000; printf LAST; touch $JOURNAL.up.{partition}; exec sleep 1000`)
	g.awaitFiles("up")
	m.stopWith(syscall.SIGTERM)
	if n := droppedFromStdout(m.err.String()); n != 4*5001 {
		t.Errorf("the warnings count %d lines", n)
	}
}
