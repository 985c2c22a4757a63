package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/registry"
)

// Missing says what becomes of lines whose topic or partition does not exist.
type Missing int

// What becomes of them.
const (
	MissingRefused Missing = iota // nothing is written at all
	MissingSkipped
	MissingCreated // the topic is created, with as many partitions as the lines need, and without a log for checkpoints
)

// Import is what is to be written, and how.
type Import struct {
	Lines   []Line
	Into    Which // nothing chosen: each line into the store that it came from, the registry if that is not known
	Missing Missing
	// Partitions is how many partitions topics have in the source, as far as it is known.
	Partitions map[string]int32
	// Backwards lets an offset that is there be replaced by a smaller one. Else it is kept.
	Backwards bool
	DryRun    bool
	// Logs reports the logs that the offsets must lie in. If it is nil, the Topic is asked.
	// Without either, all offsets are written Unchecked.
	Logs       Asker
	OutOfRange OutOfRange
	// ToEarliest writes the log start instead of each line's offset, and also to the other
	// partitions of its topic. It is for a log that does not have the source's records.
	ToEarliest bool
	// Progress, if not nil, is called with how many lines have been written so far.
	Progress func(done int)
	// CreateInKafka creates a topic for MissingCreated if the daemons run with --kafka. It
	// returns once the registry has the topic.
	CreateInKafka func(ctx context.Context, topic string, partitions int32) error
	// Hidden has the topics that exist, but that the daemons cannot see. They are never created. With
	// MissingSkipped their offsets still go to the registry, where a consumer finds them once it sees
	// the topic. It would otherwise have no offset.
	Hidden map[string]bool
	// Unset, if not nil, is told the partitions that a group will lack an offset of, although it gets some in their topics.
	Unset func(group string, partitions []string)

	inKafka bool // the daemons run with --kafka
	losses  map[keys.LogID]keys.Losses
}

// Action is what became of a line.
type Action string

// Actions.
const (
	Written   Action = "written"   // in a dry run: would be
	Unchanged Action = "unchanged" // the store has the same
	Kept      Action = "kept"      // the store has a larger one
	Skipped   Action = "skipped"   // its topic or partition does not exist, or the line for the topic replaces it
)

// Imported is what became of one line in one store.
type Imported struct {
	Line
	Into   string `json:"into"`   // registry, topic or kafka
	Before *int64 `json:"before"` // what the store had; nil for nothing
	Action Action `json:"action"`
	Why    string `json:"why,omitempty"`
	// Note is set if the source's offset is outside the log. Offset is then its replacement.
	Note string `json:"note,omitempty"`
	// Unchecked is set if no broker reported the partition's log.
	Unchecked bool `json:"unchecked,omitempty"`
	// Skips is how many records of the log the group will not read because of a Written
	// offset: those since its offset Before, or else since the log start.
	Skips int64 `json:"skips,omitempty"`
	// OtherTopic is set if the source names the id of its topic, and the topic here has another.
	OtherTopic bool `json:"other_topic,omitempty"`
	// CreatedPartitions is the size of the topic if the import creates it, and else 0.
	CreatedPartitions int32 `json:"created_partitions,omitempty"`
}

// entry is a line with all that its writing takes.
type entry struct {
	at       int // in the result
	home     registry.Partition
	offset   int64
	epoch    int32 // -1 for none
	topicID  uuid.UUID
	metadata string
	before   held // revision 0 for none
	kept     bool // it may exceed the log's end on purpose
}

