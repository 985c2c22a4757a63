package offsetsource

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/internal/inspect/backupinfo"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// IsBackup reports whether r begins like a backup of the registry, in any encoding. whole takes the place of r.
func IsBackup(r io.Reader) (is bool, whole io.Reader, err error) {
	head, whole, err := textfile.Peek(r, 256)
	if err != nil {
		return false, nil, fmt.Errorf("read offsets: %w", err)
	}
	text, _ := io.ReadAll(textfile.NewReader(bytes.NewReader(head))) // head may end within a character
	return bytes.HasPrefix(bytes.TrimSpace(text), []byte(`{"muster_backup"`)), whole, nil
}

// ReadBackup returns the offsets that groups had in a backup. It refuses those of a topic that has been
// created again since, because they count other records.
func ReadBackup(ctx context.Context, c *cli.Command, cl *connect.Client, r io.Reader, groups []string) (from Source, _ error) {
	header, kvs, err := registry.ReadBackup(cl.Root, r)
	if err != nil {
		return from, err
	}
	b := parseBackup(cl.Root, kvs, groups)
	for _, group := range slices.Compact(slices.Sorted(slices.Values(groups))) {
		lines, gap := b.linesOf(group), b.gapOf(group)
		if len(lines) == 0 {
			return from, fmt.Errorf("it has no offsets of group %s; %s%s", safetext.Name(group), b.describeGroups(), b.describeGap(group))
		}
		if gap != "" && b.usesTopic(group) {
			output.Notice(c, "group %s: the backup cannot have the offsets %s", safetext.Name(group), gap)
		}
		from.Lines = append(from.Lines, lines...)
	}
	live, _, err := registry.List(ctx, cl.Store, cl.Root.Topics(), 0)
	if err != nil {
		return from, fmt.Errorf("read topics: %w", err)
	}
	now := parseBackup(cl.Root, live, nil)
	if from.Lines, err = b.withoutRecreated(c, now, from.Lines); err != nil {
		return from, err
	}
	if !c.Bool("to-earliest") {
		b.warnOfEpochs(c, now, from.Lines)
	}
	from.Bad, from.SameLogs, from.Partitions = b.bad, true, map[string]int32{}
	from.KnowsLogs = true
	for name, rec := range b.topics {
		from.Partitions[name] = int32(len(rec.Partitions))
	}
	output.Notice(c, "the backup is of %s; this restores only offsets, and no pause, drain, setting or phase of a migration", header.Time.Local().Format(time.DateTime))
	return from, nil
}

// backup is what the keys of a registry say of topics, and of the offsets of some groups.
type backup struct {
	topics       map[string]registry.TopicRecord
	epochs       map[registry.TopicPartition]int32
	offsets      map[string][]transfer.Line // by group, of both stores
	migrations   map[string]registry.MigrationRecord
	groups       map[string]bool // all that have offsets
	resetInTopic map[string]bool // the groups whose last reset has written to the topic
	inKafka      bool
	onDisk       bool // some partition of the offsets topic is not in etcd
	bad          []error
}

// parseBackup leaves out the offsets that belong to a former topic of the same name.
func parseBackup(root registry.Root, kvs []registry.KV, groups []string) *backup {
	b := &backup{topics: map[string]registry.TopicRecord{}, epochs: map[registry.TopicPartition]int32{}, offsets: map[string][]transfer.Line{},
		migrations: map[string]registry.MigrationRecord{}, groups: map[string]bool{}, resetInTopic: map[string]bool{}}
	inEtcd, epochKeys := 0, map[string][]registry.KV{}
	for _, kv := range kvs {
		if at := root.Locate(kv.Key); at.Kind == registry.KindEpoch && slices.Contains(groups, at.Group) {
			epochKeys[kv.Key] = []registry.KV{kv}
		}
		b.inKafka = b.inKafka || kv.Key == root.Kafka()
		if name, rec, ok, _ := root.ParseTopic(kv); ok {
			b.topics[name] = rec
		}
		if topic, number, state, ok, _ := root.ParsePartitionState(kv); ok {
			b.epochs[registry.TopicPartition{Topic: topic, Number: number}] = state.LeaderEpoch
			if topic == registry.OffsetsTopic && state.InEtcd() {
				inEtcd++
			}
		}
	}
	b.onDisk = inEtcd < len(b.topics[registry.OffsetsTopic].Partitions)
	var contents backupinfo.Contents
	for _, kv := range kvs {
		at, group := root.Locate(kv.Key), contents.Add(root, kv)
		if group != "" {
			b.groups[group] = true
		}
		var err error
		switch {
		case at.Kind == registry.KindMigration && slices.Contains(groups, at.Group):
			b.migrations[at.Group], _ = registry.ParseMigration(kv) // without a phase, both stores count
		case at.Kind == registry.KindLastReset && slices.Contains(groups, at.Group):
			last, _ := registry.ParseLastReset(kv) // it only decides on a hint
			b.resetInTopic[at.Group] = len(last.Topic) > 0
		case group == "" || !slices.Contains(groups, group):
		case at.Kind == registry.KindOffset:
			err = b.addKey(at, kv, epochKeys[root.Group(at.Group).Epoch(at.Partition)])
		default:
			err = b.addRecord(kv)
		}
		if err != nil {
			b.bad = append(b.bad, err)
		}
	}
	return b
}

