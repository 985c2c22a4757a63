package survey

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// This file implements "muster cutover accept". It identifies each finding exactly, so that accepting
// one finding does not hide a later one of the same kind.

// acceptable lists the kinds of obstacle that an operator can accept. Each has a function that returns strings which identify
// the obstacle, such as its partitions. If the function is nil or returns nothing, the obstacle's description identifies it.
// The other kinds of obstacle end when the group leaves ZooKeeper, or do not make "muster cutover finish" fail.
var acceptable = map[string]func(subject) []string{
	Skipped:        subject.suspectMoveItems,
	Bypassed:       subject.bypassItems,
	OutsideLog:     subject.outsideLogItems,
	NoOffset:       subject.noOffsetItems,
	KafkaAhead:     doubtItems(cutover.Larger),
	MissingAtKafka: doubtItems(cutover.NoCopy),
	NotCopied:      nil,
	Untracked:      nil,
	PlainMarks:     nil,
	MayExpire:      nil,
	StaleNode:      subject.staleNodeItems,
	HiddenTopic:    nil,
	GroupDenied:    nil,
	MissingACLs:    nil,
}

// Acceptable returns the names of the findings that an operator can accept, sorted.
func Acceptable() []string {
	return slices.Sorted(slices.Values(slices.AppendSeq([]string{cutover.ShortRetention, cutover.OldClientFinding, cutover.DroppedFinding}, maps.Keys(acceptable))))
}

// warnedBy lists, for each cause of skipped records, the kinds of obstacle that warn of these records before a move skips them.
var warnedBy = map[cutover.Cause][]string{
	cutover.NoOffset: {NoOffset},
	cutover.Larger:   {KafkaAhead},
	cutover.NoCopy:   {MissingAtKafka, KafkaAhead},
}

// revisionSuffix returns the part of an item that says at which etcd revision the finding began, or "" if revision is 0.
func revisionSuffix(revision int64) string {
	if revision == 0 {
		return ""
	}
	return fmt.Sprint(" @", revision)
}

// rangeItems returns the Item of each entry of found.Ranges. If found counts further
// partitions, one more item has their number, followed by the text since, which must identify the finding.
func rangeItems(found cutover.Findings, since string) (items []string) {
	for _, r := range found.Ranges {
		items = append(items, r.Item())
	}
	if n := found.Unlisted(); n > 0 {
		items = append(items, fmt.Sprint("+", n, since))
	}
	return items
}

func doubtItems(cause cutover.Cause) func(subject) []string {
	return func(s subject) []string { return s.itemsOfDoubts(cause) }
}

// itemsOfDoubts returns the strings that identify the partitions in which the group's next consumer may skip records for the given cause.
func (s standing) itemsOfDoubts(cause cutover.Cause) []string {
	var newest int64
	for _, r := range s.doubts().Ranges {
		newest = max(newest, r.Warning)
	}
	return rangeItems(s.doubts().Of(cause), revisionSuffix(newest))
}

func (s subject) outsideLogItems() []string {
	return append(s.itemsOfDroppedRecords(), s.oldOffsetsOutsideLog()...)
}

// itemsOfDroppedRecords identifies the offsets that have left the log. Each item has the log's start, so that it is a new
// finding when the log drops more records. The copier does not store that start, because it would have to write too often.
func (s standing) itemsOfDroppedRecords() []string {
	items := s.itemsOfDoubts(cutover.OutsideLog)
	for i, r := range s.doubts().Of(cutover.OutsideLog).Ranges {
		if !r.PastEnd { // the records before an offset past the end do not become more when the log's start moves
			items[i] = itemUpTo(items[i], s.facts.kafka.starts[registry.TopicPartition{Topic: r.Topic, Number: r.Partition}])
		}
	}
	return items
}

func (s subject) noOffsetItems() []string {
	return append(s.itemsOfDoubts(cutover.NoOffset), rangeItems(s.oldPartitionsWithoutOffset(), "")...)
}

func (s subject) staleNodeItems() []string { return itemsWithEnds(s.staleNodes(), "") }

const upTo = " up to "

// itemUpTo adds to an item the offset at which its records end.
func itemUpTo(item string, end int64) string { return item + upTo + strconv.FormatInt(end, 10) }

// itemsWithEnds is rangeItems for ranges that may grow. An acceptance of these items does not cover the added records.
func itemsWithEnds(found cutover.Findings, since string) []string {
	items := rangeItems(found, since)
	for i, r := range found.Ranges {
		items[i] = itemUpTo(items[i], r.To)
	}
	return items
}

// acceptedEnd returns up to which offset the operator has accepted a bypass that begins as r does, or 0 if there is no such acceptance.
func (s standing) acceptedEnd(r cutover.Range) (end int64) {
	r.More = 0
	prefix := r.Item()
	for _, a := range s.estate.Accepted[s.name] {
		for _, item := range a.Items {
			records, text, _ := strings.Cut(item, upTo)
			records, _, _ = strings.Cut(records, " +")
			if n, err := strconv.ParseInt(text, 10, 64); err == nil && a.Finding == Bypassed && records == prefix {
				end = max(end, n)
			}
		}
	}
	return end
}

