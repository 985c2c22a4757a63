package cutover

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// This file has the record of each client, from which "muster cutover finish" and the problem records-dropped
// learn what the client has done. The keys are /cluster/clients/<id@host>. They are not below /cluster/cutover/,
// because each member of a group watches that prefix, and because a cluster without a cut-over has them too.

const (
	// OldClientFinding is the name under which an operator accepts that a client no longer needs Muster.
	OldClientFinding = "old-client"
	// DroppedFinding is the name under which an operator accepts that the daemons have dropped a client's records.
	DroppedFinding = "records-dropped"

	// ClientLasts is how long a client counts after its last request. A weekly job stays within it.
	ClientLasts = 8 * 24 * time.Hour
	// RewriteAfter is the least time between two writes of a record in which only the times change.
	RewriteAfter = time.Hour

	// MaxClients is the number of records from which on only producers get a record of their own. They do up to twice that number.
	MaxClients = 1000
	// FurtherClients is the name of the record that stands for all clients without a record of their own.
	FurtherClients = "others"

	// MaxClientID is how many bytes of a client id tell clients apart.
	MaxClientID = 255
	// maxGroupBytes limits the total length of the names in Client.Groups.
	maxGroupBytes = 4096
	maxDrops      = 5
)

// A Client is the record of one client id on one host. Without --kafka, only a client with Drops has a record.
type Client struct {
	Version int32 `json:"version"`
	// LastSeen is the time of the client's last request. A running daemon may know of a later one; see RewriteAfter.
	LastSeen time.Time `json:"last_seen"`
	// LastInGroup is the time of the client's last request as a member or a committer of a group.
	LastInGroup time.Time `json:"last_in_group,omitzero"`
	// Stored is when a daemon last wrote the record.
	Stored time.Time `json:"stored,omitzero"`

	Wrote bool `json:"wrote,omitempty"`
	Read  bool `json:"read,omitempty"`
	// Old means that the client has sent a request which Kafka 4 would refuse.
	Old bool `json:"old,omitempty"`
	// MayHaveWritten means that the client's role is unknown, because its record is from Muster 0.10 or was unreadable.
	MayHaveWritten bool `json:"may_have_written,omitempty"`

	// Groups has the groups that the client has joined or committed for, sorted. MoreGroups means that some did not fit.
	Groups     []string `json:"groups,omitempty"`
	MoreGroups bool     `json:"more_groups,omitempty"`
	// Count is the least number of clients for which the record FurtherClients stands.
	Count int `json:"count,omitempty"`
	// Accepted is set from an operator's acceptance of OldClientFinding until the client's next request.
	Accepted *Acceptance `json:"accepted,omitempty"`

	// Drops has the client's latest drops, one for each topic and cause, the newest first.
	Drops []Drop `json:"drops,omitempty"`
	// DropsAccepted is set from an operator's acceptance of DroppedFinding until the client's next drop.
	DropsAccepted *Acceptance `json:"drops_accepted,omitempty"`
	// AcceptedUntil is LastSeen as it was at that acceptance. The acceptance's own time comes from the operator's clock.
	AcceptedUntil time.Time `json:"accepted_until,omitzero"`

	Name     string `json:"-"` // see ClientName
	key      string
	revision int64
}

// A Drop stands for the refused Produce requests of one client, for one topic and cause, that the client could not notice.
type Drop struct {
	Topic  string    `json:"topic,omitempty"` // empty if the daemon has not read it
	Cause  string    `json:"cause"`           // the name of Kafka's error code, or "connection closed"
	Why    string    `json:"why"`
	Fix    string    `json:"fix"`
	Broker int32     `json:"broker"` // the daemon of the last refusal
	First  time.Time `json:"first"`
	Last   time.Time `json:"last"`
}

// Describe says whose records are lost, since when and why, and how to fix the cause.
func (d Drop) Describe(client string) string {
	who := "client " + safetext.Name(client)
	if d.Topic != "" {
		who += ", topic " + safetext.Name(d.Topic)
	}
	return fmt.Sprintf("%s (since %s): %s; %s", who, d.First.Format(time.RFC3339), safetext.Escape(d.Why), safetext.Escape(d.Fix))
}

