package login

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/muster-io/muster/internal/kafka/client"
)

// lockoutWindow is longer than the time for which directories usually count failed logins.
const lockoutWindow = time.Hour

// A refusal keeps a wrong secret from being tried so often that its account is locked.
type refusal struct {
	stamp string // of the secret
	cause error
	until time.Time
	pause time.Duration
}

// stampOf changes when one of the files is written or touched.
func stampOf(files ...string) (stamp string) {
	for _, name := range files {
		if info, err := os.Stat(name); err == nil && info.Mode().IsRegular() {
			data, _ := readBinary(name) // the login reports that
			stamp += fmt.Sprint(info.ModTime().UnixNano(), sha256.Sum256(data))
		}
	}
	return stamp
}

// note begins a pause. Each further one for the same secret is ten times as long.
func (r *refusal) note(stamp string, cause error, first time.Duration) {
	pause := first
	if r.stamp == stamp {
		pause = min(max(10*r.pause, first), lockoutWindow)
	}
	*r = refusal{stamp, cause, time.Now().Add(pause), pause}
}

func (r refusal) check(stamp string) error {
	if r.stamp != stamp || !time.Now().Before(r.until) {
		return nil
	}
	return fmt.Errorf("%w; so as not to lock the account, the next attempt is at %s, or when the file changes", r.cause, r.until.UTC().Format(time.RFC3339))
}

// cautiousPlain is PLAIN, which brokers often check against a directory. They also refuse while that is
// down, or while they alone have an old password, so the pause starts short and is one broker's.
type cautiousPlain struct {
	client.Mechanism
	files []string // that may have the password

	mu       sync.Mutex
	open     map[string]string  // by broker, the stamp of a login without success so far
	refusals map[string]refusal // by broker
}

func (m *cautiousPlain) Authenticate(ctx context.Context, broker string) (sasl.Session, []byte, error) {
	stamp := stampOf(m.files...)
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.refusals[broker].check(stamp); err != nil {
		return nil, nil, err
	}
	m.open[broker] = stamp
	_, message, err := m.Mechanism.Authenticate(ctx, broker)
	return plainSession{m, broker}, message, err
}

func (m *cautiousPlain) Refused() string {
	what := m.Mechanism.Refused()
	m.mu.Lock()
	defer m.mu.Unlock()
	for broker, stamp := range m.open {
		r := m.refusals[broker]
		r.note(stamp, fmt.Errorf("%w: it refuses %s", client.ErrRefused, what), time.Minute)
		m.refusals[broker] = r
	}
	clear(m.open)
	return what
}

type plainSession struct {
	mechanism *cautiousPlain
	broker    string
}

// Challenge is called only if the broker has accepted the password.
func (s plainSession) Challenge([]byte) (done bool, _ []byte, _ error) {
	m := s.mechanism
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.open, s.broker)
	delete(m.refusals, s.broker)
	return true, nil, nil
}
