// Package usage records which request versions each client sends. Operators use it to find the
// clients that Kafka 4 would refuse. Only the daemon and its tools need this package.
package usage

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
)

// Limits, so that memory stays bounded whatever clients call themselves.
const (
	// MaxClients are remembered at a time; what others send is counted without a name.
	MaxClients = 1000

	// Remembered is how long a client is after its last request. Jobs of the weekend are
	// not missed on Friday.
	Remembered = 8 * 24 * time.Hour

	// A newcomer takes the place of the client with the fewest requests, if that has sent
	// none for placeAfter; one does every replaceEvery, so that a client that calls itself
	// something new each time costs nothing, and cannot push those out that are busy.
	placeAfter   = time.Minute
	replaceEvery = time.Second

	// maxNamed have time series of their own.
	maxNamed = 100

	// maxID bounds what is kept of a client id, which may be 32 KiB.
	maxID = 255
)

// Table counts requests by client id, key and version. It is safe for concurrent use.
type Table struct {
	now   func() time.Time
	since time.Time

	mu       sync.RWMutex
	clients  map[string]*client
	replaced time.Time
	named    int

	others  client // those that have no place; id is ""
	unnamed client // refused ones of those without a time series, the others included
}

// client is what one client id has sent.
type client struct {
	id       string
	software atomic.Pointer[software]
	requests atomic.Int64
	last     atomic.Int64 // Unix seconds
	naming   atomic.Int32
	keys     [kmsg.MaxKey + 1]atomic.Pointer[[]cell] // by version
}

// Whether a client has a time series of its own. That is decided once it sends a request
// that Kafka 4 refuses, and stands, so that no counter ever goes down.
const (
	undecided = iota
	isNamed
	isUnnamed
)

type software struct{ name, version string }

// cell is what a client has sent of one key in one version.
type cell struct {
	requests atomic.Int64
	last     atomic.Int64 // Unix seconds
	host     atomic.Pointer[string]
}

// New makes an empty table. now is the clock.
func New(now func() time.Time) *Table {
	return &Table{now: now, since: now(), clients: map[string]*client{}}
}

// Count counts a request. remote is the client's address, with or without a port.
func (t *Table) Count(id string, key, version int16, remote string) {
	at := t.now().Unix()
	c := t.client(id)
	c.count(key, version, remote, at)
	if !Refused(key, version) {
		return
	}
	if c.naming.Load() == undecided {
		t.name(c)
	}
	if c.naming.Load() == isUnnamed {
		t.unnamed.count(key, version, remote, at)
	}
}

// Software notes what a client says to be, in ApiVersions.
func (t *Table) Software(id, name, version string) {
	c := t.client(id)
	if c == &t.others {
		return
	}
	if s := c.software.Load(); s == nil || s.name != name || s.version != version {
		c.software.Store(&software{strings.Clone(safetext.Clip(name, maxID)), strings.Clone(safetext.Clip(version, maxID))})
	}
}

func (t *Table) client(id string) *client {
	id = safetext.Clip(id, maxID)
	t.mu.RLock()
	c := t.clients[id]
	t.mu.RUnlock()
	if c != nil {
		return c
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	c = t.clients[id]
	if c != nil {
		return c
	}
	if len(t.clients) >= MaxClients && !t.makePlace() {
		return &t.others
	}
	c = &client{id: strings.Clone(id)}
	c.last.Store(t.now().Unix())
	t.clients[c.id] = c
	return c
}

// makePlace forgets somebody, if it may.
func (t *Table) makePlace() bool {
	now := t.now()
	if now.Sub(t.replaced) < replaceEvery {
		return false
	}
	t.replaced = now
	t.forget(now)
	if len(t.clients) < MaxClients {
		return true
	}
	var least *client
	for _, c := range t.clients {
		if now.Unix()-c.last.Load() >= int64(placeAfter/time.Second) && (least == nil || c.requests.Load() < least.requests.Load()) {
			least = c
		}
	}
	if least == nil {
		return false
	}
	t.drop(least)
	return true
}

// forget drops who has been silent for long. The caller holds the lock.
func (t *Table) forget(now time.Time) {
	for _, c := range t.clients {
		if now.Unix()-c.last.Load() > int64(Remembered/time.Second) {
			t.drop(c)
		}
	}
}

func (t *Table) drop(c *client) {
	delete(t.clients, c.id)
	if c.naming.Load() == isNamed {
		t.named--
	}
}

// name decides whether a client gets a time series.
func (t *Table) name(c *client) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case c.naming.Load() != undecided:
	case t.named < maxNamed && t.clients[c.id] == c && c != &t.others:
		t.named++
		c.naming.Store(isNamed)
	default:
		c.naming.Store(isUnnamed)
	}
}

func (c *client) count(key, version int16, remote string, at int64) {
	c.requests.Add(1)
	if c.last.Load() != at {
		c.last.Store(at)
	}
	cells := c.keys[key].Load()
	if cells == nil {
		made := make([]cell, kmsg.RequestForKey(key).MaxVersion()+1)
		if !c.keys[key].CompareAndSwap(nil, &made) {
			cells = c.keys[key].Load()
		} else {
			cells = &made
		}
	}
	v := &(*cells)[min(int(version), len(*cells)-1)]
	v.requests.Add(1)
	if v.last.Load() != at { // once a second is often enough
		v.last.Store(at)
		if host := v.host.Load(); host == nil || *host != hostOf(remote) {
			host := strings.Clone(hostOf(remote))
			v.host.Store(&host)
		}
	}
}

