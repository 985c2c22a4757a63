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
	"github.com/muster-io/muster/registry"
)

// shownLineRuns is how many runs of unacknowledged lines an error names.
const shownLineRuns = 20

// SentLines tracks the lines that are not acknowledged. The client's buffer bounds their number.
type SentLines struct {
	Topic string

	mu           sync.Mutex
	pending      map[*kgo.Record]sentLine
	last         int // the number of the last line
	acknowledged int
}

type sentLine struct {
	number    int
	partition int32 // -1 until the client knows the topic
	refused   bool  // the line is certainly not in the log
}

// NewSentLines returns a SentLines without lines.
func NewSentLines(topic string) *SentLines {
	return &SentLines{Topic: topic, pending: map[*kgo.Record]sentLine{}}
}

// Add notes that the line with that number is sent as r, perhaps again.
func (s *SentLines) Add(r *kgo.Record, number int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending[r] = sentLine{number: number, partition: -1}
	s.last = max(s.last, number)
}

// OnProduceRecordPartitioned implements kgo.HookProduceRecordPartitioned.
func (s *SentLines) OnProduceRecordPartitioned(r *kgo.Record, _ int32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if line, ok := s.pending[r]; ok {
		s.pending[r] = sentLine{number: line.number, partition: r.Partition}
	}
}

// Acknowledge notes that r is written.
func (s *SentLines) Acknowledge(r *kgo.Record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.pending, r)
	s.acknowledged++
}

// Refuse notes that r is not written.
func (s *SentLines) Refuse(r *kgo.Record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	line := s.pending[r]
	line.refused = true
	s.pending[r] = line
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
		Partitions: func() []registry.TopicPartition {
			s.mu.Lock()
			defer s.mu.Unlock()
			set := map[registry.TopicPartition]bool{}
			for _, line := range s.pending {
				set[registry.TopicPartition{Topic: s.Topic, Number: line.partition}] = true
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
	var doubtful, refused []int
	for _, line := range s.pending {
		if line.refused {
			refused = append(refused, line.number)
		} else {
			doubtful = append(doubtful, line.number)
		}
	}
	text := safetext.Count(s.acknowledged, "record") + " acknowledged"
	text += listLines("not acknowledged, but possibly written", doubtful) + listLines("not written", refused)
	if !whole {
		text += fmt.Sprintf("; nothing after line %d was sent", s.last)
	}
	return text
}

// listLines returns a part of the summary, which is empty if there are no such lines.
func listLines(fate string, numbers []int) string {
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
	case len(numbers) == 0:
		return ""
	case len(numbers) == 1:
		return fmt.Sprintf("; %s: line %s", fate, runs[0])
	case len(runs) > shownLineRuns:
		runs = append(runs[:shownLineRuns-1:shownLineRuns-1], "…", runs[len(runs)-1])
	}
	return fmt.Sprintf("; %d %s: lines %s", len(numbers), fate, strings.Join(runs, ","))
}
