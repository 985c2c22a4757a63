package cutover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// Muster can prove only that a group's offsets reached the new side, not that the consumers started at them. A
// fetch request names no group, and a consumer's first commit does not show at which offset the consumer began.
// Only Muster's own consumer tells more; see Start.

const (
	// A Findings value lists up to maxRanges partitions one by one. After that it adds only one entry for
	// each further pair of topic and cause, up to maxTopicRanges entries in all.
	maxRanges, maxTopicRanges = 20, 120
	// maxHandovers is the largest number of a group's past moves that one etcd key stores.
	maxHandovers = 10
)

// These are the sides between which a group can move, as Handover.From and Handover.To name them.
const ZooKeeper, Muster, Kafka = "zookeeper", "muster", "kafka"

// A Result says whether a group may have skipped records when it moved to another side.
type Result string

const (
	// Intact means that the move skipped no records. Before the first consumer started on the new side, that side
	// had an offset for each partition, and the offset was within the log and no larger than the old side's. A partition
	// without an offset counts too, if it has a Start.
	Intact  Result = "intact"
	Gap     Result = "gap"
	Unknown Result = "unknown"
)

// A Cause says why a group may have skipped some records of a partition.
type Cause string

const (
	Larger     Cause = "larger-offset" // the side to which the group moved had a larger offset than the side that it left
	OutsideLog Cause = "outside-log"
	NoCopy     Cause = "no-copy"   // the side to which the group moved had no offset for the partition
	NoOffset   Cause = "no-offset" // neither side had an offset for the partition
	Unseen     Cause = "unseen"    // no daemon saw the offsets just before the first consumer started on the new side
	StaleNode  Cause = "stale-node"
	OneOffset  Cause = "one-offset"
	NoMember   Cause = "no-member" // a client that never joined the group at Kafka has committed a larger offset
	Overtaken  Cause = "overtaken" // the log's start passed the committed offset of a running group, which committed again soon
)

// gapCauses are the causes for which records are known to be skipped.
var gapCauses = []Cause{Larger, OutsideLog, StaleNode}

// Meaning returns a sentence that tells an operator why records may have been skipped.
func (c Cause) Meaning() string {
	return map[Cause]string{
		Larger:     "the new side had a larger offset than the old side",
		OutsideLog: "the log drops records that the group has not read, or has ended before the group's offset; a consumer then begins as its auto.offset.reset says, and may skip the others too",
		NoCopy:     "Kafka lacked the group's offset, so its consumers began as their auto.offset.reset says",
		NoOffset:   "the partition had records and no offset, so its consumer began as its auto.offset.reset says",
		Unseen:     "no daemon saw the offsets just before the first consumer came, so it is unknown where that consumer began",
		NoMember:   "a client has committed at Kafka without joining the group; a consumer that assigns its partitions has read these records, but a tool or MirrorMaker has skipped them",
		Overtaken:  "the log dropped records that a running group had not committed; a consumer that had fetched them lost nothing, but a stalled one went on as its auto.offset.reset says",
		StaleNode:  "ZooKeeper had an offset that Muster had deleted, as after a topic was deleted and created again",
		OneOffset:  "the log had dropped one offset, which was a record or only the end of a transaction",
	}[c]
}

// A Range describes records of one partition that a group may have skipped: those from offset From up to, but not including, offset To.
type Range struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"` // -1 if the end of the skipped records is unknown
	Cause     Cause  `json:"cause"`
	// More counts the other partitions of this topic in which records may be skipped for the same Cause,
	// and which are not listed separately.
	More int `json:"more,omitempty"`
	// Warning tells apart two dangers that concern the same records at different times. It is the etcd revision at which the copier
	// first listed the danger in Copies.Doubts. A move that makes the danger come true has the same Warning, and other moves have none.
	Warning int64 `json:"warning,omitempty"`
	// PastEnd means that the group's offset From has been past the end of the log. The endangered records then
	// come before From: the log has given their offsets to new records. It is set only with the cause OutsideLog.
	PastEnd bool `json:"past_end,omitempty"`
}

