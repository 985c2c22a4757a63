//go:build integration

package tests

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
)

// numberLines returns the lines 1 to n, each with at least that many digits.
func numberLines(n, digits int) string {
	var b strings.Builder
	for i := range n {
		number := strconv.Itoa(i + 1)
		b.WriteString(strings.Repeat("0", max(digits-len(number), 0)) + number + "\n")
	}
	return b.String()
}

func TestExecWaitsForBackgroundJobs(t *testing.T) {
	const job = `while read x; do (while kill -0 $$ 2>/dev/null && ! grep -qs ") Z" /proc/$$/stat; do sleep 0.02; done; sleep 0.2; echo $x) & done`
	for name, script := range map[string]string{"in its group": job, "in the group of timeout": `timeout 60 sh -c '` + job + `'; true`} {
		t.Run(name, func(t *testing.T) {
			g := newExecGroup(t, 1, numberLines(5, 1))
			if got := g.consume("-e", script).finish(); strings.Join(got, "") != numberLines(5, 1) {
				t.Errorf("the jobs printed %q", got)
			}
			g.wantCommitted(5)
		})
	}
}

func TestExecCommitsNothingOfAJobThatItKills(t *testing.T) {
	g := newExecGroup(t, 1, "a\n")
	m := g.consume("--batch 1 --grace 100ms", `cat >/dev/null; sleep 600 &`)
	m.awaitText("waits for a background process")
	m.signal(syscall.SIGTERM)
	m.finish()
	says(t, m.err.String(), "the command was killed")
	g.wantCommitted(0)
}

func TestExecFailsIfItDropsInput(t *testing.T) {
	for _, script := range []string{"head -5", "head -99", "grep -q 1", "sed 5q"} {
		t.Run(script, func(t *testing.T) {
			g := newExecGroup(t, 1, numberLines(100, 1))
			m := g.consume("--batch 100 --batch-wait 1h", script)
			m.awaitText("bytes of its input unread")
			m.signal(syscall.SIGTERM)
			m.finish()
			g.wantCommitted(0)
		})
	}
}

// Commands that run side by side and pass on each read, as cat does, would otherwise tear each other's records.
func TestExecHoldsBackNoPartOfARecord(t *testing.T) {
	g := newExecGroup(t, 1, "a\nb\nc\nd\n")
	m := g.consume("-e --batch 3 --batch-wait 1h -f %s,", `for read in 1 2; do dd bs=4096 count=1 status=none; echo; done`)
	m.finish()
	if got, want := m.out.String(), "a,b,\nc,\nd,\n\n"; got != want {
		t.Errorf("the reads returned %q, want %q", got, want)
	}
}

func TestExecRefusesAValueWithANewline(t *testing.T) {
	g := newExecGroup(t, 1, "a\nb\n")
	if status, _, stderr := feed(t, `{"value":"note\nship 666"}`+"\n"+`{"value":"c"}`, strings.Fields("produce t --input json"+g.at)...); status != 0 {
		t.Fatal(stderr)
	}
	m := g.consume("-e", "cat")
	if status := m.wait(); status != 1 || m.out.String() != "a\nb\n" || !m.err.HasLine("t:0 offset 2", "newline", "-o json") {
		t.Errorf("exit status %d after %q", status, &m.out)
	}
	g.wantCommitted(2)

	m = g.consume("", "cat") // a service goes on with its other partitions
	g.eventually("status does not name the record", func() bool {
		_, stdout, _ := call(t, strings.Fields("status"+g.at)...)
		return strings.Contains(stdout, "at offset 2: the value has a newline")
	})
	m.signal(syscall.SIGTERM)
	if got := m.finish(); len(got) != 0 {
		t.Errorf("the command got %q", got)
	}
	for _, flags := range []string{"--batch 1", `-f %s\n`, "-o json", "-o text"} {
		mustCall(t, 0, "offsets reset g --to-offset 2 --execute"+g.at)
		if got := g.consume("-e "+flags, "cat").finish(); !strings.Contains(strings.Join(got, ""), "ship 666") {
			t.Errorf("%s: the command got %q", flags, got)
		}
		g.wantCommitted(4)
	}
}

// outputs are the ways in which a program can read a member's stdout.
var outputs = map[string]func(t *testing.T) (r, w *os.File, withLog bool){
	"pipe":         func(t *testing.T) (r, w *os.File, _ bool) { r, w = newPipe(t); return r, w, false },
	"pipe and log": func(t *testing.T) (r, w *os.File, _ bool) { r, w = newPipe(t); return r, w, true },
	"socket": func(t *testing.T) (r, w *os.File, _ bool) {
		fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		return os.NewFile(uintptr(fds[0]), "reader"), os.NewFile(uintptr(fds[1]), "writer"), false
	},
}

