package doctor

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// changeUnknown reports that the coordinator has stopped answering.
const changeUnknown groups.ChangeKind = "unknown"

// changeRecords reports the counts of a share group's records, at most once in recordsEvery.
const (
	changeRecords groups.ChangeKind = "records"
	recordsEvery                    = time.Second
)

// kafkaPoller follows a Kafka group by asking its coordinator, which cannot be watched.
// It can miss a short state; the history has every rebalance.
type kafkaPoller struct {
	client kafkagroup.Client
	lines  *groupLines

	claimed  bool  // the group has the protocol key
	revision int64 // at which that was read
	last     kafkaLook
	owners   map[registry.TopicPartition][]string // as last reported

	records   *groupapi.ShareCounts // likewise
	recordsAt time.Time             // when they were last asked for
}

// kafkaLook is one answer of the coordinator, with its rows.
type kafkaLook struct {
	groupapi.Classic
	layout *groups.Layout
}

// start returns the group's state if it is a Kafka group.
func (p *kafkaPoller) start(ctx context.Context) (state groups.GroupChange, isKafka bool) {
	p.last = p.look(ctx)
	p.owners = p.last.owners()
	return groups.GroupChange{Kind: groups.ChangeState, Revision: p.revision, Text: p.last.text()}, p.claimed && !p.last.Mixed
}

// run polls while the group has the protocol key or members, until ctx ends.
func (p *kafkaPoller) run(ctx context.Context) {
	for pause.Sleep(ctx, tickEvery) {
		if !p.active() {
			select {
			case <-p.lines.claimed:
				p.claimed = true
			case <-ctx.Done():
			}
		}
		if c := p.look(ctx); ctx.Err() == nil {
			p.lines.add(0, p.advance(c)...)
			p.countRecords(ctx)
		}
	}
}

// countRecords reports when a share group has delivered records again or given some up. The number
// in flight changes too often to cause a line.
func (p *kafkaPoller) countRecords(ctx context.Context) {
	if !p.last.Share || len(p.last.Members) > 0 && time.Since(p.recordsAt) < recordsEvery {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	n, complete := p.client.Records(ctx, p.lines.group)
	p.recordsAt = time.Now()
	if complete && (p.records == nil || n.Redelivered != p.records.Redelivered || n.GivenUp != p.records.GivenUp) {
		p.records = &n
		p.lines.add(0, p.lines.line(groups.GroupChange{Kind: changeRecords, Revision: p.revision, Text: "records: " + n.Text()}))
	}
}

func (p *kafkaPoller) active() bool { return p.claimed || len(p.last.Members) > 0 }

func (p *kafkaPoller) look(ctx context.Context) kafkaLook { return p.layOut(p.describe(ctx)) }

func (p *kafkaPoller) layOut(answer groupapi.Classic) kafkaLook {
	l, _ := groups.Read(p.lines.root, p.lines.group, p.revision, nil, groups.TopicIndex{}, answer)
	return kafkaLook{answer, l}
}

func (p *kafkaPoller) describe(ctx context.Context) groupapi.Classic {
	limited, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	// The View reports a registry that is silent.
	if kv, revision, err := registry.GetKey(limited, p.client.Store, p.lines.paths.Protocol()); err == nil {
		p.claimed, p.revision = kv != nil, revision
	}
	if !p.active() {
		return groupapi.Classic{}
	}
	limited, cancel = context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	return p.client.Describe(limited, p.lines.group)
}

// advance returns the lines for the step from the last description to c.
func (p *kafkaPoller) advance(c kafkaLook) (lines []Line) {
	if c.Mixed { // the registry tells of all members
		p.last, p.owners = p.layOut(groupapi.Classic{}), nil
		return nil
	}
	last := p.last
	p.last = c
	change := groups.GroupChange{Revision: p.revision, Text: c.text()}
	var changed bool
	switch {
	case c.Err != nil:
		change.Kind, changed = changeUnknown, last.Err == nil
	case c.rebalancing() && c.layout.Kind == groups.KindConsumer: // its owners are current while it moves
		change.Kind = groups.ChangeRebalancing
		if change.Text != last.text() {
			if last.rebalancing() && last.Reason == c.Reason {
				c.Reason = "" // an earlier line has it
				change.Text = c.text()
			}
			lines = append(lines, p.lines.line(change))
		}
		return append(lines, p.moves(c.owners())...)
	case c.rebalancing():
		change.Kind, changed = groups.ChangeRebalancing, c.State != last.State || !c.Since.Equal(last.Since)
	default:
		lines = p.moves(c.owners())
		change.Kind, changed = groups.ChangeStable, len(lines) > 0 || change.Text != last.text()
		if c.layout.State == groups.StateEmpty {
			change.Kind = groups.ChangeEmpty
		}
	}
	if changed {
		lines = append(lines, p.lines.line(change))
	}
	return lines
}

// moves returns a line for each ownership that has ended or begun.
func (p *kafkaPoller) moves(owners map[registry.TopicPartition][]string) (lines []Line) {
	report := func(kind string, in, notIn map[registry.TopicPartition][]string) {
		for _, partition := range slices.SortedFunc(maps.Keys(in), groupapi.ComparePartitions) {
			for _, id := range in[partition] {
				if _, stays := slices.BinarySearch(notIn[partition], id); stays {
					continue
				}
				l := p.lines.line(groups.GroupChange{Revision: p.revision,
					Text: fmt.Sprintf("topic=%s partition=%d %s by %s", shown([]byte(partition.Topic)), partition.Number, kind, shown([]byte(id)))})
				l.Kind, l.Topic, l.Partition, l.Member, l.Owner = kind, &partition.Topic, &partition.Number, &id, &id
				lines = append(lines, l)
			}
		}
	}
	report(KindReleased, p.owners, owners)
	report(KindClaimed, owners, p.owners)
	p.owners = owners
	return lines
}

func (c kafkaLook) rebalancing() bool { return kafkagroup.Rebalancing(c.Classic) }

// owners returns the sorted owners of each partition. A layout without topics has only the
// partitions that are owned.
func (c kafkaLook) owners() map[registry.TopicPartition][]string {
	if c.Share {
		return nil
	}
	owners := map[registry.TopicPartition][]string{}
	for _, r := range c.layout.Partitions {
		owners[partitionOf(r)] = c.layout.Owners(r)
	}
	return owners
}

// text returns the state line. It says "stable" as the coordinator does, even if the
// assignment has faults.
func (c kafkaLook) text() string {
	l := c.layout
	switch {
	case c.Err != nil:
		return "unknown: " + c.Err.Error()
	case c.rebalancing():
		return "rebalancing: " + kafkagroup.Progress(c.Classic)
	case l.State == groups.StateEmpty:
		return "empty: no members"
	case c.Share:
		return fmt.Sprintf("stable: %s, share group, %s assigned", safetext.Count(len(l.Members), "member"), safetext.Count(len(l.Partitions), "partition"))
	}
	owned := "protocol type " + shown([]byte(c.ProtocolType))
	if c.ProtocolType == groupapi.ConsumerProtocol {
		owned = safetext.Count(len(l.Partitions), "partition") + " owned"
	}
	counter := "generation"
	if l.Kind == groups.KindConsumer {
		counter = "epoch"
	}
	return fmt.Sprintf("stable: %s, strategy %s, %s, %s %d",
		safetext.Count(len(l.Members), "member"), shown([]byte(c.Assignor)), owned, counter, *cmp.Or(c.Generation, new(int32)))
}