func (r Range) String() string {
	if r.PastEnd {
		return fmt.Sprintf("%s before offset %d, which was past the end of the log (%s)", safetext.Partition(r.Topic, r.Partition), r.From, r.Cause)
	}
	if r.To <= r.From {
		return fmt.Sprintf("%s from offset %d (%s)", safetext.Partition(r.Topic, r.Partition), r.From, r.Cause)
	}
	if r.Cause == OutsideLog || r.Cause == Overtaken { // the consumer may also have skipped the records that the log still had
		return fmt.Sprintf("%s offsets %d to %d or beyond (%s)", safetext.Partition(r.Topic, r.Partition), r.From, r.To-1, r.Cause)
	}
	return fmt.Sprintf("%s offsets %d to %d (%s)", safetext.Partition(r.Topic, r.Partition), r.From, r.To-1, r.Cause)
}

// Item returns the text that identifies the records of r when an operator accepts that they may be skipped. If a move makes
// a danger come true, the move yields the same text as the danger, so the operator need not accept these records again.
func (r Range) Item() string {
	item := fmt.Sprintf("%s/%d %s %d", r.Topic, r.Partition, r.Cause, r.From)
	switch r.Cause {
	case NoOffset: // leave out r.From, which is the start of the log and so keeps changing
		item = fmt.Sprintf("%s/%d %s", r.Topic, r.Partition, r.Cause)
	case Larger: // the move may have either cause
		item = fmt.Sprintf("%s/%d %s %d", r.Topic, r.Partition, NoCopy, r.From)
	}
	if r.More > 0 {
		item += fmt.Sprint(" +", r.More)
	}
	if r.Warning != 0 {
		item += fmt.Sprint(" @", r.Warning)
	}
	return item
}

// MissingAtKafka is the name under which an operator accepts that Kafka has lost offsets of a group.
const MissingAtKafka = "missing-at-kafka"

// ResetToEarliest returns the words of the command that resets the partitions of ranges to the start of their logs.
func ResetToEarliest(ranges []Range) string {
	var words strings.Builder
	for ofTopic := range safetext.Runs(ranges, func(a, b Range) bool { return a.Topic == b.Topic }) {
		numbers := make([]string, len(ofTopic))
		for i, r := range ofTopic {
			numbers[i] = fmt.Sprint(r.Partition)
		}
		fmt.Fprintf(&words, "--topic %s:%s ", ofTopic[0].Topic, strings.Join(numbers, ","))
	}
	return "offsets reset " + words.String() + "--to-earliest --execute"
}

// A Take tells the copier what the old ZooKeeper knows about a group that is moving to Muster.
type Take struct {
	// LastCommit is the time of the group's last commit. It is zero if the group may have committed elsewhere since.
	LastCommit time.Time
	// Created returns when a partition was created, or the zero time if that is unknown.
	Created func(registry.TopicPartition) time.Time
	// Fence has the conditions for each write to the registry.
	Fence []registry.Cond
}

// Findings lists the partitions in which a group may have skipped records, or may skip them at its next start.
type Findings struct {
	Causes map[Cause]int `json:"causes,omitempty"` // the number of affected partitions for each cause, including partitions not in Ranges
	Ranges []Range       `json:"ranges,omitempty"` // the affected offsets in some of the partitions; see maxRanges for the limit
}

// Add counts one more partition in which records may be skipped, and lists it in f.Ranges if the limits allow.
func (f *Findings) Add(r Range) {
	if f.Causes == nil {
		f.Causes = map[Cause]int{}
	}
	f.Causes[r.Cause]++
	alike := slices.IndexFunc(f.Ranges, func(other Range) bool { return other.Topic == r.Topic && other.Cause == r.Cause })
	switch {
	case r.Topic == "":
	case len(f.Ranges) < maxRanges, alike < 0 && len(f.Ranges) < maxTopicRanges:
		f.Ranges = append(f.Ranges, r)
	case alike >= 0:
		f.Ranges[alike].More++
	}
}

// Map returns a copy of f in which each entry of Ranges is replaced by the result of replace. If that result has no Cause, the entry
// is removed, and its partitions are no longer counted. Partitions that are only counted in Causes, without an entry, remain counted.
func (f Findings) Map(replace func(Range) Range) (mapped Findings) {
	counts := map[Cause]int{}
	maps.Copy(counts, f.Causes)
	for _, r := range f.Ranges {
		counts[r.Cause] -= 1 + r.More
		if next := replace(r); next.Cause != "" {
			next.More = r.More
			counts[next.Cause] += 1 + r.More
			mapped.Ranges = append(mapped.Ranges, next)
		}
	}
	maps.DeleteFunc(counts, func(_ Cause, n int) bool { return n <= 0 })
	if len(counts) > 0 {
		mapped.Causes = counts
	}
	return mapped
}