// Clients returns the prefix of the clients' records.
func (p Paths) Clients() string { return p.clients }

func (p Paths) client(name string) string { return p.clients + keyElement(name) }

// ClientName returns the name of a client, as ID@HOST. The id is escaped, so that any id can be printed and typed.
func ClientName(id, host string) string {
	return url.PathEscape(safetext.Clip(id, MaxClientID)) + "@" + host
}

// isRemembered reports whether something with a stored time may have happened within ClientLasts.
func isRemembered(stored, now time.Time) bool { return now.Sub(stored) < ClientLasts+RewriteAfter }

// Counts reports whether the client may have sent a request within the last eight days.
func (c Client) Counts(now time.Time) bool { return isRemembered(c.LastSeen, now) }

// OpenDrops returns the drops of the last eight days, unless an operator has accepted them.
func (c Client) OpenDrops(now time.Time) []Drop {
	return slices.DeleteFunc(slices.Clone(c.Drops), func(d Drop) bool { return c.DropsAccepted != nil || !isRemembered(d.Last, now) })
}

// Fits reports whether a table with the given limit and size takes the client as a new entry. The
// room beyond the limit is for producers, so that readers never displace them.
func (c Client) Fits(limit, size int) bool {
	if c.Wrote {
		limit *= 2
	}
	return size < limit
}

// Add adds to c what a daemon has seen of the client. A later request or drop ends its acceptance. Adding the same again changes
// nothing, so the daemons need not know what they have already stored. Add writes to no slice that a copy of c may share.
func (c *Client) Add(seen *Client) {
	if seen.LastSeen.After(c.LastSeen) {
		c.LastSeen = seen.LastSeen
		c.Accepted = nil
	}
	if seen.LastInGroup.After(c.LastInGroup) {
		c.LastInGroup = seen.LastInGroup
	}
	c.Wrote = c.Wrote || seen.Wrote
	c.Read = c.Read || seen.Read
	c.Old = c.Old || seen.Old
	c.MoreGroups = c.MoreGroups || seen.MoreGroups
	c.Count = max(c.Count, seen.Count)
	for _, group := range seen.Groups {
		c.AddGroup(group)
	}
	for _, d := range seen.Drops {
		if d.Last.After(c.AcceptedUntil) && isRemembered(d.Last, c.LastSeen) {
			c.addDrop(d)
		}
	}
}

// AddGroup adds a group to c.Groups, if it is new and fits.
func (c *Client) AddGroup(group string) {
	group = strings.ToValidUTF8(group, "\uFFFD") // JSON would change the name, which would then be new at each comparison
	i, known := slices.BinarySearch(c.Groups, group)
	if known || c.MoreGroups {
		return
	}
	size := len(group)
	for _, other := range c.Groups {
		size += len(other)
	}
	c.MoreGroups = size > maxGroupBytes
	if !c.MoreGroups {
		c.Groups = slices.Insert(slices.Clip(c.Groups), i, strings.Clone(group))
	}
}

func (c *Client) addDrop(d Drop) {
	drops := c.OpenDrops(c.LastSeen)
	if d.First.Before(c.AcceptedUntil) {
		d.First = c.AcceptedUntil
	}
	if i := slices.IndexFunc(drops, func(other Drop) bool { return other.Topic == d.Topic && other.Cause == d.Cause }); i >= 0 {
		first := slices.MinFunc([]time.Time{drops[i].First, d.First}, time.Time.Compare)
		if d.Last.After(drops[i].Last) {
			drops[i] = d
		}
		drops[i].First = first
	} else {
		drops = append(drops, d)
	}
	slices.SortStableFunc(drops, func(a, b Drop) int { return b.Last.Compare(a.Last) })
	c.Drops = drops[:min(len(drops), maxDrops)]
	c.DropsAccepted = nil
}

// role returns the parts of a record whose change is written at once.
func (c Client) role() any {
	return [...]any{c.Wrote, c.Read, c.Old, len(c.Groups), c.MoreGroups, c.Count, c.Accepted, len(c.Drops), c.DropsAccepted}
}

