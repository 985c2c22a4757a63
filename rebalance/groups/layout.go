package groups

import (
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// layout is who is in a group and who owns what. Offsets change far more often, so they
// are added separately.
type layout struct {
	Description                            // without offsets and log ends
	index       map[registry.Partition]int // of Partitions
	keys        *keys.Group                // without the history
	picture     *Picture
	moves       []GroupMove
}

// positions is what both stores have of a group.
type positions struct {
	inRegistry []keys.Key[int64]
	inTopic    map[groupapi.Partition]groupapi.Offset
	topicErr   error // why inTopic is unknown
}

// layOut reads a group's keys and what its coordinator said. It also returns the errors of
// unreadable records.
func layOut(root registry.Root, group string, revision int64, kvs []registry.KV, topics *topicIndex, classic groupapi.Classic) (*layout, []error) {
	g := keys.Parse(root, group, kvs)
	p, bad := NewPainter(root, group).paint(revision, g, topics.usedBy(g))
	d := describer{picture: p, rows: map[registry.Partition]*Row{}, bad: bad}
	history, bad := readPast(g)
	told := history.told(revision, readPresent(g))
	l := &layout{index: map[registry.Partition]int{}, keys: g, picture: p}
	if traces := kafkagroup.ReadTraces(root, kvs); traces.IsClassic(classic) {
		classic.Consumer = traces.IsConsumer(classic)
		l.Description = *d.readClassic(classic, topics.logs)
		for _, r := range d.rows {
			r.Member = r.Owner
		}
	} else {
		d.readPlaces(history, told)
		l.Description, d.bad = *d.readRegistered(g, topics.exists), append(d.bad, bad...)
	}
	l.Group, l.Revision, l.moves, g.History = group, revision, MovesOf(HistoryFilter{}.of(told)), nil
	if n := len(l.moves); n > 0 {
		last := l.moves[n-1]
		last.Handovers, l.LastMove = nil, &last
	}
	if m := g.Migration.Valid(); m != nil && !m.Automatic {
		l.Migration = m.Phase
	}
	l.Partitions = make([]Row, 0, len(d.rows))
	for i, partition := range slices.SortedFunc(maps.Keys(d.rows), registry.ComparePartitions) {
		l.Partitions = append(l.Partitions, *d.rows[partition])
		l.index[partition] = i
	}
	return l, append(d.bad, g.Errors(g.Paths.Offsets())...)
}

func onBroker(p registry.Partition) groupapi.Partition {
	return groupapi.Partition{Topic: p.Topic, Number: p.Number}
}

func (r *Row) partition() registry.Partition {
	return registry.Partition{Topic: r.Topic, Home: r.Broker, Number: r.Partition}
}

// noHome is the home of a partition that does not exist, and that only a coordinator knows.
const noHome = -1

// describe returns the layout with offsets, but without log ends.
func (l *layout) describe(topics *topicIndex, at positions) *Description {
	out := l.Description
	out.Partitions = l.rows(topics, at)
	g := *l.keys
	g.Offsets = at.inRegistry
	positions := g.Positions(l.Kind != KindRegistry)
	for i := range out.Partitions {
		r := &out.Partitions[i]
		r.NoLog = topics.byName[r.Topic].noLog
		chooseOffset(r, positions, at.topicErr != nil)
		if l.State == StateUnknown {
			r.Standing = StandingUnknown
		}
	}
	if at.topicErr != nil {
		out.TopicError = new(at.topicErr.Error())
	}
	return &out
}

// rows returns the sorted rows of the layout and of all offsets.
func (l *layout) rows(topics *topicIndex, at positions) []Row {
	rows := append(make([]Row, 0, max(len(l.Partitions), len(at.inRegistry), len(at.inTopic))), l.Partitions...)
	added := map[registry.Partition]int{}
	row := func(p registry.Partition) *Row {
		i, ok := l.index[p]
		if !ok {
			if i, ok = added[p]; !ok {
				i, added[p] = len(rows), len(rows)
				rows = append(rows, Row{Topic: p.Topic, Partition: p.Number, Broker: p.Home, Standing: StandingRight})
			}
		}
		return &rows[i]
	}
	for _, k := range at.inRegistry {
		if k.Err == nil {
			row(k.Partition).InRegistry = new(k.Record)
		}
	}
	var homes map[groupapi.Partition]int32 // of the rows, for partitions that do not exist
	for p, o := range at.inTopic {
		home, ok := topics.byName[p.Topic].homes[p.Number]
		if !ok {
			if homes == nil {
				homes = map[groupapi.Partition]int32{}
				for _, r := range rows {
					homes[onBroker(r.partition())] = r.Broker
				}
			}
			if home, ok = homes[p]; !ok {
				home = noHome
			}
		}
		row(registry.Partition{Topic: p.Topic, Home: home, Number: p.Number}).InTopic = new(o.Offset)
	}
	if len(added) > 0 {
		slices.SortFunc(rows, func(a, b Row) int { return registry.ComparePartitions(a.partition(), b.partition()) })
	}
	return rows
}

// withLogs returns the partitions that may have a log.
func (d *Description) withLogs() (list []registry.Partition) {
	for i := range d.Partitions {
		if r := &d.Partitions[i]; !r.NoLog && r.Broker != noHome {
			list = append(list, r.partition())
		}
	}
	return list
}

// setEnds adds the log ends and lags. The ends may be older than the deletion of a topic.
func (d *Description) setEnds(topics *topicIndex, ends map[registry.Partition]int64) {
	for i := range d.Partitions {
		r := &d.Partitions[i]
		if end, ok := ends[r.partition()]; ok && topics.exists[r.Topic] {
			r.LogEnd, r.Lag, r.TopicLag = new(end), behind(end, r.Offset), behind(end, r.InTopic)
		} else {
			_, r.endUnknown = topics.logs[r.Topic][r.Partition]
		}
	}
}

func behind(end int64, offset *int64) *int64 {
	if offset == nil {
		return nil
	}
	return new(end - *offset)
}
