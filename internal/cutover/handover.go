package cutover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// Only the hand-over of offsets can be proven. A fetch names no group, and a first commit does not
// show where its consumer began.

const (
	// maxRanges bounds the ranges that Findings name.
	maxRanges = 20
	// maxHandovers bounds the Handovers that one key keeps.
	maxHandovers = 10
)

// The places of a Handover.
const ZooKeeper, Muster, Kafka = "zookeeper", "muster", "kafka"

// A Result is the verdict on a Handover.
type Result string

const (
	// Intact means that the new side had an offset for each partition before its first consumer
	// came, within the log and no larger than the old side's.
	Intact  Result = "intact"
	Gap     Result = "gap"
	Unknown Result = "unknown"
)

// A Cause says why a Range may not have been read.
type Cause string

const (
	Larger     Cause = "larger-offset" // the new side had a larger offset
	OutsideLog Cause = "outside-log"
	NoCopy     Cause = "no-copy"   // the new side lacked the offset
	NoOffset   Cause = "no-offset" // both sides lacked an offset
	Unseen     Cause = "unseen"    // no daemon saw the offsets before the first consumer came
)

// A Range is the records of a partition from From up to, but not including, To.
type Range struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"` // -1 if it is unknown
	Cause     Cause  `json:"cause"`
}

func (r Range) String() string {
	if r.To <= r.From {
		return fmt.Sprintf("%s/%d from offset %d (%s)", r.Topic, r.Partition, r.From, r.Cause)
	}
	return fmt.Sprintf("%s/%d offsets %d to %d (%s)", r.Topic, r.Partition, r.From, r.To-1, r.Cause)
}

// Findings are the partitions that are not intact.
type Findings struct {
	Causes map[Cause]int `json:"causes,omitempty"` // counts all such partitions
	Ranges []Range       `json:"ranges,omitempty"` // has the first maxRanges of them
}

// Add adds a range.
func (f *Findings) Add(r Range) {
	if f.Causes == nil {
		f.Causes = map[Cause]int{}
	}
	f.Causes[r.Cause]++
	if len(f.Ranges) < maxRanges && r.Topic != "" {
		f.Ranges = append(f.Ranges, r)
	}
}

// Result returns the worst verdict.
func (f Findings) Result() Result {
	switch {
	case f.Causes[Larger]+f.Causes[OutsideLog] > 0:
		return Gap
	case len(f.Causes) > 0:
		return Unknown
	}
	return Intact
}

// Text names the first ranges, no more than most, and counts the others.
func (f Findings) Text(most int) string {
	var texts []string
	for _, r := range f.Ranges[:min(most, len(f.Ranges))] {
		texts = append(texts, r.String())
	}
	if len(texts) == 0 && len(f.Causes) > 0 {
		return "no daemon has recorded the offsets, as when an earlier release moved the group"
	}
	total := 0
	for _, n := range f.Causes {
		total += n
	}
	return safetext.More(strings.Join(texts, ", "), total-len(texts))
}

// A Handover is a group's change of sides. From equals To if the group has stayed while its offsets left the log.
type Handover struct {
	Time       time.Time `json:"time,omitzero"`
	Revision   int64     `json:"revision"` // the registry's revision just before the move
	From       string    `json:"from"`
	To         string    `json:"to"`
	Partitions int       `json:"partitions"`
	Findings
}

// Unrecorded returns a Handover of which nothing is known.
func Unrecorded(from, to string) Handover {
	return Handover{From: from, To: to, Findings: Findings{Causes: map[Cause]int{Unseen: 1}}}
}

// Summary describes h in one line.
func (h Handover) Summary() string {
	return strings.TrimSuffix(fmt.Sprintf("from %s to %s, %s: %s", h.From, h.To, h.Result(), h.Text(3)), ": ")
}

// AppendHandover adds h to a copy of list. To make room, it drops the oldest intact Handover, or else the
// oldest unknown one, or else the oldest gap. The first Handover always stays.
func AppendHandover(list []Handover, h Handover) []Handover {
	list = slices.Clone(list)
	for _, result := range []Result{Intact, Unknown, Gap} {
		for i := 1; i < len(list) && len(list) >= maxHandovers; i++ {
			if list[i].Result() == result {
				list = slices.Delete(list, i, i+1)
			}
		}
	}
	return append(list, h)
}

// ParseMoves reads a key below DirMoves. An unreadable key has no Handovers.
func ParseMoves(kv registry.KV) (list []Handover) {
	if json.Unmarshal(kv.Value, &list) != nil {
		return nil
	}
	return list
}

// Handovers returns a group's moves, oldest first. It adds the takes that no daemon has recorded.
func (e Estate) Handovers(group string) []Handover {
	list, rec := slices.Clone(e.Moves[group]), e.Records[group]
	switch wasHere := rec.State == Here || rec.Returned; {
	case len(list) > 0 && list[0].To == ZooKeeper:
		list = slices.Insert(list, 0, Unrecorded(ZooKeeper, Muster))
	case len(list) == 0 && wasHere && !rec.New:
		list = append(list, Unrecorded(ZooKeeper, Muster))
	}
	if n := len(list); n > 0 && list[n-1].To == ZooKeeper && rec.State == Here {
		list = append(list, Unrecorded(ZooKeeper, Muster))
		list[n].Revision = rec.revision
	}
	list = append(list, e.Copies[group].Moves...)
	slices.SortStableFunc(list, func(a, b Handover) int { return cmp.Compare(a.Revision, b.Revision) })
	return list
}

// readDetails is like ReadVisible, but reads only the record, the moves and the copies of one group.
func readDetails(ctx context.Context, st registry.Store, root registry.Root, group string) (Estate, error) {
	p := In(root)
	res, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(p.Record(group)), registry.Get(p.Moves(group)), registry.Get(p.Copies(group))}})
	if err != nil && !errors.Is(err, registry.ErrPermission) {
		return Estate{}, fmt.Errorf("read the state of the cut-over: %w", err)
	}
	var kvs []registry.KV
	for _, item := range res.Items {
		kvs = append(kvs, item.KVs...)
	}
	return p.Parse(kvs), nil
}

// ReadHandovers is Estate.Handovers for a group in a store.
func ReadHandovers(ctx context.Context, st registry.Store, root registry.Root, group string) ([]Handover, error) {
	e, err := readDetails(ctx, st, root, group)
	return e.Handovers(group), err
}
