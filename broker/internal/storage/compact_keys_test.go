package storage

import (
	"math/rand/v2"
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
)

func TestOffsetSetMatchesTheModel(t *testing.T) {
	seed := soak.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	for range 200 {
		from, n := r.Int64N(1000), 1+r.Int64N(300)
		room := (n + 63) / 64 * 64
		s, model := newOffsetSet(from, from+n, 8*1000), map[int64]bool{}
		for range 300 {
			offset := from - 5 + r.Int64N(room+10)
			if inside := offset >= from && offset < from+room; r.IntN(2) == 0 {
				s.add(offset)
				model[offset] = inside
			} else {
				s.remove(offset)
				delete(model, offset)
			}
			first := from - 2 + r.Int64N(room+4)
			next := first + 1 + r.Int64N(140)
			want := first >= from && next <= from+room
			for o := first; o < next; o++ {
				want = want && !model[o]
			}
			if got := s.none(first, next); got != want {
				t.Fatalf("none(%d, %d) of [%d, %d): %v", first, next, from, from+room, got)
			}
		}
	}
	if s := newOffsetSet(0, 1<<40, 16); len(s.bits) != 2 {
		t.Errorf("%d words", len(s.bits))
	}
}
