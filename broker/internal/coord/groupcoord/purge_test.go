package groupcoord

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/partition"
	"github.com/muster-io/muster/offsets"
)

type unwritable struct{ partition.Partition }

func (unwritable) Append([]byte) (partition.Appended, error) {
	return partition.Appended{}, errors.New("broken disk")
}

type logLines chan string

func (l logLines) Write(b []byte) (int, error) {
	l <- string(b)
	return len(b), nil
}

func TestFailedPurgeIsLogged(t *testing.T) {
	t.Parallel()
	r := race(t)
	if err := r.commits("", 10, offsets.Fence{}); err != nil {
		t.Fatal(err)
	}
	lines := make(logLines, 100)
	r.opts.Logger = slog.New(slog.NewTextHandler(lines, nil))
	r.runtime.Resign(0)
	r.runtime.Lead(0, unwritable{r.host.Term(0).Log})
	r.loaded()
	r.topic("t", 3)
	select {
	case line := <-lines:
		if !strings.Contains(line, "topic=t") || !strings.Contains(line, "broken disk") {
			t.Error(line)
		}
	case <-time.After(time.Minute):
		t.Error("nothing was logged")
	}
}
