package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/registry"
)

// This file says which side has a group and what problems the group has, in words for an operator. It reads only the registry.

const (
	// SplitAfter is how long a group may have consumers on both sides before that counts as a problem. It
	// allows for a rolling deploy, and equals the default deadline of a deploy in Kubernetes.
	SplitAfter = 10 * time.Minute
	// strayAfter is how long a taken group may have consumers in the old ZooKeeper before that counts as a
	// problem. The delay lets the registration of a killed consumer expire.
	strayAfter = 30 * time.Second
	// blockedAfter is how long a group may be unable to move before that counts as a problem. The delay
	// lets the daemons try the move again.
	blockedAfter = 10 * time.Second

	namedHosts = 10
)

// Standstill returns the reason why no group can move between the old ZooKeeper and Muster, or "" if there is no such reason.
func (e Estate) Standstill() string {
	switch {
	case !e.Active():
		return ""
	case !e.Coordinated:
		return "no daemon with --zookeeper-from is running"
	}
	return e.Outage
}

// A Group is the state of the cut-over for one consumer group.
type Group struct {
	Name   string
	Record Record
	Report Report // zero if the cut-over's coordinator reports nothing about the group
	Outage string

	paths Paths
	// stranded means that the old ZooKeeper has the group, and that no daemon can take it because none has --zookeeper-from.
	stranded bool
	// absent means that Inquire has found neither offsets nor consumers of the group in the old ZooKeeper.
	// If Inquire got no answer, doubt has the reason, as text for an error message.
	absent bool
	doubt  string
}

// Group returns the state of the cut-over for one group, or nil if no cut-over concerns the group.
func (e Estate) Group(group string) *Group {
	rec, recorded := e.Records[group]
	if !recorded {
		rec.State = There
	}
	switch {
	case e.Active():
		return &Group{Name: group, Record: rec, Report: e.Reports[group], Outage: e.Standstill(), paths: e.paths}
	case e.Pending[group] && rec.State != Here:
		return &Group{Name: group, Record: rec, Outage: NoFlag, paths: e.paths, stranded: true}
	}
	return nil
}

// NoFlag tells the operator that a group cannot leave the old ZooKeeper because no daemon has --zookeeper-from, and what to do.
const NoFlag = "no daemon has --zookeeper-from; restart them with it, import the group's offsets, or give those up with muster cutover ignore"

// ReadVisible reads the whole state of the cut-over, as Read does. If the user may not read the keys,
// it returns an empty state and no error.
func ReadVisible(ctx context.Context, st registry.Store, root registry.Root) (Estate, error) {
	e, err := Read(ctx, st, root)
	if errors.Is(err, registry.ErrPermission) {
		err = nil
	}
	return e, err
}

// ReadGroup reads the state of the cut-over for one group, without reading the keys of other groups.
// It returns nil if no cut-over concerns the group, or if the user may not read the keys.
func ReadGroup(ctx context.Context, st registry.Store, root registry.Root, group string) (*Group, error) {
	g, _, err := readGroup(ctx, st, root, group)
	if errors.Is(err, registry.ErrPermission) {
		err = nil
	}
	return g, err
}

// checkUnannounced is for a member that may not read the state of the cut-over. It fails while a daemon has --zookeeper-from,
// because the old ZooKeeper may then have the group, and the member's first claim would force the group's move.
func checkUnannounced(ctx context.Context, st registry.Store, root registry.Root, group string) error {
	kvs, _, err := registry.List(ctx, st, root.Brokers(), 0)
	if err != nil && !errors.Is(err, registry.ErrPermission) { // a worker without topics at the daemons needs no such right
		return fmt.Errorf("read whether a daemon has --zookeeper-from: %w", err)
	}
	for _, kv := range kvs {
		if id, rec, err := root.ParseBroker(kv); err == nil && rec.ZooKeeperFrom {
			return fmt.Errorf("group %s must wait: daemon %d has --zookeeper-from, and this etcd user cannot see whether the old ZooKeeper has the group; "+
				"grant its role the permission read on the prefix %s", safetext.Name(group), id, root.Key("/cluster/"))
		}
	}
	return nil
}

// ReadBegun returns a read that finds no key if the cluster has never had a cut-over. ReadToStart then has nothing to say.
func ReadBegun(root registry.Root) registry.Op {
	return registry.Op{Kind: registry.OpGet, Key: In(root).Prefix(), Prefix: true, Any: true}
}

