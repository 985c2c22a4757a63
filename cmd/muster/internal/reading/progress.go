package reading

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/muster-io/muster/cmd/muster/internal/waits"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// ShownUnread is how many unfinished partitions an error names.
const ShownUnread = 10

// Output is the state of whatever prints the records.
type Output struct {
	Printed atomic.Int64
	Writing atomic.Bool // the reader of the output may be slow
}

// Progress tells a waits.Watch how a consumer gets on.
type Progress struct {
	group  string
	output *Output
	cons   *consumer.Consumer
	// The group's reasons for a wait, as the listener has heard them last.
	held, refused atomic.Pointer[string]
	Missing       atomic.Pointer[[]string]

	// furthest keeps a partition that is lost and read again from counting as progress.
	furthest map[registry.Partition]int64
	steps    int64
}

// NewProgress adds its functions to the listener of cfg.
func NewProgress(cfg *consumer.Config, output *Output) *Progress {
	r := &Progress{group: cfg.Group, output: output, furthest: map[registry.Partition]int64{}}
	r.Missing.Store(new([]string))
	cfg.Listener.Missing = func(topics []string) { r.Missing.Store(&topics) }
	cfg.Listener.Refused = func(reason string) { r.refused.Store(&reason) }
	cfg.Listener.Waiting = func(p registry.Partition, holder string) {
		r.held.Store(new(fmt.Sprintf("member %s, which still owns %s", holder, safetext.Partition(p.Topic, p.Number))))
	}
	return r
}

// Of returns the stage in which cons reads.
func (r *Progress) Of(cons *consumer.Consumer) *waits.Stage {
	r.cons = cons
	return &waits.Stage{Progress: r.progress, Partitions: r.partitions, Otherwise: r.otherwise, Summary: r.summary}
}

// progress does not count records after the awaited end, or a busy partition would hide one that
// stands still.
func (r *Progress) progress() (steps int64, waits bool) {
	list, _ := r.cons.Positions()
	for _, p := range list {
		if p.End != offsets.None {
			p.Next = min(p.Next, p.End)
		}
		if furthest, seen := r.furthest[p.Partition]; p.Next != offsets.None && (!seen || p.Next > furthest) {
			r.furthest[p.Partition] = p.Next
			r.steps++
		}
	}
	return r.steps, !r.output.Writing.Load()
}

func (r *Progress) unread() (list []consumer.Position, whole bool) {
	list, whole = r.cons.Positions()
	return slices.DeleteFunc(list, func(p consumer.Position) bool { return p.AtEnd }), whole
}

func (r *Progress) partitions() (partitions []registry.TopicPartition) {
	list, _ := r.unread()
	for _, p := range list {
		partitions = append(partitions, p.Partition.TopicPartition())
	}
	slices.SortFunc(partitions, groupapi.ComparePartitions)
	return partitions
}

func (r *Progress) otherwise() string {
	list, whole := r.unread()
	held, refused, missing := r.held.Load(), r.refused.Load(), *r.Missing.Load()
	switch {
	case refused != nil && *refused != "":
		return fmt.Sprintf("group %s, which cannot assign its partitions: %s", r.group, *refused)
	case !whole && held != nil:
		return *held
	case !whole:
		return fmt.Sprintf("group %s to give this member its partitions", r.group)
	case len(missing) > 0 && len(list) == 0:
		return "topic " + missing[0] + ", which does not exist"
	case slices.ContainsFunc(list, func(p consumer.Position) bool { return p.Next == offsets.None }):
		return fmt.Sprintf("the offsets of group %s", r.group)
	}
	return "records"
}

func (r *Progress) summary() string {
	text := safetext.Count(r.output.Printed.Load(), "record") + " printed"
	list, whole := r.unread()
	var unread []string
	for _, p := range list {
		name := safetext.Partition(p.Partition.Topic, p.Partition.Number)
		if p.Next != offsets.None {
			name += fmt.Sprint(" from offset ", p.Next)
		}
		unread = append(unread, name)
	}
	if !whole {
		unread = append(unread, "the partitions that this member does not own now")
	}
	if len(unread) > 0 {
		text += "; not read: " + safetext.List(unread, ShownUnread)
	}
	return text
}
