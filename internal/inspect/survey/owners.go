package survey

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/registry"
)

// A tool asks a daemon for a group's owners in the old ZooKeeper, because only the daemons have the login and the
// route. The question is the group's name in a tagged field of ApiVersions, and the answer is JSON in the same field.

const (
	// ownersLimit is how long a daemon reads. Muster's commands give up on a daemon that is silent for 5 s.
	ownersLimit = 4 * time.Second
	// maxOwnerReads is how many sessions a daemon opens at once. ZooKeeper allows 60 for each address by default.
	maxOwnerReads = 8
	maxUnreadable = 10
)

type ownersAnswer struct {
	Group groups.OldGroup `json:"group"`
	Error string          `json:"error,omitempty"`
}

// An OwnersDesk answers those questions at a daemon.
type OwnersDesk struct {
	store   registry.Store
	root    registry.Root
	address string
	login   oldzk.Login
	reads   chan struct{}
}

// NewOwnersDesk takes the daemon's --zookeeper-from, which may be empty.
func NewOwnersDesk(st registry.Store, root registry.Root, address string, login oldzk.Login) *OwnersDesk {
	return &OwnersDesk{st, root, address, login, make(chan struct{}, maxOwnerReads)}
}

// AskedOwners returns the group in the tags of a request.
func AskedOwners(tags *kmsg.Tags) (group string, asked bool) {
	value, asked := client.Field(tags, private.TagOldGroup)
	return string(value), asked
}

// Tell puts the answer into the tags of a response.
func (d *OwnersDesk) Tell(ctx context.Context, group string, tags *kmsg.Tags) {
	late := fmt.Errorf("ZooKeeper %s has not answered within %s", d.address, ownersLimit)
	ctx, cancel := context.WithTimeoutCause(ctx, ownersLimit, late)
	defer cancel()
	var a ownersAnswer
	var err error
	if a.Group, err = d.read(ctx, group); err != nil {
		a = ownersAnswer{Error: safetext.Abridge(cmp.Or(context.Cause(ctx), err).Error(), maxCause)}
	}
	value, _ := json.Marshal(a) // ZooKeeper's times are within JSON's range
	tags.Set(private.TagOldGroup, value)
}

func (d *OwnersDesk) read(ctx context.Context, group string) (none groups.OldGroup, _ error) {
	if d.address == "" {
		return none, errors.New("this daemon has no --zookeeper-from")
	}
	path, err := oldzk.GroupPath(group)
	if err != nil { // ZooKeeper cannot have such a group
		return none, nil
	}
	side, err := cutover.ReadGroup(ctx, d.store, d.root, group)
	if err != nil {
		return none, err
	}
	select {
	case d.reads <- struct{}{}:
		defer func() { <-d.reads }()
	case <-ctx.Done():
		return none, ctx.Err()
	}
	conn, err := oldzk.Dial(ctx, d.address, d.login)
	if err != nil {
		return none, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Close)() // the calls of the ZooKeeper library take no context
	return readOwners(conn, &oldGroup{name: group, takenAt: cmp.Or(side, &cutover.Group{}).Record.Zxid}, path)
}

func readOwners(conn *oldzk.Conn, g *oldGroup, path string) (out groups.OldGroup, _ error) {
	dirs, err := oldzk.List(conn, path)
	if err != nil || len(dirs) == 0 {
		return out, err
	}
	if _, err := g.readOffsets(conn, path); err != nil {
		return out, err
	}
	// The members come last, because a consumer registers before it claims.
	owners, err := oldzk.ReadPartitionNodes(conn, path+"/owners")
	if err := cmp.Or(err, g.readMembers(conn, path+"/ids", dirs)); err != nil {
		return out, err
	}
	found := map[registry.TopicPartition]groups.OldPartition{}
	for p, offset := range g.offsets {
		found[p] = groups.OldPartition{Topic: p.Topic, Number: p.Number, Offset: &offset}
	}
	for _, n := range owners {
		if number, ok := n.Number(); ok && string(n.Value) != cutover.BlockerThread(g.name) {
			p := registry.TopicPartition{Topic: n.Topic, Number: number}
			found[p] = groups.OldPartition{Topic: p.Topic, Number: number, Offset: found[p].Offset, Owner: string(n.Value), Since: millis.Time(n.Stat.Ctime)}
		}
	}
	out = groups.OldGroup{Partitions: slices.Collect(maps.Values(found)), CommitsElsewhere: g.commitsElsewhere(time.Now()), LastCommit: g.writtenAt}
	for _, m := range g.members {
		out.Members = append(out.Members, m.describe())
	}
	for _, err := range g.unreadable[:min(len(g.unreadable), maxUnreadable)] {
		out.Unreadable = append(out.Unreadable, "In the old ZooKeeper, "+err.Error())
	}
	out.Exists = len(out.Members)+len(out.Partitions)+len(out.Unreadable) > 0
	return out, nil
}

func (m oldMember) describe() groups.Member {
	out := groups.Member{ID: m.id, Host: m.host, Pattern: m.registration.Pattern, Subscription: map[string]int32{}, Strategy: []string{},
		Since: &m.createdAt, ZooKeeperClient: m.client}
	for text, streams := range m.registration.Subscription {
		if out.Pattern == registry.PatternStatic {
			out.Subscription[text] = streams
		} else {
			out.Filter = &text
		}
	}
	return out
}

// AskOwners asks the daemons with --zookeeper-from, one after the other, what the old ZooKeeper has of a group.
func AskOwners(ctx context.Context, d client.Dialer, st registry.Store, root registry.Root, group string) (none groups.OldGroup, _ error) {
	brokers, _, err := registry.List(ctx, st, root.Brokers(), 0)
	if err != nil {
		return none, fmt.Errorf("list the daemons: %w", err)
	}
	failure := errors.New("no daemon with --zookeeper-from is running")
	for _, kv := range brokers {
		id, rec, err := root.ParseBroker(kv)
		if err != nil || !rec.ZooKeeperFrom {
			continue
		}
		a, err := askOwners(ctx, d, client.NewNode(id, rec.Host, rec.Port), group)
		switch {
		case err != nil:
			failure = fmt.Errorf("ask daemon %d: %w", id, err)
		case a.Error != "": // the next daemon would most likely take as long to fail
			return none, errors.New(a.Error)
		default:
			return a.Group, nil
		}
	}
	return none, failure
}

func askOwners(ctx context.Context, d client.Dialer, node client.Node, group string) (a ownersAnswer, _ error) {
	cluster, err := d.NewCluster([]string{node.Address}, private.ClientOffsets, false)
	if err != nil {
		return a, err
	}
	defer cluster.Close()
	tags, err := cluster.AskTagged(ctx, node, private.TagOldGroup, []byte(group))
	if err != nil {
		return a, err
	}
	value, told := client.Field(tags, private.TagOldGroup)
	switch {
	case client.IsDenied(tags):
		return a, client.ErrNoOverview
	case !told:
		return a, errors.New("it does not tell; upgrade it")
	}
	err = json.Unmarshal(value, &a)
	return a, err
}
