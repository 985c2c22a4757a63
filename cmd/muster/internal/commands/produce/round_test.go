package produce

import (
	"math/rand/v2"
	"slices"
	"sort"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/soak"
)

// A model is a sender whose broker refuses batches above a limit, and those with a record that has a key.
type model struct {
	*rounds
	random *rand.Rand
	limit  int
	open   map[int32][]line
	logs   map[int32][]int
}

func (m *model) send(l line) *refusedError {
	if !m.hasRoom(l) {
		if refused := m.endRound(); refused != nil {
			return refused
		}
	}
	m.add(l.Partition, l.wireBytes())
	m.open[l.Partition] = append(m.open[l.Partition], l)
	return nil
}

func (m *model) refusal(batch ...line) error {
	size := 0
	for _, l := range batch {
		if l.Key != nil {
			return kerr.InvalidRecord
		}
		size += len(l.Value)
	}
	if size > m.limit {
		return kerr.MessageTooLarge
	}
	return nil
}

func (m *model) endRound() *refusedError {
	for {
		for partition := range int32(modelPartitions) {
			batch := m.open[partition]
			err := m.refusal(batch...)
			if len(m.unwritten) > 0 && m.random.IntN(4) == 0 {
				err = kgo.ErrAborting
			}
			for _, l := range batch {
				if err != nil {
					m.noteUnwritten(l, err)
				} else {
					m.noteWritten(l)
					m.logs[partition] = append(m.logs[partition], l.number)
				}
			}
		}
		clear(m.open)
		again, refused := m.end()
		if len(again) == 0 {
			return refused
		}
		for _, l := range again {
			if refused := m.send(l); refused != nil {
				return refused
			}
		}
	}
}

const modelPartitions = 4

func TestRoundsWriteEachLineOnceAndInOrderUpToTheFirstBadOne(t *testing.T) {
	content, blamed := make([]byte, 2<<20), 0
	for _, seed := range soak.Seeds(t, soak.Rounds(300, 20_000)) {
		random := rand.New(rand.NewPCG(seed, 0))
		m := &model{newRounds(), random, 1 << (6 + random.IntN(16)), map[int32][]line{}, map[int32][]int{}}
		var refused *refusedError
		lines, firstBad := 1+random.IntN(400), 0
		for number := 1; number <= lines && refused == nil; number++ {
			l := line{&kgo.Record{Partition: random.Int32N(modelPartitions), Value: content[:random.IntN(m.limit)>>random.IntN(8)]}, number}
			switch random.IntN(600) {
			case 0:
				l.Key = []byte{}
			case 1:
				l.Value = make([]byte, m.limit+1)
			}
			if firstBad == 0 && m.refusal(l) != nil {
				firstBad = number
			}
			refused = m.send(l)
		}
		if refused == nil {
			refused = m.endRound()
		}
		named := 0
		if refused != nil {
			named, lines = refused.number, refused.number-1
			blamed++
		}
		if named != firstBad {
			t.Fatalf("seed %d: line %d is blamed, want %d", seed, named, firstBad)
		}
		var written []int
		for partition, log := range m.logs {
			if !slices.IsSorted(log) {
				t.Fatalf("seed %d: partition %d has the lines %v", seed, partition, log)
			}
			written = append(written, log...)
		}
		slices.Sort(written)
		once := len(slices.Compact(slices.Clone(written))) == len(written)
		complete := sort.SearchInts(written, lines+1) == lines
		if !once || !complete {
			t.Fatalf("seed %d: the lines %v are written, want 1 to %d once", seed, written, lines)
		}
	}
	t.Logf("%d runs had a bad line", blamed)
}

func TestLineThatWasOvertakenIsNotSentAgain(t *testing.T) {
	r := newRounds()
	r.noteUnwritten(line{&kgo.Record{}, 1}, kerr.MessageTooLarge)
	r.noteUnwritten(line{&kgo.Record{}, 2}, kerr.MessageTooLarge)
	r.noteWritten(line{&kgo.Record{}, 3})
	if again, refused := r.end(); again != nil || refused == nil || !refused.overtaken || refused.number != 1 {
		t.Errorf("got the lines %v and %+v, want none, and line 1 as overtaken", again, refused)
	}
}

func TestWhichTimestampsGetAWarning(t *testing.T) {
	now := time.UnixMilli(1_800_000_000_000)
	day := settings{"cleanup.policy": "compact,delete", "retention.ms": "86400000"}
	for name, c := range map[string]struct {
		settings  settings
		timestamp time.Time
		warns     bool
	}{
		"young":             {day, now.Add(-23 * time.Hour), false},
		"old":               {day, now.Add(-25 * time.Hour), true},
		"no timestamp":      {day, time.UnixMilli(-1), false},
		"no retention":      {settings{"cleanup.policy": "delete", "retention.ms": "-1"}, time.UnixMilli(0), false},
		"only compacted":    {settings{"cleanup.policy": "compact", "retention.ms": "1"}, time.UnixMilli(0), false},
		"replaced":          {settings{"message.timestamp.type": "LogAppendTime", "retention.ms": "-1"}, now, true},
		"unknown and young": {nil, now.Add(-time.Hour), false},
		"unknown and old":   {nil, now.Add(-usualRetention - time.Hour), true},
	} {
		if warning := c.settings.timestampWarning(c.timestamp, now); (warning != "") != c.warns {
			t.Errorf("%s: got the warning %q, want one: %t", name, warning, c.warns)
		}
	}
}