// Without returns a copy of f without the entries of Ranges for which chosen reports true.
func (f Findings) Without(chosen func(Range) bool) Findings {
	return f.Map(func(r Range) Range {
		if chosen(r) {
			return Range{}
		}
		return r
	})
}

// Of returns a copy of f with only the partitions in which records may be skipped for one of the given causes.
func (f Findings) Of(causes ...Cause) Findings {
	found := f.Without(func(r Range) bool { return !slices.Contains(causes, r.Cause) })
	maps.DeleteFunc(found.Causes, func(c Cause, _ int) bool { return !slices.Contains(causes, c) })
	return found
}

// Count returns the number of partitions in which records may be skipped.
func (f Findings) Count() (total int) {
	for _, n := range f.Causes {
		total += n
	}
	return total
}

// Unlisted returns the number of partitions that f counts, but for which no entry of f.Ranges stands.
func (f Findings) Unlisted() int {
	n := f.Count()
	for _, r := range f.Ranges {
		n -= 1 + r.More
	}
	return n
}

// Result returns Gap if records are skipped in any partition, Unknown if they only may be, and Intact if f has no partitions.
func (f Findings) Result() Result {
	switch {
	case slices.ContainsFunc(gapCauses, func(c Cause) bool { return f.Causes[c] > 0 }):
		return Gap
	case len(f.Causes) > 0:
		return Unknown
	}
	return Intact
}

// Text describes for an operator which records may be skipped. It lists up to most partitions, and gives the number of the others.
func (f Findings) Text(most int) string {
	var texts []string
	for _, r := range f.Ranges[:min(most, len(f.Ranges))] {
		texts = append(texts, r.String())
	}
	switch {
	case len(texts) > 0, f.Count() == 0:
		return safetext.More(strings.Join(texts, ", "), f.Count()-len(texts))
	case f.Count() == f.Causes[Unseen]:
		return "no daemon has recorded the offsets at the time of the move"
	}
	return "records of " + safetext.Count(f.Count(), "partition") + ", whose offsets are unknown"
}

// A Handover records one move of a group from one side to another, with the records that the group may have skipped. If From
// equals To, the group did not move, but resumed on the same side with offsets that were missing or no longer in the log.
type Handover struct {
	Time       time.Time `json:"time,omitzero"`
	Revision   int64     `json:"revision"` // the registry's revision just before the move
	From       string    `json:"from"`
	To         string    `json:"to"`
	Partitions int       `json:"partitions"`
	Findings

	// Started means that consumers at Muster were waiting for a take, or that members have ended a rest. Idle means that
	// a group had no consumers on either side at its take. Both are false for a take that an earlier release made.
	Started bool  `json:"started,omitempty"`
	Idle    bool  `json:"idle,omitempty"`
	RestMs  int64 `json:"rest_ms,omitempty"` // the time from the group's last commit in ZooKeeper until the take
	// Running means that the group neither moved nor rested: the log's start passed its committed offsets while it had members.
	Running bool `json:"running,omitempty"`
}

// Suspect reports whether the move skipped records, or whether a consumer started without an offset after
// the move. In the second case, the consumer's auto.offset.reset decided whether it skipped records.
// A return to the old ZooKeeper counts as a start, because no daemon records what the group's consumers do afterwards.
func (h Handover) Suspect() bool {
	consumerStarted := h.Started || h.From != ZooKeeper
	return h.Result() == Gap || h.Causes[NoCopy] > 0 || (h.Causes[NoOffset] > 0 && consumerStarted)
}

// Unrecorded returns a Handover for a move that no daemon has recorded, so that it is unknown whether the move skipped records.
func Unrecorded(from, to string) Handover {
	return Handover{From: from, To: to, Findings: Findings{Causes: map[Cause]int{Unseen: 1}}}
}

// Summary describes the move, and the records that it may have skipped, in one line.
func (h Handover) Summary() string {
	where := "from " + h.From + " to " + h.To
	if h.Running {
		where = "while it ran at " + h.To
	} else if h.From == h.To {
		where = "after a rest at " + h.To
	}
	if gaps := h.Of(gapCauses...); gaps.Count() > 0 && gaps.Count() < h.Count() {
		others := h.Without(func(r Range) bool { return slices.Contains(gapCauses, r.Cause) })
		maps.DeleteFunc(others.Causes, func(c Cause, _ int) bool { return slices.Contains(gapCauses, c) })
		return fmt.Sprintf("%s, %s: %s; %s: %s", where, Gap, gaps.Text(3), Unknown, others.Text(3))
	}
	return strings.TrimSuffix(fmt.Sprintf("%s, %s: %s", where, h.Result(), h.Text(3)), ": ")
}