func (s subject) bypassItems() (items []string) {
	for _, b := range s.bypasses(s.row) {
		items = append(items, itemsOfBypass(b)...)
	}
	return items
}

// itemsOfBypass returns the strings that identify a bypass. The last string names no partition. It keeps an acceptance
// valid after ZooKeeper is switched off, when the survey can no longer tell which records were skipped.
func itemsOfBypass(b cutover.Bypass) []string {
	whole := strings.TrimSpace("bypass " + b.After)
	if len(b.Ranges) == 0 {
		return []string{whole}
	}
	return append(itemsWithEnds(b.Findings, " "+whole), whole)
}

// MoveID returns the id by which an operator names a recorded move of a group. The id is the time of the move.
func MoveID(h cutover.Handover) string { return h.Time.UTC().Format("2006-01-02T15:04:05.000Z") }

func (s subject) suspectMoveItems() (items []string) {
	for _, m := range s.suspectMoves() {
		items = append(items, MoveID(m.Handover))
	}
	return items
}

// itemsOf returns the strings that identify an obstacle when an operator accepts it, or nil if this kind of obstacle cannot be accepted.
func (s subject) itemsOf(kind, what string) []string {
	find, ok := acceptable[kind]
	if find != nil {
		if items := find(s); len(items) > 0 {
			return items
		}
	}
	if !ok {
		return nil
	}
	if kind == NotCopied { // a later failure may have the same description
		what += revisionSuffix(s.copies().ProblemSince)
	}
	return []string{what}
}

// acceptsMove reports whether the operator has accepted that the recorded move h may have skipped records. The
// operator may have accepted the move itself, or the very dangers that the move has made come true. The operator
// may also have accepted a bypass, which the copier records as the group's first move once Muster has taken the group.
func (s standing) acceptsMove(h cutover.Handover) bool {
	accepted := s.estate.Accepted[s.name]
	if accepted.Cover(Skipped, MoveID(h)) {
		return true
	}
	first, recorded := s.firstMoveToKafka()
	mayBeBypass := recorded && MoveID(first) == MoveID(h)
	// warnedBy has no entry for OutsideLog. The log may have dropped more records since the operator accepted
	// that danger, and a consumer that starts outside the log skips the remaining records too.
	isOpen := func(r cutover.Range) bool {
		if r.Warning == 0 {
			end := s.acceptedEnd(r)
			return !mayBeBypass || end == 0 || end < r.To
		}
		return !slices.ContainsFunc(warnedBy[r.Cause], func(kind string) bool { return accepted.Cover(kind, r.Item()) })
	}
	found := h.Without(func(r cutover.Range) bool { return r.Cause == cutover.Unseen || r.Cause == cutover.OneOffset })
	return found.Unlisted() == 0 && !slices.ContainsFunc(found.Ranges, isOpen)
}

// A Decision holds the arguments of "muster cutover accept": which finding an operator accepts, and why.
type Decision struct {
	Finding string   // one of the names that Acceptable returns, or cutover.FormerTopic
	Items   []string // for FormerTopic, the topics; for Skipped, the ids of the moves, or none for all moves that may have skipped records
	By      string
	Reason  string
}

// An Accepted is a finding that an operator has accepted, with the name of its group. Group is empty if the finding concerns all groups.
type Accepted struct {
	Group string `json:"group"`
	cutover.Acceptance
}

// ErrNotFound means that a group does not have the finding that was to be accepted.
var ErrNotFound = errors.New("no such finding")

// Accept records that the operator accepts a finding for the groups that o selects, and returns what it has recorded. If o names groups,
// and one of them does not have the finding, Accept records nothing. If o selects groups by pattern, at least one must have the finding.
func Accept(ctx context.Context, o Options, d Decision) ([]Accepted, error) {
	r, err := RunFresh(ctx, o)
	if err != nil {
		return nil, err
	}
	list, err := r.decide(d, len(o.Groups) > 0)
	if err != nil {
		return nil, err
	}
	now := time.Now().UTC().Truncate(time.Millisecond)
	for i := range list {
		a := &list[i]
		a.Finding = cmp.Or(a.Finding, d.Finding)
		a.Time, a.By, a.Reason = now, d.By, d.Reason
		if err := cutover.Accept(ctx, o.Store, o.Root, a.Group, a.Acceptance); err != nil {
			return list[:i], err
		}
	}
	return list, nil
}

