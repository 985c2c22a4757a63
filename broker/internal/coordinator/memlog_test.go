package coordinator

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
)

// memLog is a log whose high watermark moves when the test says so.
type memLog struct {
	partition.Partition // what is not used here panics

	mu       sync.Mutex
	start    int64
	end      int64
	hw       int64
	epoch    int32
	batches  [][]byte
	auto     bool // the high watermark follows at once
	keep     bool // batches can be read
	appends  int
	reads    int
	moved    chan struct{} // closed when something has happened
	failure  error
	refuse   error // of appends
	unread   error // of reads
	damaged  func(batch []byte) bool
	readable int64 // nothing is returned from here on, if it is not 0
	calls    int   // of all methods
	onRead   func(offset int64)
}

func newMemLog() *memLog { return &memLog{keep: true, moved: make(chan struct{})} }

func setBase(b []byte, offset int64) { binary.BigEndian.PutUint64(b, uint64(offset)) }
func baseOf(b []byte) int64          { return int64(binary.BigEndian.Uint64(b)) }
func nextOf(b []byte) int64          { return baseOf(b) + int64(binary.BigEndian.Uint32(b[23:])) + 1 }
func sizeOf(b []byte) int            { return int(binary.BigEndian.Uint32(b[8:])) + 12 }

func (l *memLog) changed() {
	close(l.moved)
	l.moved = make(chan struct{})
}

func (l *memLog) Append(b []byte) (partition.Appended, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls++
	l.appends++
	if l.failure != nil {
		return partition.Appended{}, l.failure
	}
	if l.refuse != nil {
		return partition.Appended{}, l.refuse
	}
	return l.store(b), nil
}

func (l *memLog) store(b []byte) partition.Appended {
	at := partition.Appended{Base: l.end, LogAppendTime: -1}
	for len(b) > 0 {
		n := sizeOf(b)
		binary.BigEndian.PutUint64(b, uint64(l.end))
		binary.BigEndian.PutUint32(b[12:], uint32(l.epoch))
		l.end = nextOf(b)
		if l.keep {
			l.batches = append(l.batches, b[:n:n])
		}
		b = b[n:]
	}
	at.Next = l.end
	if l.auto {
		l.hw = l.end
		l.changed()
	}
	return at
}

// refusing sets why appends are refused; nil for no more.
func (l *memLog) refusing(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refuse = err
}

// hasRead counts the reads so far.
func (l *memLog) hasRead() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.reads
}

// unreadable sets why reads fail; nil for no more.
func (l *memLog) unreadable(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unread = err
}

// following sets whether the high watermark follows at once.
func (l *memLog) following(auto bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.auto = auto
}

// foreign stores batches that did not come through Append.
func (l *memLog) foreign(b []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.store(slices.Clone(b))
}

func (l *memLog) commit(offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hw = offset
	l.changed()
}

func (l *memLog) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failure = err
	l.changed()
}

var errDamaged = fmt.Errorf("damaged: %w", kerr.CorruptMessage)

func (l *memLog) Read(offset int64, maxBytes int) ([]byte, error) {
	if l.onRead != nil {
		l.onRead(offset)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls++
	l.reads++
	if l.unread != nil {
		return nil, l.unread
	}
	if offset < l.start || offset > l.end {
		return nil, errOutOfRange
	}
	i, _ := slices.BinarySearchFunc(l.batches, offset, func(b []byte, offset int64) int {
		if nextOf(b) <= offset {
			return -1
		}
		return 1
	})
	var out []byte
	for ; i < len(l.batches); i++ {
		b := l.batches[i]
		if nextOf(b) > l.hw || l.readable > 0 && nextOf(b) > l.readable || len(out) > 0 && len(out)+len(b) > maxBytes {
			break
		}
		if l.damaged != nil && l.damaged(b) {
			if len(out) == 0 {
				return nil, errDamaged
			}
			break
		}
		out = append(out, b...)
	}
	return out, nil
}

func (l *memLog) Grown(offset int64) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls++
	if l.hw > offset || l.failure != nil {
		return closed
	}
	return l.moved
}

var closed = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

func (l *memLog) AwaitHighWatermark(ctx context.Context, offset int64) error {
	for {
		l.mu.Lock()
		hw, failure, moved := l.hw, l.failure, l.moved
		l.mu.Unlock()
		switch {
		case hw >= offset:
			return nil
		case failure != nil:
			return failure
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (l *memLog) Start() int64         { return l.number(&l.start) }
func (l *memLog) End() int64           { return l.number(&l.end) }
func (l *memLog) HighWatermark() int64 { return l.number(&l.hw) }
func (l *memLog) LeaderEpoch() int32   { return l.epoch }
func (l *memLog) MaxBatchBytes() int   { return math.MaxInt32 }

func (l *memLog) number(n *int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls++
	return *n
}

var errOutOfRange = error(kerr.OffsetOutOfRange)

var errFull = fmt.Errorf("%w: %w", kerr.KafkaStorageError, errors.New("no room"))