// readGroup is like ReadGroup, but a missing permission is an error. begun reports whether the cluster has ever had a cut-over.
func readGroup(ctx context.Context, st registry.Store, root registry.Root, group string) (_ *Group, begun bool, _ error) {
	paths := In(root)
	// Most clusters have no cut-over, and need only this read.
	res, err := st.Range(ctx, registry.RangeRequest{Key: paths.Prefix(), Prefix: true, Limit: 1, KeysOnly: true})
	begun = len(res.KVs) > 0
	concerned, revision := begun, res.Revision
	keys := []string{paths.Sources(), paths.Pending(group), paths.Coordinator(), paths.Outage(), paths.Record(group), paths.Report(group)}
	var kvs []registry.KV
	for i := 0; i < len(keys) && concerned && err == nil; i++ {
		res, err = st.Range(ctx, registry.RangeRequest{Key: keys[i], Prefix: i == 0, Revision: revision})
		kvs = append(kvs, res.KVs...)
		concerned = i == 0 || len(kvs) > 0
	}
	if err != nil {
		return nil, false, fmt.Errorf("read the state of the cut-over: %w", err)
	}
	return paths.Parse(kvs).Group(group), begun, nil
}

// GroupIn returns the state of the cut-over for one group, as ReadGroup does, but takes the keys from a snapshot.
func (p Paths) GroupIn(s registry.Snapshot, prefix int, group string) *Group {
	kvs := []registry.KV{{Key: p.Source(0)}}
	if len(s.WithPrefix(p.Sources())) == 0 {
		var pending bool
		if kvs[0], pending = s.Get(prefix, p.Pending(group)); !pending {
			return nil
		}
	}
	for _, key := range []string{p.Coordinator(), p.Outage(), p.Record(group), p.Report(group)} {
		if kv, exists := s.Get(prefix, key); exists {
			kvs = append(kvs, kv)
		}
	}
	return p.Parse(kvs).Group(group)
}

// Facts returns what the cut-over knows about who uses a group, such as whether the old ZooKeeper has it.
// Package authority decides from these facts which operations on the group are allowed. g may be nil.
func (g *Group) Facts(name string) authority.Facts {
	if g == nil {
		return authority.Facts{Group: name}
	}
	return authority.Facts{Group: name, InZooKeeper: !g.Here() && !g.absent, Doubt: g.doubt, Returned: g.Record.Returned && !g.stranded, OldConsumers: g.Report.Members}
}

// Absence returns a hint to append to an error about an unknown group: the group may still be in the
// old ZooKeeper. It returns "" if the group's offsets are at Muster. g may be nil.
func (g *Group) Absence() string {
	if !g.OffsetsThere() {
		return ""
	}
	return " (the old ZooKeeper has each group that has not moved to Muster; see: muster cutover status)"
}

// OffsetsThere reports whether the group's valid offsets are in the old ZooKeeper, and so must be read from that ZooKeeper. g may be nil.
func (g *Group) OffsetsThere() bool {
	leaving := g != nil && g.Record.State == Returning && !g.Record.Undo // the return has not written the offsets to ZooKeeper yet
	return !leaving && !g.Facts("").Allows(authority.Read)
}

// Unchanged returns conditions for an etcd transaction. They fail if the group's cut-over record has
// changed since g was read. g may be nil.
func (g *Group) Unchanged() []registry.Cond {
	if g == nil {
		return nil
	}
	return []registry.Cond{registry.ModifiedAt(g.paths.Record(g.Name), g.Record.revision)}
}

// Here reports whether Muster has the group.
func (g *Group) Here() bool { return g.Record.State == Here }

// Stranded reports whether the old ZooKeeper has the group, and no daemon can take it because none has --zookeeper-from. g may be nil.
func (g *Group) Stranded() bool { return g != nil && g.stranded }

// WithMembers is called for a group that has members at Muster. If the group cannot be taken because no daemon has --zookeeper-from,
// it returns a copy of g whose Report says so, because no daemon writes Reports in that case. Otherwise it returns g.
func (g *Group) WithMembers() *Group {
	if !g.Stranded() {
		return g
	}
	blocked := *g
	blocked.Report.Blocked = NoFlag
	return &blocked
}

// Reported reports whether the daemons have reported that the group has consumers in the old
// ZooKeeper, or that it cannot move. g may be nil.
func (g *Group) Reported() bool { return g != nil && (g.Report.Members > 0 || g.Report.Blocked != "") }

// A Kind says which of three problems a group has during a cut-over.
type Kind int

