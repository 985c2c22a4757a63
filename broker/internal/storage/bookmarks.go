package storage

import "sync"

// bookmarks are the places where readers have stopped. Most go on from there, and need
// neither the index nor a walk then.
type bookmarks struct {
	mu     sync.Mutex
	places [8]bookmark
	oldest int
}

// bookmark says that a batch begins at position, and the offset that a reader asks for then.
type bookmark struct {
	file     *sharedFile // a compaction puts another in its place
	offset   int64
	position int64
}

// find returns the position at which a reader has stopped before offset.
func (b *bookmarks) find(file *sharedFile, offset int64) (position int64, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i := range b.places {
		if p := &b.places[i]; p.file == file && p.offset == offset {
			return p.position, true
		}
	}
	return 0, false
}

// move notes that who began to read at an offset will go on at a place.
func (b *bookmarks) move(from int64, to bookmark) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i := range b.places {
		if p := &b.places[i]; p.file == to.file && p.offset == from {
			*p = to
			return
		}
	}
	b.places[b.oldest] = to
	b.oldest = (b.oldest + 1) % len(b.places)
}
