package transfer

import (
	"errors"
	"fmt"
	"slices"

	"github.com/muster-io/muster/registry"
)

// ErrOutOfRange accompanies ErrRefused if an offset is outside its log. A consumer would
// discard such an offset, and a Kafka client by default skips to the log end.
var ErrOutOfRange = errors.New("outside of the log")

// OutOfRange says what to write for an offset outside its log. The zero value refuses it.
type OutOfRange string

// Choices for an offset outside its log.
const (
	UseEarliest OutOfRange = "earliest" // the log start
	UseLatest   OutOfRange = "latest"   // the log end
	UseNearest  OutOfRange = "nearest"  // the nearer of the two
	UseAsGiven  OutOfRange = "keep"     // the offset itself, for records that are copied later
)

// resolve returns the offset to write, with a note if offset is outside start to end.
func (o OutOfRange) resolve(offset, start, end int64) (to int64, note string, err error) {
	to = min(max(offset, start), end)
	if to == offset {
		return offset, "", nil
	}
	outside := fmt.Errorf("%d is %w, %d to %d", offset, ErrOutOfRange, start, end)
	switch o {
	case UseEarliest:
		to = start
	case UseLatest:
		to = end
	case UseNearest:
		return to, fmt.Sprintf("%v: clamped", outside), nil
	case UseAsGiven:
		return offset, outside.Error(), nil
	default:
		return offset, outside.Error(), outside
	}
	return to, fmt.Sprintf("%v: %d is used", outside, to), nil
}

// choice returns what the import may write instead of a line's offset.
func (in Import) choice() OutOfRange {
	if in.ToEarliest {
		return UseEarliest
	}
	return in.OutOfRange
}

// wholeTopics adds a line for each partition of a log in which a group has only other partitions.
// Without an offset, a Kafka client would by default start at the log end.
func wholeTopics(lines []Line, topics map[string]registry.TopicRecord) []Line {
	type reader struct{ group, topic, store string }
	has := map[reader]map[int32]bool{}
	for _, l := range lines {
		r := reader{l.Group, l.Topic, l.Store}
		if has[r] == nil {
			has[r] = map[int32]bool{}
		}
		has[r][l.Partition] = true
	}
	lines = slices.Clone(lines)
	for r, partitions := range has {
		for n := range topics[r.topic].Partitions {
			if !partitions[n] && !topics[r.topic].NoLog {
				lines = append(lines, Line{Group: r.group, Topic: r.topic, Partition: n, Store: r.store})
			}
		}
	}
	return lines
}

// confine compares an imported offset with its log, and replaces it if the import says so.
func (in Import) confine(r *Imported, start, end int64) error {
	to, note, err := in.OutOfRange.resolve(r.Offset, start, end)
	stays := r.Before != nil && (*r.Before == r.Offset || *r.Before > r.Offset && !in.Backwards)
	if stays && start <= *r.Before && *r.Before <= end {
		return nil // the group has a valid offset, which the line would not have changed
	}
	r.Offset, r.Note = to, note
	if err != nil && !stays {
		return fmt.Errorf("%s: %w", r.Line, err)
	}
	return nil
}