const (
	Split   Kind = iota // the group's members at Muster wait until its consumers in the old ZooKeeper have stopped
	Stray               // Muster has the group, but some of its consumers are registered in the old ZooKeeper
	Blocked             // the group cannot move between the old ZooKeeper and Muster
)

// A Problem is something wrong with a group's cut-over. It needs an operator if it still exists at the time Due.
type Problem struct {
	Kind       Kind
	What, Why  string // What continues a sentence that starts with the group's name
	Since, Due time.Time
}

// Problems returns the group's problems, the gravest first. g may be nil.
func (g *Group) Problems() (list []Problem) {
	if g == nil {
		return nil
	}
	since := *cmp.Or(millis.Parse(g.Report.Since), &time.Time{})
	add := func(kind Kind, grace time.Duration, what, why string) {
		list = append(list, Problem{Kind: kind, What: what, Why: why, Since: since, Due: since.Add(grace)})
	}
	if g.Report.Blocked != "" {
		add(Blocked, blockedAfter, "cannot change sides", g.Report.Blocked)
	}
	if len(g.Report.Unread) > 0 {
		add(Blocked, blockedAfter, "has topics that nobody reads", UnreadText(g.Report.Unread)+"; "+MoveTogether)
	}
	take := "muster cutover take " + safetext.ShellWord(g.Name)
	switch {
	case g.Report.Members == 0:
	case !g.Here():
		add(Split, SplitAfter, "is split between ZooKeeper and Muster",
			"it waits for "+g.consumers()+"; finish the deploy, or move it by force with "+take)
	case g.Record.Adopted:
		add(Stray, 0, "is read both at Muster and through ZooKeeper",
			"nothing keeps "+g.consumers()+" from reading; stop them, or run "+take)
	default:
		add(Stray, strayAfter, "has consumers left in ZooKeeper",
			"the group has moved, so there are no partitions for "+g.consumers()+"; they may get the group back when its other consumers stop, "+
				"so stop them, or point them to Muster; to move the group back now, run muster cutover return "+safetext.ShellWord(g.Name))
	}
	return list
}

// MoveTogether is the advice for a group whose members have different topics.
const MoveTogether = "move all its consumers in one deploy"

// UnreadText tells the operator that nobody reads the given topics, because their only subscribers are
// on the side that waits for the group.
func UnreadText(topics []string) string {
	return "only consumers that wait for the group subscribe to topic " + safetext.List(topics, 3)
}

// Hosts returns the hosts of the group's consumers in the old ZooKeeper, as far as the group's Report lists these consumers.
func (g *Group) Hosts() []string {
	hosts := make([]string, len(g.Report.IDs))
	for i, id := range g.Report.IDs {
		hosts[i], _ = Host(g.Name, id)
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

func (g *Group) consumers() string {
	text := safetext.Count(g.Report.Members, "consumer") + " in ZooKeeper"
	if hosts := g.Hosts(); len(hosts) > 0 {
		text += ", on " + safetext.List(hosts, namedHosts)
	}
	return text
}

// Summary says which side has the group, and what its members at Muster wait for.
func (g *Group) Summary() string {
	var text string
	switch state := g.Record.State; {
	case state == Here && g.Report.Members > 0:
		text = "the group has left ZooKeeper, but still has " + g.consumers()
	case state == Here:
		text = "the group has left ZooKeeper"
	case state == Returning:
		text = "the group is moving back to ZooKeeper"
	case g.Report.Members > 0:
		text = "members here wait for " + g.consumers()
	case state == Taking:
		text = "the group is moving to Muster"
	default:
		text = "ZooKeeper has the group, and members here wait until it has no consumers there"
	}
	switch {
	case g.Report.Blocked != "":
		text += "; it cannot change sides: " + g.Report.Blocked
	case g.Outage != "" && !g.Here():
		text += "; no group can change sides: " + g.Outage
	}
	return text
}

// generatedID matches the consumer ids that Kafka's JVM consumer and the client libraries pykafka and
// wvanbergen generate. Its submatch is the host.
var generatedID = regexp.MustCompile(`^(.+)(?:-\d{13}-[0-9a-f]{1,8}|:[0-9a-f-]{36})$`)

// Host extracts the host name from the id of a ZooKeeper consumer. If the id contains no host, as with
// a configured consumer.id, Host returns the id without the group's name, and false.
func Host(group, id string) (string, bool) {
	id = strings.TrimPrefix(id, group+"_")
	if m := generatedID.FindStringSubmatch(id); m != nil {
		return m[1], true
	}
	return safetext.Abridge(id, 255), false
}
