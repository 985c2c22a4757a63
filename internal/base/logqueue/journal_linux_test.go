package logqueue

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// writeEachKind returns the starts of the lines in a log. stream makes JOURNAL_STREAM of stderr's device and inode.
func writeEachKind(t *testing.T, stream func(device, inode uint64) string) string {
	file, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	var stat syscall.Stat_t
	if err := syscall.Fstat(syscall.Stderr, &stat); err != nil {
		t.Fatal(err)
	}
	t.Setenv("JOURNAL_STREAM", stream(uint64(stat.Dev), stat.Ino))
	q := New(os.Stderr)
	q.log = file // The queue has looked at stderr, and the test reads what it writes.
	if New(file).journal {
		t.Error("a log beside stderr counts as the journal")
	}
	log := slog.New(q.Handler(&slog.HandlerOptions{Level: slog.LevelDebug}, "audit")).With("level", "ERROR")
	log.Debug("a")
	log.Info("b level=ERROR")
	log.Warn("c\nd")
	log.Error("e")
	log.Info("audit")
	fmt.Fprintln(q, "notice")
	fmt.Fprintln(q.Paced(), "child")
	q.Wait(t.Context())
	q.mu.Lock()
	q.gap.lines = 1
	q.mu.Unlock()
	fmt.Fprint(q.Vital(), "failed\n  because\n")
	q.Wait(t.Context())
	text, err := os.ReadFile(file.Name())
	if err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(regexp.MustCompile(`time=\S+ level=(\S+).*`).ReplaceAllString(string(text), "$1"), "\n", "|")
}

func TestLinesForTheJournalHavePriorities(t *testing.T) {
	got := writeEachKind(t, func(device, inode uint64) string { return fmt.Sprintf("%d:%d", device, inode) })
	if want := "<7>DEBUG|<6>INFO|<4>WARN|<3>ERROR|<6>INFO|notice|child|<4>WARN|<3>failed|<3>  because|"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// A process inherits the variable even if its stderr is redirected.
func TestLinesForAnotherLogHaveNoPriorities(t *testing.T) {
	for name, stream := range map[string]func(device, inode uint64) string{
		"empty":          func(_, _ uint64) string { return "" },
		"another inode":  func(device, inode uint64) string { return fmt.Sprintf("%d:%d", device, inode+1) },
		"another device": func(device, inode uint64) string { return fmt.Sprintf("%d:%d", device+1, inode) },
	} {
		if got, want := writeEachKind(t, stream), "DEBUG|INFO|WARN|ERROR|INFO|notice|child|WARN|failed|  because|"; got != want {
			t.Errorf("%s:\ngot  %s\nwant %s", name, got, want)
		}
	}
}
