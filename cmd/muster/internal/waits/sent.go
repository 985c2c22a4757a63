package waits

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
)

// shownLineRuns is how many runs of unacknowledged lines an error names.
const shownLineRuns = 20

// SentLines tracks the lines that are not acknowledged. The client's buffer bounds their number.
type SentLines struct {
	Topic string

	mu      sync.Mutex
	pending map[*kgo.Record]sentLine
	last    int // the number of the last line
}

type sentLine struct {
	number    int
	partition int32 // -1 until the client knows the topic
}

// NewSentLines returns a SentLines without lines.
func NewSentLines(topic string) *SentLines {
	return &SentLines{Topic: topic, pending: map[*kgo.Record]sentLine{}}
}

// Add notes that the line with that number is sent as r.
func (s *SentLines) Add(r *kgo.Record, number int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending[r], s.last = sentLine{number, -1}, number
}

// OnProduceRecordPartitioned implements kgo.HookProduceRecordPartitioned.
func (s *SentLines) OnProduceRecordPartitioned(r *kgo.Record, _ int32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if line, ok := s.pending[r]; ok {
		s.pending[r] = sentLine{line.number, r.Partition}
	}
}

// Acknowledge notes that r is written.
func (s *SentLines) Acknowledge(r *kgo.Record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pending, r)
}

// Stage measures progress by the oldest line, so that healthy partitions cannot hide one that
// stands still.
func (s *SentLines) Stage() *Stage {
	return &Stage{
		Progress: func() (int64, bool) {
			s.mu.Lock()
			defer s.mu.Unlock()
			oldest := s.last + 1
			for _, line := range s.pending {
				oldest = min(oldest, line.number)
			}
			return int64(oldest), len(s.pending) > 0
		},
		Partitions: func() []groupapi.Partition {
			s.mu.Lock()
			defer s.mu.Unlock()
			set := map[groupapi.Partition]bool{}
			for _, line := range s.pending {
				set[groupapi.Partition{Topic: s.Topic, Number: line.partition}] = true
			}
			return slices.SortedFunc(maps.Keys(set), groupapi.ComparePartitions)
		},
		Otherwise: func() string {
			return "the brokers, which answer but do not acknowledge the records; see their logs, and muster status"
		},
	}
}

// Summary says what became of the lines. Unless whole is set, the input may have more.
func (s *SentLines) Summary(whole bool) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	text := safetext.Count(s.last-len(s.pending), "record") + " acknowledged"
	var numbers []int
	for _, line := range s.pending {
		numbers = append(numbers, line.number)
	}
	slices.Sort(numbers)
	var runs []string
	for run := range safetext.Runs(numbers, func(a, b int) bool { return b == a+1 }) {
		if len(run) == 1 {
			runs = append(runs, fmt.Sprint(run[0]))
		} else {
			runs = append(runs, fmt.Sprint(run[0], "-", run[len(run)-1]))
		}
	}
	switch {
	case len(numbers) == 1:
		text += "; not acknowledged, but possibly written: line " + runs[0]
	case len(runs) > shownLineRuns:
		text += fmt.Sprintf("; %d not acknowledged, but possibly written: lines %s,…,%s", len(numbers), strings.Join(runs[:shownLineRuns-1], ","), runs[len(runs)-1])
	case len(numbers) > 1:
		text += fmt.Sprintf("; %d not acknowledged, but possibly written: lines %s", len(numbers), strings.Join(runs, ","))
	}
	if !whole {
		text += fmt.Sprintf("; nothing after line %d was sent", s.last)
	}
	return text
}
