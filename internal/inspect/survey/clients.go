package survey

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/registry"
)

// This file decides which clients would break without Muster, and lets an operator accept them and their dropped records.

const (
	// namedReaders is the largest number of clients besides the producers for which Finish prints a command each.
	namedReaders = 20
	// leavingTakes is how long a member may still fetch after its last request to its group. That request may be a heartbeat.
	leavingTakes = 10 * time.Second

	acceptClients = "muster cutover accept --finding " + cutover.OldClientFinding
)

// These are the values of Client.Role, in the order in which Finish lists the clients.
const (
	RoleProducer         = "producer"
	RolePossibleProducer = "possible producer"
	RoleReader           = "reader"
	RoleOther            = "client" // it has neither written nor read, but Kafka 4 would refuse its requests
)

var roles = []string{RoleProducer, RolePossibleProducer, RoleReader, RoleOther}

// A Client is a client that may still need Muster.
type Client struct {
	Name     string    `json:"client"`
	Role     string    `json:"role"`
	LastSeen time.Time `json:"last_seen"`
}

// roleOf returns "" for a client that has only joined a group or committed. The survey of the groups judges such a client.
func roleOf(c cutover.Client) string {
	switch {
	case c.Wrote:
		return RoleProducer
	case c.MayHaveWritten:
		return RolePossibleProducer
	case c.Read:
		return RoleReader
	case c.Old:
		return RoleOther
	}
	return ""
}

func mayWrite(c cutover.Client) bool { return c.Wrote || c.MayHaveWritten }

func describeClient(c cutover.Client) string {
	who := roleOf(c) + " " + safetext.Name(c.Name)
	if c.Name == cutover.FurtherClients {
		who = fmt.Sprintf("a %s among %d or more clients that Muster has no room to name", roleOf(c), max(c.Count, 1))
	}
	what := "has used Muster"
	if c.Old {
		what = "has sent requests that Kafka 4 would refuse"
	}
	return who + " " + what + ", last seen at " + c.LastSeen.Format(time.RFC3339)
}

// readClients returns the clients that count, the producers first. It adds the exact times that the daemons have told.
func readClients(ctx context.Context, st registry.Store, root registry.Root, daemons []doctor.BrokerClients) ([]cutover.Client, error) {
	list, err := cutover.ReadClients(ctx, st, root)
	if err != nil {
		return nil, err
	}
	byName := map[string]*cutover.Client{}
	for i, c := range list {
		if !cutover.In(root).IsOfEarlierRelease(c) {
			byName[c.Name] = &list[i]
		}
	}
	for _, d := range daemons {
		if d.Report == nil {
			continue
		}
		for name, latest := range d.Report.Latest {
			if c := cmp.Or(byName[name], byName[cutover.FurtherClients]); c != nil {
				c.Add(&cutover.Client{LastSeen: latest.Request, LastInGroup: latest.InGroup})
			}
		}
	}
	slices.SortStableFunc(list, func(a, b cutover.Client) int {
		return cmp.Or(slices.Index(roles, roleOf(a))-slices.Index(roles, roleOf(b)), strings.Compare(a.Name, b.Name))
	})
	now := time.Now()
	return slices.DeleteFunc(list, func(c cutover.Client) bool { return !c.Counts(now) }), nil
}

// addDaemons adds a reason for each daemon whose clients the registry may lack. It returns when the last daemon has started.
func (e *Ending) addDaemons(daemons []doctor.BrokerClients) (started time.Time) {
	for _, d := range daemons {
		var why string
		switch {
		case d.Report == nil:
			why = *d.Trouble
		case d.Report.Unsaved != "":
			why = "it cannot store them: " + d.Report.Unsaved
		case d.Report.Latest == nil:
			why = "its release stores only those that Kafka 4 would refuse; upgrade it"
		case d.Report.Since.After(started):
			started = d.Report.Since
		}
		if why != "" {
			e.Reasons = append(e.Reasons, fmt.Sprintf("the clients of daemon %d are unknown: %s", d.ID, why))
		}
	}
	return started
}