// AppendHandover adds the move h to a copy of list. If the list is full, it drops the oldest move that skipped no records. If there is no
// such move, it drops the oldest move that is not Suspect, and if all are Suspect, the oldest move. It never drops the list's first move.
func AppendHandover(list []Handover, h Handover) []Handover {
	list = slices.Clone(list)
	for _, mayGo := range []func(Handover) bool{
		func(h Handover) bool { return h.Result() == Intact },
		func(h Handover) bool { return !h.Suspect() },
		func(Handover) bool { return true },
	} {
		for i := 1; i < len(list) && len(list) >= maxHandovers; i++ {
			if mayGo(list[i]) {
				list = slices.Delete(list, i, i+1)
			}
		}
	}
	return append(list, h)
}

// ParseMoves decodes a group's past moves from a key below DirMoves. It returns nil if the value is unreadable.
func ParseMoves(kv registry.KV) (list []Handover) {
	if json.Unmarshal(kv.Value, &list) != nil {
		return nil
	}
	return list
}

// Handovers returns a group's moves, oldest first, including takes that must have happened although no daemon
// recorded them. From the skipped records of each move, it leaves out the topics that the group no longer reads. If
// a reset or a commit has moved an offset back into the log, Handovers also leaves out the lost records that an earlier move already reports.
// An offset outside the log is no loss in a take without consumers; see withoutUnusedOffsets.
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
	var moves []Handover
	for i, h := range list {
		h.Findings = e.OfReadTopics(group, h.withoutStarts(e.Starts[group]), h.Time)
		if h.Idle {
			h.Findings = e.Copies[group].withoutUnusedOffsets(h.Findings, list[i+1:])
		}
		if h.From == h.To && !h.Started {
			h.Findings = h.Without(func(r Range) bool { return slices.ContainsFunc(moves, r.droppedBefore) })
		}
		if h.From != h.To || h.Count() > 0 {
			moves = append(moves, h)
		}
	}
	return moves
}

// droppedBefore reports whether the earlier move h already reports the same loss as r: records that
// retention deleted before the group read them, in the same partition and from the same offset.
func (r Range) droppedBefore(h Handover) bool {
	dropped := r.Cause == OutsideLog || r.Cause == Overtaken
	return dropped && !r.PastEnd && slices.ContainsFunc(h.Ranges, func(earlier Range) bool {
		return earlier.Cause == OutsideLog && earlier.Topic == r.Topic && earlier.Partition == r.Partition && earlier.From == r.From
	})
}

// ReadDetails reads the part of the cut-over's state that concerns one group's moves and its copies in
// Kafka. If the user may not read the keys, it returns an empty state and no error.
func ReadDetails(ctx context.Context, st registry.Store, root registry.Root, group string) (Estate, error) {
	p := In(root)
	ops := []registry.Op{
		{Kind: registry.OpGet, Key: p.Sources(), Prefix: true},
		{Kind: registry.OpGet, Key: p.Dir(DirIgnored), Prefix: true},
		{Kind: registry.OpGet, Key: p.Starts(group), Prefix: true},
	}
	for _, key := range []string{p.Census(), p.Record(group), p.Pending(group), p.Moves(group), p.Copies(group), p.Accepted(group)} {
		ops = append(ops, registry.Get(key))
	}
	res, err := st.Txn(ctx, registry.Txn{Then: ops})
	if err != nil && !errors.Is(err, registry.ErrPermission) {
		return Estate{}, fmt.Errorf("read the state of the cut-over: %w", err)
	}
	var kvs []registry.KV
	for _, item := range res.Items {
		kvs = append(kvs, item.KVs...)
	}
	return p.Parse(kvs), nil
}

// ReadHandovers reads a group's moves from the registry, oldest first; see Estate.Handovers.
func ReadHandovers(ctx context.Context, st registry.Store, root registry.Root, group string) ([]Handover, error) {
	e, err := ReadDetails(ctx, st, root, group)
	return e.Handovers(group), err
}