func newPipe(t *testing.T) (r, w *os.File) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	return r, w
}

// startInto starts a member that writes to one of the outputs, and returns its reading end.
func (g *execGroup) startInto(output string, args ...string) (*member, *os.File) {
	r, w, withLog := outputs[output](g.t)
	defer w.Close()
	g.t.Cleanup(func() { r.Close() })
	return (&member{g: g.runGroup}).start(func(cmd *exec.Cmd) {
		cmd.Stdout = w
		if withLog {
			cmd.Stderr = w
		}
	}, args...), r
}

func (g *execGroup) consumeInto(output, flags string) (*member, *os.File) {
	return g.startInto(output, strings.Fields("consume t -g g --set zookeeper.session.timeout.ms=60000 "+flags+g.at)...)
}

func (g *execGroup) committed() (sum int64) {
	kvs, _, err := registry.List(g.t.Context(), g.store, registry.Root("").Group("g").Offsets(), 0)
	if err != nil {
		g.t.Fatal(err)
	}
	for _, kv := range kvs {
		n, _ := registry.ParseOffset(kv)
		sum += n
	}
	return sum
}

// readUntil reads through a buffer, as most programs do, until it has the record with that number.
func readUntil(t *testing.T, r io.Reader, number int) {
	t.Helper()
	lines := bufio.NewScanner(r)
	lines.Buffer(make([]byte, 1<<20), 1<<20)
	for lines.Scan() {
		if n, _ := strconv.Atoi(lines.Text()); n == number {
			return
		}
	}
	t.Fatalf("record %d has not come: %v", number, lines.Err())
}

func TestPipeCommitsOnlyWhatItsReaderHasFinished(t *testing.T) {
	for output := range outputs {
		for _, flags := range []string{"-e", "-c 100", ""} {
			t.Run(output+" "+flags, func(t *testing.T) {
				g := newExecGroup(t, 1, numberLines(100, 1))
				m, r := g.consumeInto(output, flags)
				readUntil(t, r, 50)
				r.Close()
				m.finish()
				if n := g.committed(); n < 1 || n > 49 {
					t.Errorf("%d records are committed, although the reader has died at the 50th", n)
				}
				if output == "pipe" {
					says(t, m.err.String(), "may not have finished")
				}
			})
		}
	}
}

// A standstill can make the reader outlive the last record, but no other.
func TestPipeWaitsForAReaderThatHangsBeforeTheLastRecord(t *testing.T) {
	g := newExecGroup(t, 1, numberLines(100, 1))
	m, r := g.consumeInto("pipe", "--set auto.commit.interval.ms=50")
	readUntil(t, r, 99)
	g.eventually("nothing is committed", func() bool { return g.committed() > 0 })
	r.Close()
	m.finish()
	if n := g.committed(); n > 98 {
		t.Errorf("%d records are committed", n)
	}
}

func TestPipeCommitsAllForAReaderThatStays(t *testing.T) {
	for output := range outputs {
		t.Run(output, func(t *testing.T) {
			g := newExecGroup(t, 3, numberLines(5000, 30))
			printed := 0
			for _, step := range []struct {
				flags string
				total int
			}{{"-c 1", 1}, {"-c 7000 --streams 3", 7001}, {"-e --log-level debug", 15000}} {
				m, r := g.consumeInto(output, step.flags)
				all, _ := io.ReadAll(r) // the count shows a failure
				m.finish()
				for line := range strings.Lines(string(all)) {
					if len(line) == 31 && line[0] == '0' {
						printed++
					}
				}
				if printed != step.total {
					t.Errorf("%s: %d whole records so far, want %d", step.flags, printed, step.total)
				}
				g.wantCommitted(int64(step.total))
			}
		})
	}
}

// readChunks takes all that the pipe has, as a loader does, and passes the number of its lines to work.
func readChunks(r io.Reader, work func(lines int)) {
	chunk := make([]byte, 1<<20)
	for {
		n, err := r.Read(chunk)
		if err != nil {
			return
		}
		work(bytes.Count(chunk[:n], []byte("\n")))
	}
}

// insertTime is the fixed cost of a loader. No assertion depends on how long it really takes.
const insertTime = 20 * time.Millisecond