// isIdle reports whether a client has surely been silent for idleAfter. A shorter time than eight days never applies
// to an old client, because scripts for Muster 0.10 give --idle-after only to wait longer for the other clients.
func isIdle(c cutover.Client, idleAfter time.Duration, daemonStarted, now time.Time) bool {
	last := c.LastSeen
	if daemonStarted.After(last) { // a daemon that was killed has not stored the last requests
		last = last.Add(min(daemonStarted.Sub(last), cutover.RewriteAfter))
	}
	return !c.Old && now.Sub(last) >= idleAfter
}

// addClients adds a reason for each client that may still need Muster. clients is the result of readClients.
func (e *Ending) addClients(r *Result, clients []cutover.Client, daemonStarted time.Time) {
	replaced := r.replacement()
	listed := map[string]bool{} // a client may have a second record, from Muster 0.10
	var idle []string
	var producers, readers int
	for _, c := range clients {
		if c.Accepted != nil || roleOf(c) == "" || listed[c.Name] || replaced(c) {
			continue
		}
		if isIdle(c, r.facts.idleAfter, daemonStarted, r.facts.now) {
			idle = append(idle, roleOf(c)+" "+safetext.Name(c.Name))
			continue
		}
		listed[c.Name] = true
		e.Clients = append(e.Clients, Client{c.Name, roleOf(c), c.LastSeen})
		if mayWrite(c) {
			producers++
		} else {
			readers++
		}
		if readers <= namedReaders || c.Name == cutover.FurtherClients {
			e.Reasons = append(e.Reasons, describeClient(c)+"; if it is replaced or gone for good, run "+acceptClients+" --client "+safetext.ShellWord(c.Name))
		}
	}
	if readers > namedReaders {
		text := fmt.Sprintf("%d clients have not written, and -o json lists them all", readers)
		if producers == 0 { // the command would accept the producers too
			text += "; if all are replaced or gone for good, run " + acceptClients
		}
		e.Reasons = append(e.Reasons, text)
	}
	if len(idle) > 0 {
		e.Warnings = append(e.Warnings, "check that these clients, which have been silent for --idle-after, have moved to Kafka: "+safetext.List(idle, 10))
	}
	if slices.ContainsFunc(clients, cutover.In(r.facts.root).IsOfEarlierRelease) {
		e.Warnings = append(e.Warnings, "Muster 0.10 has stored only the clients that Kafka 4 would refuse, so the others are known only since the upgrade")
	}
}

// replacement returns the function that reports whether a client was a consumer that its group has left behind. Such a
// client has never written, all its groups have moved to Kafka, and it has been silent since they moved.
//
// A Fetch request names no group. A client belongs to the groups that it has joined or committed for, and to the group whose name is its id.
// The consumers of Kafka 0.8 and of Muster have such an id. The host proves nothing, because a standalone consumer may run there too.
func (r *Result) replacement() func(cutover.Client) bool {
	byName, byID := map[string]*Group{}, map[string]string{}
	for i, g := range r.Groups {
		byName[g.Name] = &r.Groups[i]
		byID[cutover.ClientName(g.Name, "")] = g.Name
	}
	return func(c cutover.Client) bool {
		groups := c.Groups
		if named, exists := byID[c.Name[:strings.LastIndexByte(c.Name, '@')+1]]; exists {
			groups = append(slices.Clip(groups), named)
		}
		if mayWrite(c) || c.MoreGroups || len(groups) == 0 {
			return false
		}
		var lastMove time.Time
		for _, name := range groups {
			at := r.movedToKafka(byName[name], c)
			if at.IsZero() {
				return false
			}
			if at.After(lastMove) {
				lastMove = at
			}
		}
		return !c.LastSeen.After(lastMove)
	}
}

// movedToKafka returns when a group of the client c has moved to Kafka, or the zero time if that is not known. g may be nil.
func (r *Result) movedToKafka(g *Group, c cutover.Client) time.Time {
	if g == nil || g.At != AtKafka || !g.RanAtKafka {
		return time.Time{}
	}
	copies := r.facts.standingOf(g.Name).copies()
	for _, h := range slices.Backward(copies.Moves) {
		if copies.AtKafka && h.From == cutover.Muster && h.To == cutover.Kafka {
			return h.Time
		}
	}
	// The daemons record no move of a group that has never had offsets in the registry. If
	// such a group has members at Kafka now, they took it after the client had left it.
	if g.Kafka.hasMembers() && !c.LastInGroup.IsZero() {
		return c.LastInGroup.Add(leavingTakes)
	}
	return time.Time{}
}