// Import writes lines. All of them are checked before the first is written: if one is
// refused, ErrRefused names the lines, and nothing changes. Groups with
// registered members are refused.
func (s Stores) Import(ctx context.Context, in Import) ([]Imported, error) {
	topics, _, unreadable, err := readTopics(ctx, s)
	if err == nil && len(unreadable) > 0 {
		err = s.checkReadable(ctx, in.Lines, topics)
	}
	if err != nil {
		return nil, err
	}
	if in.inKafka, err = s.inKafka(ctx); err != nil {
		return nil, err
	}
	if in.losses, err = s.readLosses(ctx); err != nil {
		return nil, err
	}
	if in.Logs == nil {
		in.Logs = s.Topic
	}
	need := in.missing(topics)
	if in.ToEarliest {
		in.Lines = wholeTopics(in.Lines, in.imagined(topics, need))
	}
	jobs, err := s.jobs(in, in.imagined(topics, need), need)
	if err != nil {
		return nil, err
	}
	if err := planJobs(ctx, jobs); err != nil {
		return nil, err
	}
	if err := s.checkRoom(ctx, jobs); err != nil {
		return nil, err
	}
	if len(need) > 0 && !in.DryRun {
		if topics, err = s.createMissing(ctx, in, topics, need); err != nil {
			return nil, err
		}
		if jobs, err = s.jobs(in, topics, need); err != nil {
			return nil, err
		}
		if err := planJobs(ctx, jobs); err != nil {
			return nil, err
		}
	}
	result, err := runJobs(ctx, in, jobs)
	if err == nil && in.Unset != nil {
		tellUnset(jobs, in.Unset)
	}
	if err != nil || in.DryRun || !in.inKafka {
		return result, err
	}
	groups := map[string]bool{}
	for _, r := range result {
		groups[r.Group] = true
	}
	return result, cutover.Imported(ctx, s.Registry, s.Root, slices.Collect(maps.Keys(groups)))
}

// tellUnset implements Import.Unset. It goes by the stores that are written.
func tellUnset(jobs []*job, tell func(group string, partitions []string)) {
	set, topics := map[slot]bool{}, map[string]map[string]registry.TopicRecord{}
	for _, j := range jobs {
		for _, r := range j.result {
			if r.Action != Skipped && !r.NoLog {
				set[slot{r.Group, registry.TopicPartition{Topic: r.Topic, Number: r.Partition}}] = true
				if topics[r.Group] == nil {
					topics[r.Group] = map[string]registry.TopicRecord{}
				}
				topics[r.Group][r.Topic] = j.topics[r.Topic]
			}
		}
		for group, list := range j.have {
			for p, h := range list {
				set[slot{group, p}] = set[slot{group, p}] || h.offset >= 0
			}
		}
	}
	for _, group := range slices.Sorted(maps.Keys(topics)) {
		var names []string
		for _, topic := range slices.Sorted(maps.Keys(topics[group])) {
			for _, number := range slices.Sorted(maps.Keys(topics[group][topic].Partitions)) {
				if !set[slot{group, registry.TopicPartition{Topic: topic, Number: number}}] {
					names = append(names, safetext.Partition(topic, number))
				}
			}
		}
		if len(names) > 0 {
			tell(group, names)
		}
	}
}

// checkRoom fails if the new offset keys would crowd out the consumers of a ZooKeeper port.
func (s Stores) checkRoom(ctx context.Context, jobs []*job) error {
	var need zkport.Need
	for _, j := range jobs {
		for group, list := range j.entries {
			for _, e := range list {
				if j.target.name() == registry.StorageRegistry && e.before.revision == 0 {
					need.Groups += zkport.NodeBytes(s.Root.Group(group).Offset(e.home))
				}
			}
		}
	}
	return zkport.CheckRoom(ctx, s.Registry, s.Root, need)
}

// checkReadable fails if a topic of the lines is missing only because its record cannot be read.
func (s Stores) checkReadable(ctx context.Context, lines []Line, topics map[string]registry.TopicRecord) error {
	asked := map[string]bool{}
	for _, l := range lines {
		if _, known := topics[l.Topic]; known || asked[l.Topic] {
			continue
		}
		asked[l.Topic] = true
		kv, _, err := registry.GetKey(ctx, s.Registry, s.Root.Topic(l.Topic))
		if err == nil && kv != nil {
			_, _, _, err = s.Root.ParseTopic(*kv)
		}
		if err != nil {
			return fmt.Errorf("read topic %s: %w", l.Topic, err)
		}
	}
	return nil
}