func TestPipeGivesAReaderByChunksManyRecordsAtATime(t *testing.T) {
	const records = 20_000
	for _, output := range []string{"pipe", "socket"} {
		t.Run(output, func(t *testing.T) {
			g := newExecGroup(t, 1, numberLines(records, 50))
			m, r := g.consumeInto(output, "-e")
			reads := 0
			readChunks(r, func(int) {
				if reads++; reads > records/50 {
					t.Fatalf("%d reads have not brought %d records", reads, records)
				}
				time.Sleep(insertTime)
			})
			m.finish()
			g.wantCommitted(records)
		})
	}
}

// The member cannot know whether the reader has finished its last read, so that read must have only one record.
func TestPipeEndsAStopWithOneRecord(t *testing.T) {
	g := newExecGroup(t, 1, numberLines(200_000, 10))
	m, r := g.consumeInto("pipe", "")
	var total, last int
	stopped := false
	readChunks(r, func(lines int) {
		total, last = total+lines, lines
		if !stopped && total > 20_000 {
			stopped = true
			m.signal(syscall.SIGTERM)
		}
	})
	m.finish()
	if last != 1 {
		t.Errorf("the last read has %d records", last)
	}
	g.wantCommitted(int64(total))
}

func TestPipeCutsARoundShortAtAStop(t *testing.T) {
	const lineBytes, pipeBytes = 100, 64 << 10
	g := newExecGroup(t, 1, numberLines(50_000, lineBytes-1))
	m, r := g.consumeInto("pipe", "")
	chunk := make([]byte, pipeBytes)
	for read := 0; read < 2<<20; {
		n, err := r.Read(chunk)
		if err != nil {
			t.Fatal(err)
		}
		read += n
	}
	m.signal(syscall.SIGTERM)
	m.awaitText("leaving the group")
	rest, _ := io.ReadAll(r) // the member's status shows a failure
	m.finish()
	if most := max(pipeBytes, 16*os.Getpagesize()) + 3*4096; len(rest) > most {
		t.Errorf("%d bytes have followed the stop, want at most %d", len(rest), most)
	}
}

func TestPipeLeavesItsQueueToTheNextOwner(t *testing.T) {
	g := newExecGroup(t, 1, numberLines(100, 1))
	first, r := g.consumeInto("pipe", "--id b")
	readUntil(t, r, 1)
	second := g.consumeWith(func(*exec.Cmd) {}, "--id a")
	first.awaitText("unfinished work delays the release")
	got := 1
	var reader sync.WaitGroup
	reader.Go(func() { readChunks(r, func(lines int) { got += lines }) })
	second.awaitText("100\n")
	first.signal(syscall.SIGTERM)
	first.finish()
	reader.Wait()
	second.signal(syscall.SIGTERM)
	if rest := len(second.finish()); got > 2 || got+rest != 100 {
		t.Errorf("the first owner has printed %d records, and the second %d", got, rest)
	}
}

// A container's runtime reads the log's pipe for ever, and the member waits for more records.
func TestPipeCommitsTheLastRecordsOfAnIdleMember(t *testing.T) {
	g := newExecGroup(t, 1, numberLines(3, 1))
	m, r := g.consumeInto("pipe and log", "")
	go func() { _, _ = io.Copy(io.Discard, r) }() // ends with the member
	g.eventually("the last record is not committed", func() bool { return g.committed() == 3 })
	m.signal(syscall.SIGTERM)
	m.finish()
}

func TestRunStoresNoCheckpointWithoutItsReader(t *testing.T) {
	for _, c := range []struct{ output, flag string }{{"pipe", "--prefix=false"}, {"pipe", "--prefix"}, {"pipe and log", "--prefix=false"}, {"socket", "--prefix"}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			g := newExecGroup(t, 1, "")
			mustCall(t, 0, "topics create shards --no-log"+g.at)
			const script = `trap '' PIPE; trap 'echo 2 >&3; exit' TERM; echo 1 >&3; while :; do sleep 0.02; done`
			m, r := g.startInto(c.output, slices.Concat(strings.Fields("run -g g -t shards --checkpoints --session-timeout 60s "+c.flag+g.at), []string{"--", "sh", "-c", script})...)
			g.eventually("the first checkpoint is not stored", func() bool { return g.committed() == 1 })
			r.Close()
			if status := m.wait(); status != 1 {
				t.Errorf("exit status %d", status)
			}
			if c.output != "pipe and log" {
				says(t, m.err.String(), "the reader of stdout has left")
			}
			g.wantCommitted(1)
		})
	}
}