func (b *backup) addKey(at registry.Location, kv registry.KV, epochKey []registry.KV) error {
	if at.Problem != nil || len(kv.Value) == 0 { // a ZooKeeper client creates the node before it commits
		return at.Problem
	}
	offset, err := registry.ParseOffset(kv)
	if err != nil {
		return err
	}
	p := at.Partition
	if rec, known := b.topics[p.Topic]; !known || rec.Kafka || rec.Partition(p.Topic, p.Number) == p {
		l := transfer.Line{Group: at.Group, Topic: p.Topic, Partition: p.Number, Store: registry.StorageRegistry, Offset: offset}
		b.add(l.WithEpoch(position.EpochInKey(epochKey, offset, rec.ID()), rec.ID()))
	}
	return nil
}

func (b *backup) addRecord(kv registry.KV) error {
	record, err := coordkeys.Decode(kv)
	if err != nil || record.Value == nil {
		return err
	}
	key, err := offsets.ReadKey(record.Key)
	if err != nil {
		return fmt.Errorf("record %s: %w", kv.Key, err)
	}
	value, err := offsets.ReadValue(record.Value)
	if err != nil {
		return fmt.Errorf("record %s: %w", kv.Key, err)
	}
	if value.Offset >= 0 && !differ(value.TopicID, b.topics[key.Topic].ID()) {
		l := transfer.Line{Group: key.Group, Topic: key.Topic, Partition: key.Partition, Store: registry.StorageTopic, Offset: value.Offset, Metadata: value.Metadata}
		b.add(l.WithEpoch(value.LeaderEpoch, b.topics[key.Topic].ID()))
	}
	return nil
}

func (b *backup) add(l transfer.Line) {
	l.Source = fmt.Sprintf("the offset of %s in the %s", safetext.Partition(l.Topic, l.Partition), l.Store)
	l.NoLog = b.topics[l.Topic].NoLog
	b.offsets[l.Group] = append(b.offsets[l.Group], l)
}

// differ reports whether two ids are known to be those of different topics.
func differ(a, b uuid.UUID) bool { return a != uuid.Nil && b != uuid.Nil && a != b }

// linesOf leaves out the offsets of a store that the group's migration has left. The migration does not come
// back with them, so they would count again.
func (b *backup) linesOf(group string) []transfer.Line {
	migration, inTopic := b.migrations[group], map[registry.TopicPartition]bool{}
	for _, l := range b.offsets[group] {
		inTopic[partitionOf(l)] = inTopic[partitionOf(l)] || l.Store == registry.StorageTopic
	}
	lines := slices.DeleteFunc(slices.Clone(b.offsets[group]), func(l transfer.Line) bool {
		switch {
		case l.Store == registry.StorageTopic:
			return migration.Phase == registry.StorageRegistry
		case migration.Phase != registry.StorageTopic || b.topics[l.Topic].NoLog:
			return false
		}
		// Kafka members move a group without copying its offsets.
		mayStillCount := migration.Automatic && !inTopic[partitionOf(l)] && b.gapOf(group) == ""
		return !mayStillCount
	})
	slices.SortStableFunc(lines, transfer.CompareLines)
	return lines
}