// acceptanceOf returns the field of a client's record that has the acceptance of a finding.
func acceptanceOf(c *cutover.Client, finding string) **cutover.Acceptance {
	if finding == cutover.DroppedFinding {
		return &c.DropsAccepted
	}
	return &c.Accepted
}

// IsOfClients reports whether a finding is about clients, so that AcceptClients accepts it.
func IsOfClients(finding string) bool {
	return finding == cutover.OldClientFinding || finding == cutover.DroppedFinding
}

// describeFinding returns "" if the client does not have the finding, or if that is accepted.
func describeFinding(c cutover.Client, finding string, now time.Time) string {
	var texts []string
	if finding == cutover.DroppedFinding {
		for _, d := range c.OpenDrops(now) {
			texts = append(texts, d.Describe(c.Name))
		}
	} else if c.Accepted == nil && roleOf(c) != "" {
		texts = append(texts, describeClient(c))
	}
	return safetext.List(texts, 1)
}

// AcceptClients accepts d.Finding for the clients in d.Items, or for all if it is empty. daemons has the answers
// with which the daemons have stored their clients. A request that they had not told would end the acceptance.
func AcceptClients(ctx context.Context, st registry.Store, root registry.Root, daemons []doctor.BrokerClients, d Decision) ([]Accepted, error) {
	clients, err := readClients(ctx, st, root, daemons)
	if err != nil {
		return nil, err
	}
	now := time.Now().UTC().Truncate(time.Millisecond)
	predicate := "has used the daemons within eight days without being accepted; see: muster cutover finish"
	if d.Finding == cutover.DroppedFinding {
		predicate = "has had records dropped within eight days without being accepted; see: muster status"
	}
	return changeClients(ctx, st, clients, d.Items, predicate, func(c *cutover.Client) *cutover.Acceptance {
		what := describeFinding(*c, d.Finding, now)
		if what == "" {
			return nil
		}
		a := &cutover.Acceptance{Finding: d.Finding, Items: []string{c.Name}, What: what, Time: now, By: d.By, Reason: d.Reason}
		*acceptanceOf(c, d.Finding) = a
		if d.Finding == cutover.DroppedFinding {
			c.AcceptedUntil = c.LastSeen
		}
		return a
	})
}

// UnacceptClients undoes AcceptClients.
func UnacceptClients(ctx context.Context, st registry.Store, root registry.Root, d Decision) ([]Accepted, error) {
	clients, err := readClients(ctx, st, root, nil)
	if err != nil {
		return nil, err
	}
	return changeClients(ctx, st, clients, d.Items, "is accepted; see: muster cutover accept", func(c *cutover.Client) *cutover.Acceptance {
		a := *acceptanceOf(c, d.Finding)
		*acceptanceOf(c, d.Finding) = nil
		return a
	})
}

// changeClients applies change to the named clients, or to all if none is named, and stores them. change returns the
// acceptance that it has added or removed, or nil if predicate is not true of the client. It must be true of each named client.
func changeClients(ctx context.Context, st registry.Store, clients []cutover.Client, names []string, predicate string,
	change func(*cutover.Client) *cutover.Acceptance) (list []Accepted, _ error) {
	var changed []cutover.Client
	for _, c := range clients {
		if len(names) > 0 && !slices.Contains(names, c.Name) {
			continue
		}
		if a := change(&c); a != nil {
			changed = append(changed, c)
			list = append(list, Accepted{Acceptance: *a})
		}
	}
	for _, name := range names {
		if !slices.ContainsFunc(changed, func(c cutover.Client) bool { return c.Name == name }) {
			return nil, fmt.Errorf("%w: no client %s %s", ErrNotFound, safetext.Name(name), predicate)
		}
	}
	if len(changed) == 0 {
		return nil, fmt.Errorf("%w: no client %s", ErrNotFound, predicate)
	}
	return list, cutover.SetAccepted(ctx, st, changed)
}
