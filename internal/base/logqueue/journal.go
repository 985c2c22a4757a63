package logqueue

import (
	"bytes"
	"io"
	"log/slog"
	"os"

	"github.com/coreos/go-systemd/v22/journal"
)

// isJournal reports whether log is systemd's journal.
func isJournal(log io.Writer) bool {
	is, _ := journal.StderrIsJournalStream() // After an error, the lines have no priorities.
	return is && log == io.Writer(os.Stderr)
}

// withPriority starts each line of text with the priority of level, if the log is the journal.
// The journal removes that prefix.
func (q *Queue) withPriority(level slog.Level, text []byte) []byte {
	if !q.journal {
		return text
	}
	prefix := "<7>"
	switch {
	case level >= slog.LevelError:
		prefix = "<3>"
	case level >= slog.LevelWarn:
		prefix = "<4>"
	case level >= slog.LevelInfo:
		prefix = "<6>"
	}
	var marked []byte
	for line := range bytes.Lines(text) {
		marked = append(append(marked, prefix...), line...)
	}
	return marked
}

// recordWriter takes the records of a text handler, one in each Write.
type recordWriter struct {
	q     *Queue
	vital bool
}

func (w recordWriter) Write(record []byte) (int, error) {
	_, err := w.q.write(w.q.withPriority(levelOf(record), record), w.vital)
	return len(record), err
}

// levelOf reads the level of a record. Only the time precedes it, so no message can pass for it.
func levelOf(record []byte) (level slog.Level) {
	_, rest, _ := bytes.Cut(record, []byte(slog.LevelKey+"="))
	name, _, _ := bytes.Cut(rest, []byte(" "))
	if level.UnmarshalText(name) != nil {
		return slog.LevelInfo
	}
	return level
}