// gapOf says which offsets the backup would lack if the group had any in the topic, or returns "".
func (b *backup) gapOf(group string) string {
	hasSome := slices.ContainsFunc(b.offsets[group], func(l transfer.Line) bool { return l.Store == registry.StorageTopic })
	switch {
	case hasSome || b.migrations[group].Phase == registry.StorageRegistry:
	case b.inKafka:
		return "that are committed to Kafka"
	case b.onDisk:
		return "in " + registry.OffsetsTopic + ", which was on the daemons' disks"
	}
	return ""
}

// usesTopic reports whether the backup shows that the group has had offsets in the topic.
func (b *backup) usesTopic(group string) bool {
	_, migrates := b.migrations[group]
	return migrates || b.resetInTopic[group]
}

// describeGap continues the error for a group without offsets. A group of Kafka clients may leave no
// trace in a backup, but neither does a misspelt name, so the gap is then only a possibility.
func (b *backup) describeGap(group string) string {
	switch gap := b.gapOf(group); {
	case gap == "":
		return ""
	case b.usesTopic(group):
		return "; it cannot have the offsets " + gap
	default:
		return "; if the name is right, the group may have had only offsets " + gap
	}
}

func (b *backup) describeGroups() string {
	if len(b.groups) == 0 {
		return "it has none of any group"
	}
	var names []string
	for _, name := range slices.Sorted(maps.Keys(b.groups)) {
		names = append(names, safetext.Name(name))
	}
	return "it has those of " + safetext.List(names, MaxNotes)
}

// withoutRecreated refuses the lines that do not fit a topic whose id differs now, or with --skip-missing
// leaves them out. Checkpoints count no records of their topic, so they fit any topic without a log.
func (b *backup) withoutRecreated(c *cli.Command, now *backup, lines []transfer.Line) ([]transfer.Line, error) {
	type misfit struct{ what, advice string }
	misfits := map[misfit]map[string]bool{}
	checkpoints := map[string]bool{}
	lines = slices.DeleteFunc(lines, func(l transfer.Line) bool {
		var m misfit
		switch old, current := b.topics[l.Topic], now.topics[l.Topic]; {
		case !differ(old.ID(), current.ID()):
			return false
		case old.NoLog && current.NoLog:
			checkpoints[l.Topic] = true
			return false
		case current.NoLog:
			m = misfit{"has no log now, and the backup's offsets of its log are no checkpoints", ""}
		case c.Bool("to-earliest"):
			return false
		case old.NoLog:
			m = misfit{"has a log now, and the backup's checkpoints are no offsets of a log", ", or create the topic again with --no-log"}
		default:
			m = misfit{"has another id than in the backup, so its offsets count other records", ", or start at the beginning with --to-earliest"}
		}
		if misfits[m] == nil {
			misfits[m] = map[string]bool{}
		}
		misfits[m][l.Topic] = true
		return true
	})
	for _, m := range slices.SortedFunc(maps.Keys(misfits), func(a, b misfit) int { return strings.Compare(a.what, b.what) }) {
		text := "topic " + strings.Join(slices.Sorted(maps.Keys(misfits[m])), ", ") + " " + m.what
		if !c.Bool("skip-missing") {
			return nil, fmt.Errorf("%s: leave them out with --skip-missing%s", text, m.advice)
		}
		output.Notice(c, "%s; they are left out", text)
	}
	if len(checkpoints) > 0 {
		output.Notice(c, "topic %s has been created again since the backup; it has no log, so its checkpoints still apply",
			safetext.List(slices.Sorted(maps.Keys(checkpoints)), MaxNotes))
	}
	return lines, nil
}

// warnOfEpochs names the partitions whose logs may have lost records since the backup. An offset
// with an epoch needs no warning, because its consumer finds that out.
func (b *backup) warnOfEpochs(c *cli.Command, now *backup, lines []transfer.Line) {
	var names []string
	for _, l := range lines {
		name := safetext.Partition(l.Topic, l.Partition)
		if l.Epoch == nil && now.epochs[partitionOf(l)] > b.epochs[partitionOf(l)] && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) > 0 {
		output.Notice(c, "warning: the leader epoch of %s has risen since the backup; if the log has lost records, the offset skips newer ones, so reset it with --to-earliest",
			safetext.List(names, MaxNotes))
	}
}