// decide returns the records that Accept must store for the operator's decision d, one for each group
// that has the finding. If named is set, a group without the finding is an error.
func (r *Result) decide(d Decision, named bool) (list []Accepted, _ error) {
	if d.Finding == cutover.ShortRetention {
		if !r.facts.kafka.asked {
			return nil, errors.New("no daemon reaches Kafka, so its retention cannot be read; see: muster status")
		}
		if !r.facts.shortRetention() {
			return nil, fmt.Errorf("%w: %s, which is a year or more", ErrNotFound, r.facts.retentionText())
		}
		return []Accepted{{"", cutover.Acceptance{Items: []string{r.facts.retentionItem()}, What: r.facts.retentionText()}}}, nil
	}
	for i := range r.Groups {
		s := subject{standing: r.facts.standingOf(r.Groups[i].Name), row: &r.Groups[i]}
		a, err := s.acceptance(d)
		switch {
		case err == nil:
			list = append(list, Accepted{s.name, a})
		case named || !errors.Is(err, ErrNotFound):
			return nil, fmt.Errorf("group %s: %w", safetext.Name(s.name), err)
		}
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("%w: no matching group has %s; see: muster cutover status --all", ErrNotFound, d.Finding)
	}
	return list, nil
}

func (s subject) acceptance(d Decision) (a cutover.Acceptance, _ error) {
	switch {
	case d.Finding == cutover.FormerTopic:
		return s.formerTopics(d.Items)
	case d.Finding == Skipped:
		return s.chosenMoves(d.Items)
	}
	for _, o := range s.row.BlockedBy {
		if o.Kind == d.Finding {
			a.Items, a.What = append(a.Items, o.items...), o.What
		}
	}
	// A take turns a bypass into a recorded move, and the command that was printed before the take must still work.
	for _, m := range s.suspectMoves() {
		if len(a.Items) == 0 && d.Finding == Bypassed && s.recordsBypass(m.Handover) {
			a, err := s.chosenMoves([]string{MoveID(m.Handover)})
			a.Finding = Skipped
			return a, err
		}
	}
	if len(a.Items) == 0 {
		return a, fmt.Errorf("%w: %s is not among its obstacles, or is accepted already; see: %s", ErrNotFound, d.Finding, s.command("cutover status"))
	}
	return a, nil
}

// recordsBypass reports whether the move h is a bypass that the copier has found after a take. If the group
// had been at Muster before, the move names Muster as its origin, and only the stored bypass shows what it is.
func (s standing) recordsBypass(h cutover.Handover) bool {
	isStored := slices.ContainsFunc(s.estate.Bypasses[s.name], func(b cutover.Bypass) bool { return h.Includes(b.Findings) })
	return h.To == cutover.Kafka && (h.From == cutover.ZooKeeper || isStored)
}

// chosenMoves returns the record that accepts the group's moves with the given ids. If ids is empty,
// it accepts all moves that fail. An id may also name a move whose result is merely unknown.
func (s subject) chosenMoves(ids []string) (a cutover.Acceptance, _ error) {
	var texts []string
	for _, m := range slices.Backward(s.row.Moves) {
		id := MoveID(m.Handover)
		chosen := m.Fails && len(ids) == 0
		if slices.Contains(ids, id) {
			chosen = m.Fails || m.IsUnproven()
		}
		if chosen && !m.Time.IsZero() {
			a.Items, texts = append(a.Items, id), append(texts, m.Summary())
		}
	}
	if len(a.Items) == 0 || slices.ContainsFunc(ids, func(id string) bool { return !slices.Contains(a.Items, id) }) {
		return a, fmt.Errorf("%w: no such move has lost records, or it is accepted already; see: %s", ErrNotFound, s.command("cutover verify"))
	}
	a.What = strings.Join(texts, "; ")
	return a, nil
}

func (s subject) formerTopics(topics []string) (a cutover.Acceptance, _ error) {
	for _, topic := range topics {
		if s.isReadNow(topic) {
			return a, fmt.Errorf("its members read topic %s", topic)
		}
		if !s.hasOffsetsOf(topic) {
			return a, fmt.Errorf("%w: it has no offsets of topic %s", ErrNotFound, topic)
		}
	}
	a.Items = topics
	a.What = "it no longer reads topic " + strings.Join(topics, ", ")
	a.LastRead = maps.Clone(s.estate.Copies[s.name].Reading.Began)
	maps.DeleteFunc(a.LastRead, func(topic string, _ time.Time) bool { return !slices.Contains(topics, topic) })
	return a, nil
}

// isReadNow reports whether members on any side are known to subscribe to a topic.
func (s subject) isReadNow(topic string) bool {
	return s.copies().Reading.InRun(topic) || slices.ContainsFunc(s.old.members, func(m oldMember) bool { return m.registration.Subscription[topic] > 0 })
}

// hasOffsetsOf reports whether the group has offsets of a topic on any side. It is also true if the
// offsets are deleted, but one of the group's moves reports skipped records in the topic.
func (s subject) hasOffsetsOf(topic string) bool {
	for _, offsets := range []partitionOffsets{s.old.offsets, s.inRegistry(), s.inKafka()} {
		for p := range offsets {
			if p.Topic == topic {
				return true
			}
		}
	}
	return slices.ContainsFunc(s.row.Moves, func(m Move) bool {
		return slices.ContainsFunc(m.Ranges, func(r cutover.Range) bool { return r.Topic == topic })
	})
}