// hostOf leaves the port away.
func hostOf(remote string) string {
	if i := strings.LastIndexByte(remote, ':'); i > 0 {
		return strings.Trim(remote[:i], "[]")
	}
	return remote
}

// Report is what a table knows, as it is told to others.
type Report struct {
	Since   time.Time `json:"since"` // when counting began
	Clients []Client  `json:"clients"`
	// Others is the number of requests of clients that have no place in the table.
	Others int64 `json:"others"`
	// Unsaved says why the registry may lack the records of some clients. It is usually empty.
	Unsaved string `json:"unsaved,omitempty"`
	// Latest completes those records, by their names. It is nil if the daemon is of Muster 0.10.
	Latest map[string]Latest `json:"-"`
}

// Latest has the times of a client's last request, and of its last request to a group. The registry learns them only hourly.
type Latest struct {
	Request time.Time `json:"request"`
	InGroup time.Time `json:"in_group,omitzero"`
}

// Client is what is known of a client id.
type Client struct {
	ID              string    `json:"client_id"`
	Software        *string   `json:"software"` // nil if not told
	SoftwareVersion *string   `json:"software_version"`
	Host            string    `json:"host"` // where its latest request came from
	LastSeen        time.Time `json:"last_seen"`
	Requests        int64     `json:"requests"`
	Versions        []Version `json:"versions"`
}

// Version is what a client sent of one request in one version.
type Version struct {
	Request  string    `json:"request"` // Kafka's name of the key
	Key      int16     `json:"key"`
	Version  int16     `json:"version"`
	Requests int64     `json:"requests"`
	LastSeen time.Time `json:"last_seen"`
	Host     string    `json:"host"`
	Refused  bool      `json:"refused_by_kafka_4"`
}

// Report lists all clients by id.
func (t *Table) Report() Report {
	r := Report{Since: t.since, Clients: []Client{}, Others: t.others.requests.Load()}
	for _, c := range t.all() {
		r.Clients = append(r.Clients, c.report())
	}
	return r
}

// all are the clients by id, after those are forgotten that were silent for long.
func (t *Table) all() []*client {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.forget(t.now())
	return slices.SortedFunc(maps.Values(t.clients), func(a, b *client) int { return strings.Compare(a.id, b.id) })
}

func (c *client) report() Client {
	out := Client{ID: text(c.id), LastSeen: time.Unix(c.last.Load(), 0).UTC(), Requests: c.requests.Load(), Versions: []Version{}}
	if s := c.software.Load(); s != nil {
		out.Software, out.SoftwareVersion = &s.name, &s.version
	}
	var latest time.Time
	c.each(func(v Version) {
		if !v.LastSeen.Before(latest) {
			latest, out.Host = v.LastSeen, v.Host
		}
		out.Versions = append(out.Versions, v)
	})
	return out
}

// each calls f for every version that was used, by key and version.
func (c *client) each(f func(Version)) {
	for key := range c.keys {
		cells := c.keys[key].Load()
		if cells == nil {
			continue
		}
		for version := range *cells {
			v := &(*cells)[version]
			n, host := v.requests.Load(), v.host.Load()
			if n == 0 || host == nil {
				continue // at this moment, its first
			}
			f(Version{Request: kmsg.NameForKey(int16(key)), Key: int16(key), Version: int16(version), Requests: n,
				LastSeen: time.Unix(v.last.Load(), 0).UTC(), Host: *host, Refused: Refused(int16(key), int16(version))})
		}
	}
}

// text makes an id fit for labels and JSON.
func text(id string) string { return strings.ToValidUTF8(id, "\uFFFD") }

// Old is a counter of requests that Kafka 4 refuses.
type Old struct {
	Client   string // Unnamed for all that have no counter of their own
	Request  string
	Version  int16
	Requests int64
}

// Unnamed stands for the clients beyond the first hundred that are old.
const Unnamed = "(others)"

// Old are the counters of requests that Kafka 4 refuses, at most one for each client,
// request and version. None ever goes down while it is there.
func (t *Table) Old() []Old {
	sum := map[Old]int64{}
	add := func(name string, c *client) {
		c.each(func(v Version) {
			if v.Refused {
				sum[Old{Client: name, Request: v.Request, Version: v.Version}] += v.Requests
			}
		})
	}
	for _, c := range t.all() {
		if c.naming.Load() == isNamed {
			add(text(c.id), c)
		}
	}
	add(Unnamed, &t.unnamed)
	var out []Old
	for o, n := range sum {
		o.Requests = n
		out = append(out, o)
	}
	slices.SortFunc(out, func(a, b Old) int {
		return cmp.Or(strings.Compare(a.Client, b.Client), strings.Compare(a.Request, b.Request), cmp.Compare(a.Version, b.Version))
	})
	return out
}
