package survey

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/registry"
)

// RunFresh first asks the daemons to bring the copies of the groups' offsets in Kafka up to date, and then
// surveys the groups as Run does. It stores each bypass that it finds, so that the finding outlasts Kafka's offsets.
func RunFresh(ctx context.Context, o Options) (*Result, error) {
	_, stale := cutover.Recopy(ctx, o.Store, o.Root, o.Groups...)
	r, err := Run(ctx, o)
	if err != nil {
		return nil, err
	}
	if stale != nil {
		r.addGap("the copies in Kafka are as the daemons last saw them: " + stale.Error())
	}
	if err := cutover.WriteAll(ctx, o.Store, r.bypassWrites()); err != nil {
		r.addGap("a bypass is not recorded, so that finding ends when Kafka's offsets expire: " + err.Error())
	}
	return r, nil
}

func (r *Result) addGap(text string) {
	r.Unknown = append(r.Unknown, text)
	r.gaps = append(r.gaps, text)
}

// bypassWrites returns the operations that store the bypasses which this survey has found. It leaves
// out a bypass whose partitions are unknown, because such a group may have skipped nothing.
func (r *Result) bypassWrites() (ops []registry.Op) {
	for i, g := range r.Groups {
		b, happened := r.facts.standingOf(g.Name).currentBypass(&r.Groups[i])
		if !happened || len(b.Ranges) == 0 {
			continue
		}
		stored := r.facts.estate.Bypasses[g.Name]
		if merged := cutover.MergeBypass(stored, b); !reflect.DeepEqual(merged, stored) {
			ops = append(ops, cutover.Put(cutover.In(r.facts.root).Bypasses(g.Name), merged, 0))
		}
	}
	return ops
}

// Incomplete reports whether the survey could not find out something about the groups, so that skipped records may have gone unnoticed.
func (r *Result) Incomplete() bool { return len(r.gaps) > 0 }

// An Ending is the answer of "muster cutover finish": whether Muster may be switched off.
type Ending struct {
	Finished bool     `json:"finished"`
	Reasons  []string `json:"reasons"` // why Muster may not be switched off
	Warnings []string `json:"warnings"`
	// Unseen lists the risks that the survey cannot check. One of them is groups that have never run at
	// Kafka, and NeverAtKafka has their names, sorted.
	Unseen       []string    `json:"unseen"`
	NeverAtKafka []string    `json:"never_at_kafka"`
	Accepted     []Accepted  `json:"accepted"`
	Moves        []GroupMove `json:"moves"`
	// Clients has all clients that may still need Muster, the producers first.
	Clients []Client `json:"clients"`

	// Notes has the entries of Unseen that name groups. The other entries are the same for every cluster.
	Notes []string `json:"-"`
}

// A GroupMove is a group's move from one side to another, together with the group's name.
type GroupMove struct {
	Group string `json:"group"`
	Move
	// Untaken means that the old ZooKeeper has the group, so that Muster refuses to reset it before a take.
	Untaken bool `json:"-"`
	Unused  bool `json:"-"` // see Group.Unused
}

// Moves returns the moves of all surveyed groups, each with the name of its group.
func (r *Result) Moves() []GroupMove {
	moves := []GroupMove{}
	for _, g := range r.Groups {
		for _, m := range g.Moves {
			moves = append(moves, GroupMove{g.Name, m, r.facts.standingOf(g.Name).untaken(), g.Unused})
		}
	}
	return moves
}

// ListAccepted returns all findings that operators have accepted during the cut-over, sorted by group.
func ListAccepted(e cutover.Estate, clients []cutover.Client) []Accepted {
	list := []Accepted{}
	for _, c := range clients {
		for _, a := range []*cutover.Acceptance{c.Accepted, c.DropsAccepted} {
			if a != nil {
				list = append(list, Accepted{Acceptance: *a})
			}
		}
	}
	for _, group := range slices.Sorted(maps.Keys(e.Accepted)) {
		for _, a := range e.Accepted[group] {
			list = append(list, Accepted{group, a})
		}
	}
	return list
}