// jobs divides the lines by the stores that they go into.
func (s Stores) jobs(in Import, topics map[string]registry.TopicRecord, created map[string]int32) ([]*job, error) {
	into := map[string][]Line{}
	for _, l := range in.Lines {
		stores := in.Into
		if topics[l.Topic].NoLog && stores.orEither().Registry {
			stores = Which{Registry: true}
		}
		for _, name := range stores.names(l) {
			into[name] = append(into[name], l)
		}
	}
	if len(into[registry.StorageTopic]) > 0 && s.Topic == nil && !(s.Unborn && in.DryRun) {
		return nil, fmt.Errorf("import into the topic: %w", ErrNoTopic)
	}
	exists := func(l Line) (registry.Partition, string) {
		if rec, ok := topics[l.Topic]; ok && l.NoLog && !rec.NoLog && !in.ToEarliest {
			return registry.Partition{}, fmt.Sprintf("topic %s has a log, but the source has checkpoints, which need a topic that was created with --no-log", l.Topic)
		}
		if p, ok := homeOf(topics, l.Topic, l.Partition); ok {
			return p, ""
		}
		if rec, ok := topics[l.Topic]; ok {
			return registry.Partition{}, fmt.Sprintf("topic %s has %s", l.Topic, safetext.Count(len(rec.Partitions), "partition"))
		}
		if in.Hidden[l.Topic] { // the mirror gives every partition the home 0
			return registry.Partition{Topic: l.Topic, Number: l.Partition},
				fmt.Sprintf("topic %s is hidden from the daemons: give their user Describe and Read on it in Kafka, and check --kafka-topics", l.Topic)
		}
		if in.inKafka {
			return registry.Partition{}, fmt.Sprintf("topic %s does not exist in Kafka", l.Topic)
		}
		return registry.Partition{}, fmt.Sprintf("topic %s does not exist", l.Topic)
	}
	ids := make(map[string]uuid.UUID, len(topics))
	for name, rec := range topics {
		ids[name] = rec.ID()
	}
	var jobs []*job
	inRegistry := registryTarget{s, authority.Import, map[string][]registry.Cond{}}
	if in.Backwards {
		inRegistry.op = authority.Rewind
	}
	topic := ourTopicTarget{topicTarget{s.Topic, registry.StorageTopic}, inRegistry, in.inKafka, map[string]bool{}}
	for _, t := range []target{inRegistry, topic} {
		if len(into[t.name()]) > 0 {
			jobs = append(jobs, &job{Import: in, stores: s, target: t, lines: into[t.name()], exists: exists, topics: topics, ids: ids, created: created, copied: topic.copied})
		}
	}
	return jobs, nil
}

// names of the stores that a line goes into.
func (w Which) names(l Line) []string {
	if w == (Which{}) {
		if l.Store != "" {
			return []string{l.Store}
		}
		return []string{registry.StorageRegistry}
	}
	var list []string
	if w.Registry {
		list = append(list, registry.StorageRegistry)
	}
	if w.Topic {
		list = append(list, registry.StorageTopic)
	}
	return list
}

func planJobs(ctx context.Context, jobs []*job) error {
	var bad problems
	for _, j := range jobs {
		if err := j.plan(ctx, &bad); err != nil {
			return err
		}
	}
	if len(jobs) == 2 { // the registry's and the topic's
		jobs[0].skipReplacedKeys(jobs[1])
	}
	return bad.err(ErrRefused)
}

