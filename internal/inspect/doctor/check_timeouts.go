package doctor

import (
	"slices"
	"strings"
	"sync"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// timeouts collects the subjects of the questions that were not answered in time. Their checks find
// nothing, which must not pass for health. It is safe for concurrent use.
type timeouts struct {
	mu       sync.Mutex
	subjects []string
}

// note adds the subject if err is a timeout.
func (t *timeouts) note(subject string, err error) {
	if client.TimedOut(err) {
		t.add(subject)
	}
}

func (t *timeouts) add(subject string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.subjects = append(t.subjects, subject)
}

func (c *checker) checkTimeouts() {
	for _, why := range c.probes.Answers {
		if why != "" { // that daemon's finding has the cause
			return
		}
	}
	if subjects := slices.Compact(slices.Sorted(slices.Values(c.probes.timedOut))); len(subjects) > 0 {
		c.find(CodeCheckTimedOut, registry.KV{Key: c.root.Prefix()}, "no answer in time about "+strings.Join(subjects, ", "))
	}
}