// Finish answers whether Muster may be switched off. A client needs Muster until it has been silent for o.IdleAfter,
// unless it is replaced or accepted. By answering with its clients, each of the daemons has stored them in the registry.
func Finish(ctx context.Context, o Options, daemons []doctor.BrokerClients) (*Ending, error) {
	if id, err := registry.KafkaClusterID(ctx, o.Store, o.Root); err != nil || id == "" {
		return nil, cmp.Or(err, errors.New("the daemons have no --kafka, so they store the records themselves"))
	}
	r, err := RunFresh(ctx, o)
	if err != nil {
		return nil, err
	}
	clients, err := readClients(ctx, o.Store, o.Root, daemons)
	if err != nil {
		return nil, err
	}
	e := r.ending()
	e.Accepted = ListAccepted(r.facts.estate, clients)
	daemonStarted := e.addDaemons(daemons)
	e.addClients(r, clients, daemonStarted)
	e.Unseen = append(e.Unseen, "a client that has been silent for eight days, such as a rare producer, may still have Muster's address")
	if o.IdleAfter > cutover.ClientLasts {
		e.Warnings = append(e.Warnings, "--idle-after is longer than the eight days for which the daemons remember a client")
	}
	sessions, _, err := registry.List(ctx, o.Store, keys.ZooKeeperPrefix(o.Root)+keys.ZooKeeperSessionsDir+"/", 0)
	if err != nil {
		return nil, fmt.Errorf("list the sessions at the ZooKeeper port: %w", err)
	}
	var hosts []string
	for _, kv := range sessions {
		var session keys.ZooKeeperSessionRecord
		if json.Unmarshal(kv.Value, &session) != nil || !session.Closed {
			hosts = append(hosts, session.Host)
		}
	}
	if len(hosts) > 0 {
		e.Reasons = append(e.Reasons, "the ZooKeeper port has "+safetext.Count(len(hosts), "session")+", from "+safetext.List(newSide(hosts).Hosts, 10))
	}
	e.Finished = len(e.Reasons) == 0
	return e, nil
}

// ending returns the part of Finish's answer that follows from the surveyed groups. Finish adds the
// reasons that come from the daemons' clients.
func (r *Result) ending() *Ending {
	e := &Ending{
		Reasons:      append([]string{}, r.gaps...),
		Warnings:     r.Warnings,
		Unseen:       []string{},
		NeverAtKafka: []string{},
		Moves:        r.Moves(),
		Clients:      []Client{},
	}
	e.addGroups(r)
	e.addUnseen(r)
	return e
}

const cannotSee = "Muster cannot see a loss if "

// blindSpots names the losses that leave no trace which a survey could find. The guide's table of situations has the same losses.
var blindSpots = []string{
	cannotSee + "a partition was added, or a topic was created again, while a group ran or restarted",
	cannotSee + "a new topic matched the white list or pattern of a group while it ran, or a pattern that only its clients at Kafka have",
	cannotSee + "a group reads a topic in which it has never committed, and no daemon saw a member subscribe to that topic",
	cannotSee + "a group has no offsets at all, or has none in a topic that the daemons do not serve",
	cannotSee + "the log dropped records of a running group, which then committed again, between two checks of the daemons",
	cannotSee + "a group's topics changed or lost records, or it was reset at Kafka, while the group was in ZooKeeper, before its take or after a return",
	cannotSee + "a log lost its tail, and grew over a group's offset again before the daemons had checked the group, or while the group was in ZooKeeper",
	cannotSee + "a topic was created again before its group came to Muster",
	cannotSee + "a tool, MirrorMaker or another application raised the offsets of a group that has had members at Kafka",
	cannotSee + "a group that never came to Muster ran at Kafka, and its offsets there expired before a verify",
	cannotSee + "an ignored group that never came to Muster ran at Kafka, and ZooKeeper was gone before a verify",
	cannotSee + "a group restarted at Kafka while no daemon ran",
	cannotSee + "a group was rewound at Kafka, and committed at Muster before the daemons had checked it again",
	"once Muster is switched off, nothing tells you that a group has rested for longer than Kafka's retention, and skips records at its next start",
}

