package page

import (
	"cmp"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// groupView shows one group.
type groupView struct {
	*site
	watcher   *watcher
	group     string
	observed  *groups.Facts // behind rendered; nil if the Observer does not know the group
	rendered  *groups.Facts
	blind     bool             // it was rendered without a quorum
	migration *poll[migration] // nil until the group has one

	elsewhere      *poll[described] // nil until the group may run at another address
	wantsElsewhere atomic.Bool
	described      *described // that was rendered
}

func newGroupView(s *site, w *watcher, group string) *groupView {
	return &groupView{site: s, watcher: w, group: group}
}

// groupHead is what the view says above its lists.
type groupHead struct {
	Name     name      `json:"name"`
	Group    *groupRow `json:"group"` // nil if there is no such group
	Strategy text      `json:"strategy"`
	Where    []text    `json:"where"`             // the lines of muster groups describe about who has the group
	Problem  text      `json:"problem,omitempty"` // why it is unknown whether there is such a group
	Notes    []text    `json:"notes"`

	Placements []placementRow `json:"placements,omitempty"`
	Loss       *lossRow       `json:"loss,omitempty"`

	Records *groupapi.ShareCounts `json:"records,omitempty"` // of a share group
}

// placementRow is a pause, a drain or a reserved place.
type placementRow struct {
	Kind  string `json:"kind"`
	What  text   `json:"what"`
	Since int64  `json:"since"`
}

func newPlacementRow(p groups.Placement) placementRow {
	return placementRow{p.Kind, text(p.Text()), millis(p.Since)}
}

type memberRow struct {
	ID         name   `json:"id"`
	Label      text   `json:"label"`
	Kind       string `json:"kind,omitempty"`   // only in a mixed group
	Client     name   `json:"client,omitempty"` // only in a share group, whose member ids tell nothing
	Host       name   `json:"host"`
	At         string `json:"at,omitempty"` // if that is not Muster
	PID        int32  `json:"pid,omitempty"`
	Address    name   `json:"address,omitempty"`
	Reserved   bool   `json:"reserved,omitempty"`
	Drained    bool   `json:"drained,omitempty"`
	Stopping   bool   `json:"stopping,omitempty"`
	Owns       int    `json:"owns"`
	Partitions text   `json:"partitions"`
	Lag        *int64 `json:"lag"`
	Since      int64  `json:"since"`
	Stalled    bool   `json:"stalled,omitempty"`
	Failing    int    `json:"failing,omitempty"` // partitions
	Command    string `json:"command"`
}

type partitionRow struct {
	Topic     name   `json:"topic"`
	Partition int32  `json:"partition"`
	Owner     text   `json:"owner"` // a member's label
	Offset    *int64 `json:"offset"`
	End       *int64 `json:"end"`
	Lag       *int64 `json:"lag"`
	Since     int64  `json:"since"`
	Stalled   int64  `json:"stalled,omitempty"` // since when
	Problem   text   `json:"problem,omitempty"`
	SetAside  text   `json:"setAside,omitempty"` // why it is right that it has no owner
	Command   string `json:"command"`

	Host    name `json:"host,omitempty"`    // of the owner
	Unknown bool `json:"unknown,omitempty"` // the owner is
	Also    text `json:"also,omitempty"`    // its owners at other addresses
	Stores  text `json:"stores,omitempty"`  // the offsets of both stores, and which one counts

	NeverCommitted bool `json:"neverCommitted,omitempty"`
	Unsubscribed   bool `json:"unsubscribed,omitempty"`

	Unread    *unread `json:"unread,omitempty"`
	Slowest   bool    `json:"slowest,omitempty"`   // in a group that is falling behind
	Overtaken bool    `json:"overtaken,omitempty"` // the log starts after its offset
	Failing   bool    `json:"failing,omitempty"`
	Failure   text    `json:"failure,omitempty"`

	Waits    int64 `json:"waits,omitempty"`    // since when the transaction that it waits for is open
	Producer text  `json:"producer,omitempty"` // of that transaction
	Overdue  bool  `json:"overdue,omitempty"`

	Share *shareCells `json:"share,omitempty"`
}

// shareCells completes the row of a share group's partition, whose Owner holds the oldest record.
type shareCells struct {
	Members int                   `json:"members"`
	Records *groupapi.ShareCounts `json:"records"` // nil if unknown
}

func (v *groupView) render(o *groups.Observation, f *frame) {
	var g *groups.Facts
	if i := slices.IndexFunc(o.Groups, func(g *groups.Facts) bool { return g.Group == v.group }); i >= 0 {
		g = o.Groups[i]
		v.renderMigration(g, f)
	}
	found, pending := v.describeElsewhere(g)
	if pending && !f.noQuorum || g != nil && g == v.observed && found == v.described && v.blind == f.noQuorum {
		return
	}
	old := v.rendered
	v.observed, v.described, v.blind = g, found, f.noQuorum
	if d := orZero(found).group; d != nil {
		g = withObserved(d, g)
	}
	if v.rendered = g; g == nil {
		single(f, "head", &groupHead{Name: name(v.group), Where: []text{}, Notes: []text{}, Problem: errorText(orZero(found).err)})
		return
	}
	d := cmp.Or(g.Description, &groups.Description{})
	labels := labelMembers(d, g.Moves)
	single(f, "head", v.head(g, d))
	single(f, "plot", drawPlot(g.LagHistory))
	f.list("members", v.members(g, d, labels))
	f.list("partitions", v.partitions(g, d, labels))
	if old == nil || !reflect.DeepEqual(old.Moves, g.Moves) || !slices.EqualFunc(orZero(old.Description).Partitions, d.Partitions, sameOwner) {
		f.list("moves", v.moves(g.Moves, labels))
		single(f, "picture", drawPicture(d.Partitions, movesHere(d, g.Moves), labels))
	}
}

// movesHere returns no moves while the group runs at another address, because the picture would end with its owners there.
func movesHere(d *groups.Description, moves []groups.GroupMove) []groups.GroupMove {
	if d.Readers() != nil {
		return nil
	}
	return moves
}

func sameOwner(a, b groups.Row) bool {
	return a.Topic == b.Topic && a.Partition == b.Partition && orZero(a.Owner) == orZero(b.Owner)
}

func (v *groupView) head(g *groups.Facts, d *groups.Description) *groupHead {
	classic, consumer := orZero(d.Classic), orZero(d.Consumer)
	h := &groupHead{Name: name(g.Group), Group: new(v.groupRow(g, v.blind)), Notes: texts(d.Warnings),
		Strategy: text(orZero(cmp.Or(d.Strategy, classic.Assignor, consumer.Assignor)))}
	h.Where, h.Records = []text{}, g.Records
	for _, line := range d.Whereabouts() {
		h.Where = append(h.Where, text(line.Label+": "+line.Text))
	}
	if err := orZero(v.described).err; err != nil {
		h.Notes = append(h.Notes, text("its owners at the other addresses are unknown: "+err.Error()))
	}
	if o := d.Readers(); o != nil && len(d.Members) == 0 {
		h.Strategy = text(orZero(o.Strategy))
	}
	if g.Loss != nil {
		h.Loss = new(v.lossRow(*g.Loss))
	}
	for _, p := range d.Placements {
		h.Placements = append(h.Placements, newPlacementRow(p))
	}
	for _, note := range []*string{classic.Rebalance, consumer.Rebalance, consumer.Problem, orZero(d.Share).Problem, d.TopicError} {
		if note != nil {
			h.Notes = append(h.Notes, text(*note))
		}
	}
	return h
}

func (v *groupView) members(g *groups.Facts, d *groups.Description, labels labels) []row {
	owned, lags := map[string][]registry.TopicPartition{}, map[string]*int64{}
	for _, p := range d.Partitions {
		if p.Share != nil { // its lag is no single member's
			for _, id := range p.Share.Members {
				owned[id] = append(owned[id], registry.TopicPartition{Topic: p.Topic, Number: p.Partition})
			}
			continue
		}
		for _, o := range p.AlsoOwned {
			owned[orZero(o.Member)] = append(owned[orZero(o.Member)], registry.TopicPartition{Topic: p.Topic, Number: p.Partition})
		}
		id := orZero(p.Member)
		owned[id] = append(owned[id], registry.TopicPartition{Topic: p.Topic, Number: p.Partition})
		if p.Lag != nil {
			lags[id] = new(orZero(lags[id]) + max(*p.Lag, 0))
		}
	}
	stalled := map[string]bool{}
	for _, s := range g.Stalls {
		stalled[s.Member] = true
	}
	var rows []row
	for _, m := range d.Members {
		command := v.commands.On("groups describe -o wide", v.group)
		if d.Kind == groups.KindRegistry || d.Kind == groups.KindMixed {
			command = v.commands.On("registry get", registry.Root("").Group(v.group).ID(m.ID)) // it takes paths without the root
		}
		var client name
		if d.Share != nil {
			client = name(orZero(m.ClientID))
		}
		rows = append(rows, row{url.QueryEscape(m.ID), memberRow{ID: name(m.ID), Label: labels[m.ID], Kind: m.Kind, Host: name(m.Host),
			Owns: m.Owns, Partitions: listPartitions(owned[m.ID]), Lag: lags[m.ID], Since: millis(m.Since),
			Address: name(m.Address), Reserved: m.Reserved, Drained: m.Drained, Stopping: m.Stopping,
			PID: m.PID, Client: client, Stalled: stalled[m.ID], Failing: m.Failing, Command: command}})
	}
	for _, o := range d.Outside {
		for _, m := range o.Members {
			rows = append(rows, row{o.At + "/" + url.QueryEscape(m.ID), memberRow{ID: name(m.ID), Label: labels[m.ID], At: o.At, Host: name(m.Host),
				Owns: m.Owns, Partitions: listPartitions(owned[m.ID]), Lag: lags[m.ID], Since: millis(m.Since),
				Client: name(orZero(m.ClientID)), Command: v.commands.On("groups describe", v.group)}})
		}
	}
	return rows
}

func (v *groupView) partitions(g *groups.Facts, d *groups.Description, labels labels) []row {
	stalls := map[registry.TopicPartition]groups.Stall{}
	for _, s := range g.Stalls {
		stalls[registry.TopicPartition{Topic: s.Topic, Number: s.Partition}] = s
	}
	failed := map[registry.TopicPartition]groups.RecordName{}
	for _, t := range g.Troubles {
		if at := t.Record; at != nil {
			failed[registry.TopicPartition{Topic: at.Topic, Number: at.Partition}] = *at
		}
	}
	unread := map[registry.TopicPartition]*groups.Unread{}
	for i, u := range g.Unread {
		unread[registry.TopicPartition{Topic: u.Topic, Number: u.Partition}] = &g.Unread[i]
	}
	arrivals := lastHandovers(g.Moves) // a coordinator does not say since when a member has a partition
	var rows []row
	for _, p := range d.Partitions {
		if h := arrivals[registry.TopicPartition{Topic: p.Topic, Number: p.Partition}]; p.Since == nil && p.OwnerAt == "" && h != nil && h.To == orZero(p.Member) {
			p.Since = h.Resumed
		}
		r := partitionRow{Topic: name(p.Topic), Partition: p.Partition, Owner: labels.ofOwner(p), Offset: p.Offset, End: p.LogEnd,
			Lag: p.Lag, Since: millis(p.Since), Problem: text(orZero(p.Why)), NeverCommitted: p.NeverCommitted(), Unsubscribed: p.Unsubscribed}
		r.Command = v.commands.On("groups history --partition="+safetext.ShellWord(safetext.Partition(p.Topic, p.Partition)), v.group)
		r.Unread = newUnread(unread[registry.TopicPartition{Topic: p.Topic, Number: p.Partition}])
		r.Slowest = g.Slowest != nil && g.Slowest.Topic == p.Topic && g.Slowest.Partition == p.Partition
		_, r.Overtaken = slices.BinarySearch(g.Overtaken[p.Topic], p.Partition)
		r.Failing, r.Failure = p.Failing, text(p.Failure)
		if p.Standing == groups.StandingPaused || p.Standing == groups.StandingReserved {
			r.SetAside, r.Problem = r.Problem, ""
		}
		r.Host, r.Also, r.Stores = name(orZero(p.Host)), otherOwners(p.AlsoOwned, labels), storesText(p, g.Migration != "", d.TopicError != nil)
		r.Unknown = p.Standing == groups.StandingUnknown || d.RunsAt == nil && d.AtKafka()
		if p.OwnerAt != "" { // the history has only the owners at Muster
			r.Command = v.commands.On("groups owner --partition="+safetext.ShellWord(safetext.Partition(p.Topic, p.Partition)), v.group)
		}
		if t := p.Transaction; t != nil {
			r.Waits, r.Producer, r.Overdue = millis(&t.Since), text(t.Producer()), t.Overdue()
		}
		if s, stalled := stalls[registry.TopicPartition{Topic: p.Topic, Number: p.Partition}]; stalled {
			r.Stalled, r.Command = millis(&s.Since), v.commands.Record(s)
		}
		if at, named := failed[registry.TopicPartition{Topic: p.Topic, Number: p.Partition}]; named {
			r.Command = v.commands.ShareRecord(at)
		}
		if p.Share != nil {
			v.addShare(&r, p, labels)
		}
		rows = append(rows, row{fmt.Sprint(url.QueryEscape(p.Topic), "/", p.Broker, "/", p.Partition), r})
	}
	return rows
}

func otherOwners(list []groups.OtherOwner, labels labels) text {
	var parts []string
	for _, o := range list {
		parts = append(parts, string(labels.ofOwner(groups.Row{Owner: &o.Owner, Member: o.Member}))+" "+groups.AddressText(o.At))
	}
	return text(strings.Join(parts, ", "))
}

// storesText names the offsets of both stores in a group that migrates, or if they differ.
func storesText(p groups.Row, migrating, topicUnknown bool) text {
	differ := p.InRegistry != nil && p.InTopic != nil && *p.InRegistry != *p.InTopic
	if !migrating && !differ || p.Store == nil && !p.OffsetUnknown {
		return ""
	}
	offset := func(n *int64, unknown bool) string {
		switch {
		case n != nil:
			return fmt.Sprint(*n)
		case unknown:
			return "unknown"
		}
		return "none"
	}
	both := "registry " + offset(p.InRegistry, false) + ", topic " + offset(p.InTopic, topicUnknown)
	if differ && *p.Store != groups.AtZooKeeper {
		both += "; the " + *p.Store + " counts"
	}
	return text(both)
}

func (v *groupView) addShare(r *partitionRow, p groups.Row, labels labels) {
	holder := orZero(p.Share.Oldest).Member
	r.Share, r.Owner = &shareCells{Members: len(p.Share.Members)}, labels[holder]
	if r.Owner == "" && holder != "" { // it has left the group
		r.Owner = shorten(holder)
	}
	if p.Offset != nil {
		r.Share.Records = &p.Share.ShareCounts
	}
	switch t := p.ShareTrouble(); {
	case t != nil:
		r.Problem, r.Command = text(fmt.Sprint(t.What, ": offset ", t.Record.Offset)), v.commands.ShareRecord(*t.Record)
	case r.Stalled != 0 && p.Offset != nil:
		r.Command = v.commands.ShareRecord(groups.RecordName{Topic: p.Topic, Partition: p.Partition, Offset: *p.Offset})
	default:
		r.Command = v.commands.On("groups describe", v.group)
	}
}

// maxRanges is how many ranges of partitions a sentence names before it counts the rest.
const maxRanges = 4

// listPartitions writes the first ranges of sorted partitions, and counts the rest.
func listPartitions(list []registry.TopicPartition) text {
	var shown []groups.PartitionName
	ranges := 0
	for run := range safetext.Runs(list, func(a, b registry.TopicPartition) bool {
		return b == registry.TopicPartition{Topic: a.Topic, Number: a.Number + 1}
	}) {
		if ranges == maxRanges {
			return text(safetext.More(groups.PartitionsText(shown), len(list)-len(shown)))
		}
		for _, p := range run {
			shown = append(shown, groups.PartitionName{Topic: p.Topic, Partition: p.Number})
		}
		ranges++
	}
	return text(groups.PartitionsText(shown))
}