// skipReplacedKeys skips the lines for the registry whose keys the topic's job will set to another offset.
func (j *job) skipReplacedKeys(topic *job) {
	copies := map[slot]int64{}
	for group := range topic.copied {
		for _, e := range topic.entries[group] {
			copies[slot{group, onTopic(e.home)}] = e.offset
		}
	}
	for i := range j.result {
		r := &j.result[i]
		offset, replaced := copies[slot{r.Group, registry.TopicPartition{Topic: r.Topic, Number: r.Partition}}]
		if replaced && (offset != r.Offset || r.Action == Kept) {
			r.Action, r.Why = Skipped, "Kafka clients have moved the group to the topic, whose offsets are copied to the registry"
			r.Skips = 0
		}
	}
	for group, list := range j.entries {
		j.entries[group] = slices.DeleteFunc(list, func(e entry) bool { return j.result[e.at].Action == Skipped })
	}
}

// runJobs writes what was planned.
func runJobs(ctx context.Context, in Import, jobs []*job) ([]Imported, error) {
	var all []Imported
	done := 0
	for _, j := range jobs {
		if !in.DryRun {
			if err := j.run(ctx, &done); err != nil {
				return nil, err
			}
		}
		all = append(all, j.result...)
	}
	slices.SortStableFunc(all, func(a, b Imported) int { return CompareLines(a.Line, b.Line) })
	return all, nil
}

// job is the writing of lines into one target.
type job struct {
	Import
	stores Stores // zero for a Kafka
	target target
	lines  []Line
	// exists finds a line's partition, or tells why it is not there.
	exists  func(Line) (registry.Partition, string)
	topics  map[string]registry.TopicRecord // nil for a Kafka
	ids     map[string]uuid.UUID            // of the target's topics
	created map[string]int32                // the topics that this import creates
	copied  map[string]bool                 // see ourTopicTarget

	have    map[string]map[registry.TopicPartition]held // by group
	result  []Imported
	entries map[string][]entry // by group
}

type slot struct {
	group     string
	partition registry.TopicPartition
}

func (j *job) plan(ctx context.Context, bad *problems) error {
	j.entries = map[string][]entry{}
	seen := map[slot]Line{}
	var lines []Line
	names := map[string]bool{}
	for _, l := range j.lines {
		l.Source = cmp.Or(l.Source, "the "+cmp.Or(l.Store, "source"))
		at := slot{l.Group, registry.TopicPartition{Topic: l.Topic, Number: l.Partition}}
		if other, twice := seen[at]; twice {
			if other.Offset != l.Offset && (!j.ToEarliest || j.topics[l.Topic].NoLog) {
				bad.add(l.Source, fmt.Errorf("%s is %d, and %d in %s; both cannot go into the %s", l, l.Offset, other.Offset, other.Source, j.target.name()))
			}
			continue
		}
		seen[at] = l
		lines = append(lines, l)
		names[l.Group] = true
	}
	groups := slices.Sorted(maps.Keys(names))
	if err := j.target.check(ctx, groups); err != nil {
		return err
	}
	var err error
	if j.have, err = j.target.have(ctx, groups); err != nil {
		return err
	}
	known := j.extents(ctx, lines)
	for _, l := range lines {
		if ctx.Err() != nil {
			break
		}
		bad.add(l.Source, j.planLine(l, j.have[l.Group], known))
	}
	return ctx.Err()
}

// extents returns the logs of lines. Those that the import creates are empty.
func (j *job) extents(ctx context.Context, lines []Line) extents {
	known := extents{map[registry.TopicPartition]int64{}, map[registry.TopicPartition]int64{}}
	seen := map[registry.TopicPartition]bool{}
	var ask []registry.TopicPartition
	for _, l := range lines {
		p := registry.TopicPartition{Topic: l.Topic, Number: l.Partition}
		if seen[p] || j.topics[l.Topic].NoLog {
			continue
		}
		seen[p] = true
		if j.created[l.Topic] > 0 && j.Logs != nil {
			known.starts[p], known.ends[p] = 0, 0
		} else if _, why := j.exists(l); why == "" {
			ask = append(ask, p)
		}
	}
	told := askLogs(ctx, j.Logs, ask)
	maps.Copy(known.starts, told.starts)
	maps.Copy(known.ends, told.ends)
	return known
}

