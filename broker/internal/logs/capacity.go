package logs

import (
	"errors"
	"fmt"

	"github.com/muster-io/muster/registry"
)

// ErrOpenFiles is the error of a log beyond Options.MaxOpen.
var ErrOpenFiles = errors.New("too many logs for the limit of open files of this process: raise it (ulimit -n, LimitNOFILE of systemd)")

// reserved reports whether a topic's logs use the files that are set aside for internal topics.
func reserved(topic string) bool {
	return registry.InternalTopic(topic) || topic == registry.ShareStateTopic
}

// logCount counts the logs of internal topics and of users' topics.
type logCount struct{ internal, user int }

func (c *logCount) add(topic string, n int) {
	if reserved(topic) {
		c.internal += n
	} else {
		c.user += n
	}
}

// sharedFiles returns the files for users' logs and borrowers together. It leaves room for
// the internal logs, whether they exist yet or not, so that groups can commit. mu must be held.
func (m *Manager) sharedFiles() int {
	return m.opts.MaxOpen + m.opts.ExtraInternal - max(m.known.internal, min(m.opts.ExpectedInternal, m.opts.MaxOpen/2))
}

// userLimit returns how many logs of users' topics may be open. mu must be held.
func (m *Manager) userLimit() int {
	files := m.sharedFiles()
	if m.opts.Borrowed != nil {
		files -= m.opts.Borrowed()
	}
	return max(0, min(m.opts.MaxOpen, files))
}

// SpareFiles returns how many files others may borrow in total, because no log needs
// them. A log that waits to be opened comes before new borrowers.
func (m *Manager) SpareFiles() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return max(0, m.sharedFiles()-min(m.known.user, m.opts.MaxOpen))
}

// fitting reports for each entry whether the limits allow it to be opened.
func (m *Manager) fitting(list []Entry) (fits []bool, userLimit int) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	open, userLimit := m.open, m.userLimit()
	fits = make([]bool, len(list))
	for i, e := range list {
		if open.internal+open.user < m.opts.MaxOpen+m.opts.ExtraInternal && (reserved(e.Topic) || open.user < userLimit) {
			fits[i] = true
			open.add(e.Topic, 1)
		}
	}
	return fits, userLimit
}

// CheckCapacity returns an error if this node could not open n more logs of users' topics.
func (m *Manager) CheckCapacity(n int) error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if left := max(0, m.userLimit()-m.known.user); n > left {
		return fmt.Errorf("it can open %d more partitions, not %d: %w", left, n, ErrOpenFiles)
	}
	return nil
}
