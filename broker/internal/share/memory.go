package share

import (
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
)

// Memory is the account of --group-max-memory-bytes, which share-partitions and share sessions
// have in common with the members of all groups.
type Memory struct {
	Used  *atomic.Int64
	Limit int64
}

// Estimates of the memory that things take beside their strings.
const (
	storedOverhead = 512
	windowOverhead = 1024 // with its driver and its timer
	markBytes      = 24
	flightBytes    = 56
	letterBytes    = 40
)

// ErrMemory refuses a new share-partition, or an acknowledgement that would need more memory.
var ErrMemory = fmt.Errorf("groups have used up their memory; raise --group-max-memory-bytes: %w", kerr.CoordinatorNotAvailable)

// Each use of the account ends at another level, so that what exists goes on working: first new
// share-partitions are refused like new groups, then windows stop growing, and then sessions are
// refused. The last eighth is left to the members of groups.

func (m Memory) fits(bytes int, eighths int64) bool {
	return m.Used.Load()+int64(bytes) <= m.Limit/8*eighths
}

func (m Memory) admitsState(bytes int) bool { return m.fits(bytes, 4) }
func (m Memory) tight() bool                { return !m.fits(0, 6) }

// AdmitsSession reports whether share sessions may grow by so many bytes.
func (m Memory) AdmitsSession(bytes int) bool { return m.fits(bytes, 7) }

// Charge changes the bytes that one user has on the account.
func (m Memory) Charge(has *int, bytes int) {
	m.Used.Add(int64(bytes - *has))
	*has = bytes
}