// ParseClients decodes the clients' records among kvs, also those that no longer count. A client may have a second record
// from Muster 0.10. An unreadable record counts as that of a producer which has just been seen, so that an operator must decide about it.
func (p Paths) ParseClients(kvs []registry.KV) (list []Client) {
	for _, kv := range kvs {
		var c Client
		if json.Unmarshal(kv.Value, &c) != nil {
			c = Client{Version: 1, LastSeen: time.Now().UTC(), MayHaveWritten: true}
		}
		element, isEarlier := strings.CutPrefix(kv.Key, p.Dir(DirOldClients))
		if isEarlier {
			c.Old = true
			c.MayHaveWritten = true
		}
		element = strings.TrimPrefix(element, p.Clients())
		name, err := registry.UnescapeName(element)
		if err != nil {
			name = element
		}
		c.Name, c.key, c.revision = name, kv.Key, kv.ModRevision
		list = append(list, c)
	}
	return list
}

// IsOfEarlierRelease reports whether Muster 0.10 has written the record. That release stored only old clients, and no role.
func (p Paths) IsOfEarlierRelease(c Client) bool {
	return strings.HasPrefix(c.key, p.Dir(DirOldClients))
}

// ReadClients reads what ParseClients returns.
func ReadClients(ctx context.Context, st registry.Store, root registry.Root) (list []Client, _ error) {
	p := In(root)
	for _, prefix := range []string{p.Clients(), p.Dir(DirOldClients)} {
		kvs, _, err := registry.List(ctx, st, prefix, 0)
		if err != nil {
			return nil, fmt.Errorf("read the records of the clients: %w", err)
		}
		list = append(list, p.ParseClients(kvs)...)
	}
	return list, nil
}

// StoreClients adds what a daemon has seen to the stored records, and deletes the records that no longer count.
// It leaves a record in which only the times would change, if a daemon has written that record within rewriteAfter.
func StoreClients(ctx context.Context, st registry.Store, root registry.Root, seen []Client, rewriteAfter time.Duration) error {
	for { // a write has no effect if another daemon has changed the record, so compare again
		stored, err := ReadClients(ctx, st, root)
		if err != nil {
			return err
		}
		ops := In(root).clientWrites(stored, seen, rewriteAfter, time.Now())
		if len(ops) == 0 {
			return nil
		}
		if err := WriteAll(ctx, st, ops); err != nil {
			return err
		}
	}
}

func (p Paths) clientWrites(stored, seen []Client, rewriteAfter time.Duration, now time.Time) []registry.Op {
	ops := map[string]registry.Op{} // by key, because etcd refuses a transaction that changes a key twice
	known := map[string]Client{}
	revisions := map[string]int64{}
	for _, c := range stored {
		revisions[c.key] = c.revision
		if !c.Counts(now) {
			ops[c.key] = IfUnchanged(registry.Delete(c.key), c.revision)
		} else if c.key == p.client(c.Name) {
			known[c.Name] = c
		}
	}
	store := func(seen *Client) {
		before, exists := known[seen.Name]
		c := before
		c.Add(seen)
		isDue := now.Sub(before.Stored) >= rewriteAfter && !reflect.DeepEqual(c, before)
		if exists && !isDue && c.role() == before.role() {
			return
		}
		c.Version, c.Stored = 1, now.UTC()
		known[seen.Name] = c
		key := p.client(seen.Name)
		ops[key] = IfUnchanged(Put(key, c, 0), revisions[key])
	}
	further := Client{Name: FurtherClients}
	for _, c := range seen {
		_, exists := known[c.Name]
		hasRoom := exists || c.Fits(MaxClients, len(known))
		switch {
		case !c.Counts(now):
		case hasRoom && c.Name != FurtherClients:
			store(&c)
		default:
			c.Groups = nil
			further.Add(&c)
			further.Count++
		}
	}
	if further.Count > 0 {
		store(&further)
	}
	return slices.Collect(maps.Values(ops))
}

// SetAccepted stores records from ReadClients in which the caller has changed an acceptance. It leaves out a record that has been written since.
func SetAccepted(ctx context.Context, st registry.Store, clients []Client) error {
	ops := make([]registry.Op, len(clients))
	for i, c := range clients {
		ops[i] = IfUnchanged(Put(c.key, c, 0), c.revision)
	}
	return WriteAll(ctx, st, ops)
}
