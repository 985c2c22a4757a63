package groupregistry

import (
	"context"
	"slices"
	"sync"

	"github.com/muster-io/muster/internal/base/pause"
)

// queue is a FIFO queue that, unlike a channel, holds no memory while it is empty.
type queue[T any] struct {
	wake chan struct{}

	mu    sync.Mutex
	items []T
}

func newQueue[T any]() *queue[T] { return &queue[T]{wake: make(chan struct{}, 1)} }

func (q *queue[T]) push(item T) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.items = append(q.items, item)
	pause.Signal(q.wake)
}

// pop waits for items, and removes the first count(items). It returns nil if ctx ends.
func (q *queue[T]) pop(ctx context.Context, count func([]T) int) []T {
	for ctx.Err() == nil {
		if batch := q.tryPop(count); batch != nil {
			return batch
		}
		select {
		case <-q.wake:
		case <-ctx.Done():
		}
	}
	return nil
}

func (q *queue[T]) tryPop(count func([]T) int) []T {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.items) == 0 {
		return nil
	}
	n := count(q.items)
	batch := slices.Clone(q.items[:n])
	clear(q.items[:n])
	q.items = q.items[n:]
	if len(q.items) == 0 {
		q.items = nil
	} else {
		pause.Signal(q.wake) // for another reader
	}
	return batch
}