// planLine decides what becomes of l, or returns why it is refused.
func (j *job) planLine(l Line, have map[registry.TopicPartition]held, known extents) error {
	p := registry.TopicPartition{Topic: l.Topic, Number: l.Partition}
	r := Imported{Line: l, Into: j.target.name(), Action: Written, CreatedPartitions: j.created[l.Topic]}
	r.NoLog = j.topics[l.Topic].NoLog
	r.OtherTopic = l.TopicID != uuid.Nil && j.ids[l.Topic] != uuid.Nil && l.TopicID != j.ids[l.Topic]
	home, why := j.exists(l)
	if j.Hidden[l.Topic] && why != "" {
		if j.Missing != MissingSkipped || r.Into != registry.StorageRegistry || j.ToEarliest {
			return errors.New(why)
		}
		r.Why, why = why, ""
	}
	before, there := have[p]
	if there && before.offset >= 0 {
		r.Before = &before.offset
	}
	start, hasStart := known.starts[p]
	end, hasEnd := known.ends[p]
	checked := hasStart && hasEnd
	switch choice := j.choice(); {
	case j.inKafka && j.topics[l.Topic].NoLog && r.Into == registry.StorageTopic:
		return fmt.Errorf("%s: Kafka cannot keep offsets of a topic without a log; use --store registry", l)
	case j.topics[l.Topic].NoLog && r.Into == registry.StorageTopic:
		return fmt.Errorf("%s: only the registry keeps the checkpoints of a topic without a log; use --store registry", l)
	case checked && j.ToEarliest:
		r.Offset = start
	case checked:
		if err := j.confine(&r, start, end); err != nil {
			return err
		}
	case why == "" && !j.Hidden[l.Topic] && !j.topics[l.Topic].NoLog && choice != "" && choice != UseAsGiven:
		return fmt.Errorf("%s: no broker reports the log, so its %s offset is unknown", l, choice)
	}
	// An epoch belongs to one offset of one log.
	epoch := l.epochIn(j.ids[l.Topic])
	if r.Offset != l.Offset || j.ToEarliest {
		epoch = -1
	}
	r.Line = r.WithEpoch(epoch, j.ids[l.Topic])
	addsEpoch := epoch >= 0 && !before.hasEpoch
	// A stored offset past the log end is no progress that a replacement could undo.
	backwards := j.Backwards || (j.ToEarliest && checked || r.Offset != l.Offset) && before.offset > end
	switch {
	case why != "" && j.Missing != MissingSkipped: // a topic that is there is not made larger
		return errors.New(why)
	case why != "":
		r.Action, r.Why = Skipped, why
	case there && before.offset == r.Offset && !addsEpoch:
		r.Action = Unchanged
	case there && before.offset > r.Offset && !backwards:
		r.Action, r.Why = Kept, fmt.Sprintf("%d >= %d", before.offset, r.Offset)
	case before.inKey > r.Offset && !backwards:
		r.Action, r.Why, r.Before = Kept, fmt.Sprintf("%d in the registry >= %d", before.inKey, r.Offset), &before.inKey
	default:
		r.Unchecked = !checked && !j.topics[l.Topic].NoLog
		if checked && r.Offset <= end {
			r.Skips = max(r.Offset-max(start, before.offset, before.inKey), 0)
		}
		kept := j.choice() == UseAsGiven && (!checked || r.Offset > end)
		j.entries[l.Group] = append(j.entries[l.Group], entry{at: len(j.result), home: home, offset: r.Offset, epoch: epoch, topicID: r.TopicID,
			metadata: l.Metadata, before: before, kept: kept})
	}
	j.result = append(j.result, r)
	return nil
}

// writeBatch is how many offsets one transaction writes, each with a condition and its epoch.
const writeBatch = registry.MaxNested / 2

