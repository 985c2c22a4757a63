package soak

import (
	"bytes"
	"log/slog"
	"os"
	"sync"
	"testing"
)

// Logger returns the log of a simulation with goroutines, which a seed does not replay exactly. The
// log stays in memory, and is printed if the test fails. LOG=1 prints it as it is written.
func Logger(t testing.TB) *slog.Logger {
	if os.Getenv("LOG") != "" {
		return slog.New(slog.NewTextHandler(t.Output(), nil))
	}
	kept := new(keptLog)
	t.Cleanup(func() {
		kept.mu.Lock()
		defer kept.mu.Unlock()
		if t.Failed() {
			t.Logf("log of the failed run:\n%s", &kept.text)
		}
	})
	return slog.New(slog.NewTextHandler(kept, nil))
}

// maxKept is how many of a log's last bytes are kept.
const maxKept = 16 << 20

type keptLog struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *keptLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text.Next(max(0, l.text.Len()+len(p)-maxKept))
	return l.text.Write(p)
}