// groupsText names up to most groups, as the subject of a sentence whose verb is in the singular.
func groupsText(names []string, most int) string {
	if len(names) == 1 {
		return "group " + safetext.List(names, most)
	}
	return "each of the groups " + safetext.List(names, most)
}

// describe returns the note that names all groups with the risk, or "" if no group has it. The note's command is for the first group.
func (k risk) describe(r *Result) string {
	var names []string
	var text string
	for i, g := range r.Groups {
		if s := (subject{standing: r.facts.standingOf(g.Name), row: &r.Groups[i]}); k.when(s) {
			names = append(names, g.Name)
			text = cmp.Or(text, s.fill(k.text))
		}
	}
	if len(names) == 0 {
		return ""
	}
	return groupsText(names, len(names)) + " " + text
}

// addUnseen adds to e the risks that no survey can rule out, such as a group that has never run at Kafka.
func (e *Ending) addUnseen(r *Result) {
	var unproven []string
	for _, g := range r.Groups {
		hasBeenAtMuster := g.At == AtMuster || g.Phase != nil || r.facts.estate.Copies[g.Name].AtKafka
		if hasBeenAtMuster && !g.RanAtKafka {
			e.NeverAtKafka = append(e.NeverAtKafka, g.Name)
		}
		if slices.ContainsFunc(g.Moves, Move.IsUnproven) {
			unproven = append(unproven, g.Name)
		}
	}
	if n := len(e.NeverAtKafka); n > 0 {
		e.Unseen = append(e.Unseen, groupsText(e.NeverAtKafka, n)+" has never run at Kafka, as far as Muster has seen; check that its program can, because a consumer of 0.8 needs Muster")
	}
	if len(unproven) > 0 {
		e.Unseen = append(e.Unseen, groupsText(unproven, 10)+" has a move that is neither known to be intact nor to have lost records")
	}
	for _, risk := range risks {
		if text := risk.describe(r); text != "" {
			e.Unseen = append(e.Unseen, text)
		}
	}
	if text := formerTopicsText(r.Groups); text != "" {
		e.Unseen = append(e.Unseen, text)
	}
	if r.Ignored > 0 {
		e.Unseen = append(e.Unseen, "not checked: "+safetext.Count(r.Ignored, "ignored group")+" ("+safetext.List(r.ignoredNames, 10)+"); for the patterns, see: muster cutover ignore")
	}
	e.Notes = slices.Clone(e.Unseen)
	e.Unseen = append(e.Unseen, blindSpots...)
}

func (e *Ending) addGroups(r *Result) {
	byReason := map[string][]string{}
	cures := map[string]string{} // by reason; a cure that has a command names the first group with that reason
	var suspects []string
	for _, g := range r.Groups {
		if g.needsMuster != "" {
			cures[g.needsMuster] = cmp.Or(cures[g.needsMuster], g.cure)
			byReason[g.needsMuster] = append(byReason[g.needsMuster], g.Name)
		}
		if slices.ContainsFunc(g.Moves, func(m Move) bool { return m.Fails }) {
			suspects = append(suspects, g.Name)
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		e.Reasons = append(e.Reasons, groupsText(byReason[reason], 10)+" "+reason+"; "+cures[reason])
	}
	if n := r.spoutsInZooKeeper(); n > 0 {
		e.Reasons = append(e.Reasons, safetext.Count(n, "spout")+" of Storm must still leave ZooKeeper; see: muster cutover status")
	} else if len(r.Spouts) > 0 {
		e.Warnings = append(e.Warnings, "the offsets of Storm's spouts reach Kafka only by muster offsets import --spout")
	}
	if len(suspects) > 0 {
		e.Reasons = append(e.Reasons, groupsText(suspects, 10)+" may have skipped records; see: muster cutover verify")
	}
	if r.NeededBy == nil {
		e.Warnings = append(e.Warnings, "whether groups are left in ZooKeeper is unknown; see: muster cutover status --zookeeper")
	}
}
