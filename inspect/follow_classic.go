package inspect

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

// changeUnknown reports that the coordinator has stopped answering.
const changeUnknown groups.ChangeKind = "unknown"

// classicPoller follows a classic or consumer group by asking its coordinator, which cannot be watched.
// It can miss a short state; the history has every rebalance.
type classicPoller struct {
	client kafkagroup.Client
	lines  *groupLines

	claimed  bool  // the group has the protocol key
	revision int64 // at which that was read
	last     groupapi.Classic
	owners   map[groupapi.Partition][]string // as last reported
}

// start returns the group's state if it is a classic or consumer group.
func (p *classicPoller) start(ctx context.Context) (state groups.GroupChange, classic bool) {
	p.last = p.describe(ctx)
	p.owners = kafkagroup.Assigned(p.last, nil).Owners
	return groups.GroupChange{Kind: groups.ChangeState, Revision: p.revision, Text: classicText(p.last)}, p.claimed
}

// run polls while the group has the protocol key or members, until ctx ends.
func (p *classicPoller) run(ctx context.Context) {
	for pause.Sleep(ctx, tickEvery) {
		if !p.active() {
			select {
			case <-p.lines.claimed:
				p.claimed = true
			case <-ctx.Done():
			}
		}
		if c := p.describe(ctx); ctx.Err() == nil {
			p.lines.add(0, p.advance(c)...)
		}
	}
}

func (p *classicPoller) active() bool { return p.claimed || len(p.last.Members) > 0 }

func (p *classicPoller) describe(ctx context.Context) groupapi.Classic {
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
func (p *classicPoller) advance(c groupapi.Classic) (lines []Line) {
	last := p.last
	p.last = c
	change := groups.GroupChange{Revision: p.revision, Text: classicText(c)}
	var changed bool
	switch {
	case c.Err != nil:
		change.Kind, changed = changeUnknown, last.Err == nil
	case kafkagroup.Rebalancing(c) && c.Consumer: // its owners are current while it moves
		if change.Kind = groups.ChangeRebalancing; change.Text != classicText(last) {
			if kafkagroup.Rebalancing(last) && last.Reason == c.Reason {
				c.Reason = "" // an earlier line has it
				change.Text = classicText(c)
			}
			lines = append(lines, p.lines.line(change))
		}
		return append(lines, p.moves(kafkagroup.Assigned(c, nil).Owners)...)
	case kafkagroup.Rebalancing(c):
		change.Kind, changed = groups.ChangeRebalancing, c.State != last.State || !c.Since.Equal(last.Since)
	default:
		lines = p.moves(kafkagroup.Assigned(c, nil).Owners)
		change.Kind, changed = groups.ChangeStable, len(lines) > 0 || change.Text != classicText(last)
		if len(c.Members) == 0 {
			change.Kind = groups.ChangeEmpty
		}
	}
	if changed {
		lines = append(lines, p.lines.line(change))
	}
	return lines
}

// moves returns a line for each ownership that has ended or begun.
func (p *classicPoller) moves(owners map[groupapi.Partition][]string) (lines []Line) {
	report := func(kind string, in, notIn map[groupapi.Partition][]string) {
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

func classicText(c groupapi.Classic) string {
	switch {
	case c.Err != nil:
		return "unknown: " + c.Err.Error()
	case kafkagroup.Rebalancing(c):
		return "rebalancing: " + kafkagroup.Progress(c)
	case len(c.Members) == 0:
		return "empty: no members"
	}
	owned := "protocol type " + shown([]byte(c.ProtocolType))
	if c.ProtocolType == groupapi.ConsumerProtocol {
		owned = fmt.Sprintf("%d partitions owned", len(kafkagroup.Assigned(c, nil).Owners))
	}
	counter := "generation"
	if c.Consumer {
		counter = "epoch"
	}
	return fmt.Sprintf("stable: %d members, strategy %s, %s, %s %d", len(c.Members), shown([]byte(c.Assignor)), owned, counter, *cmp.Or(c.Generation, new(int32)))
}