func (j *job) run(ctx context.Context, done *int) error {
	for _, group := range slices.Sorted(maps.Keys(j.entries)) {
		for part := range slices.Chunk(j.entries[group], writeBatch) {
			if err := j.write(ctx, group, part); err != nil {
				return fmt.Errorf("after %s were written: %w", safetext.Count(*done, "line"), err)
			}
			*done += len(part)
			if j.Progress != nil {
				j.Progress(*done)
			}
		}
	}
	return nil
}

// missing are the topics that lines need and that are to be created, with as many
// partitions as the source has, or else the lines need.
func (in Import) missing(topics map[string]registry.TopicRecord) map[string]int32 {
	need := map[string]int32{}
	if in.Missing != MissingCreated {
		return need
	}
	for _, l := range in.Lines {
		if _, there := topics[l.Topic]; !there && !in.Hidden[l.Topic] {
			need[l.Topic] = max(need[l.Topic], l.Partition+1, in.Partitions[l.Topic])
		}
	}
	return need
}

// withoutLog returns the topics that have no log in the source.
func (in Import) withoutLog() map[string]bool {
	names := map[string]bool{}
	for _, l := range in.Lines {
		if l.NoLog {
			names[l.Topic] = true
		}
	}
	return names
}

// createMissing returns topics with those that it has created. A topic without a log is only in the
// registry, also in front of Kafka.
func (s Stores) createMissing(ctx context.Context, in Import, topics map[string]registry.TopicRecord, need map[string]int32) (_ map[string]registry.TopicRecord, err error) {
	topics, logs := maps.Clone(topics), maps.Clone(need)
	for _, name := range slices.Sorted(maps.Keys(in.withoutLog())) {
		if need[name] == 0 {
			continue
		}
		delete(logs, name)
		spec := registry.TopicSpec{Name: name, Partitions: need[name], NoLog: true}
		if topics[name], err = registry.CreateTopic(ctx, s.Registry, s.Root, spec, nil); err != nil {
			return nil, fmt.Errorf("create topic %s: %w", name, err)
		}
	}
	switch {
	case len(logs) == 0:
		return topics, nil
	case in.inKafka:
		return s.createInKafka(ctx, in, logs)
	}
	return s.create(ctx, topics, logs)
}

// imagined is topics with those that are to be created.
func (in Import) imagined(topics map[string]registry.TopicRecord, need map[string]int32) map[string]registry.TopicRecord {
	topics = maps.Clone(topics)
	noLog := in.withoutLog()
	for name, n := range need {
		rec := registry.TopicRecord{Partitions: map[int32][]int32{}, NoLog: noLog[name]}
		for i := range min(n, registry.MaxPartitions) {
			rec.Partitions[i] = nil
		}
		topics[name] = rec
	}
	return topics
}

// create makes topics on all live brokers, and waits until those know them.
func (s Stores) create(ctx context.Context, topics map[string]registry.TopicRecord, need map[string]int32) (map[string]registry.TopicRecord, error) {
	brokers, _, err := registry.LiveBrokers(ctx, s.Registry, s.Root)
	if err != nil {
		return nil, err
	}
	topics = maps.Clone(topics)
	names := slices.Sorted(maps.Keys(need))
	for _, name := range names {
		spec := registry.TopicSpec{Name: name, Partitions: need[name], ReplicationFactor: 1}
		if topics[name], err = registry.CreateTopic(ctx, s.Registry, s.Root, spec, slices.Sorted(maps.Keys(brokers))); err != nil {
			return nil, fmt.Errorf("create topic %s: %w", name, err)
		}
	}
	if s.Topic == nil {
		return topics, nil
	}
	for {
		known, err := s.Topic.Topics(ctx, names...)
		if err != nil {
			return nil, err
		}
		if len(known) == len(names) {
			return topics, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for brokers to know the topics that were created: %w", ctx.Err())
		case <-time.After(100 * time.Millisecond):
		}
	}
}
