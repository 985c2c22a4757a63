package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// A tool asks each daemon in the field private.TagWatched. If that has a group's name, the answer lists
// the leases that are watched. If it is empty, the answer lists the daemon's connections of agents.

// askLimit bounds a tool's wait for a daemon. It outlasts a short standstill.
const askLimit = 4 * time.Second

// A connection is an agent as its daemon sees it.
type connection struct {
	Record
	Address string `json:"address"`
	Members int    `json:"members"`
}

// The states of an agent in a Listing.
const (
	Connected    = "connected"
	Disconnected = "disconnected" // it has a key, but no daemon has its connection
	Unknown      = "unknown"      // likewise, but a daemon has not answered
)

// A Listing is what is known of an agent. The pointers are nil unless it is Connected.
type Listing struct {
	Host    string  `json:"host"`
	Version string  `json:"version"`
	Members *int    `json:"members"`
	State   string  `json:"state"`
	Daemon  *int32  `json:"daemon"`
	Address *string `json:"address"` // from which it has connected
}

// Count returns how many agents have a key.
func Count(ctx context.Context, st registry.Store, root registry.Root) (int, error) {
	kvs, _, err := registry.List(ctx, st, access.AgentsPrefix(root), 0)
	if err != nil {
		return 0, fmt.Errorf("list the agents: %w", err)
	}
	return len(kvs), nil
}

// List returns the agents that have a key or a connection. gaps has the keys and daemons that could not be read.
func List(ctx context.Context, st registry.Store, root registry.Root, d client.Dialer) (list []Listing, gaps []error, _ error) {
	kvs, _, err := registry.List(ctx, st, access.AgentsPrefix(root), 0)
	if err != nil {
		return nil, nil, fmt.Errorf("list the agents: %w", err)
	}
	answers, failures, err := askDaemons[connection](ctx, st, root, d, "")
	if err != nil {
		return nil, nil, err
	}
	list, state, connected := []Listing{}, Disconnected, map[string]bool{}
	for _, id := range slices.Sorted(maps.Keys(failures)) {
		state, gaps = Unknown, append(gaps, fmt.Errorf("ask daemon %d for its agents: %w", id, failures[id]))
	}
	for _, id := range slices.Sorted(maps.Keys(answers)) {
		for _, c := range answers[id] {
			connected[c.ID] = true
			list = append(list, Listing{c.Host, c.MusterVersion, &c.Members, Connected, &id, &c.Address})
		}
	}
	for _, kv := range kvs {
		var rec Record
		if err := json.Unmarshal(kv.Value, &rec); err != nil {
			gaps = append(gaps, fmt.Errorf("read %s: %w", kv.Key, err))
		} else if !connected[rec.ID] {
			list = append(list, Listing{Host: rec.Host, Version: rec.MusterVersion, State: state})
		}
	}
	slices.SortStableFunc(list, func(a, b Listing) int {
		return cmp.Or(strings.Compare(a.Host, b.Host), strings.Compare(a.State, b.State))
	})
	return list, gaps, nil
}

// Watched says which sessions of a group are watched.
type Watched struct {
	leases   map[string]bool
	complete bool // every daemon has answered
}

// Of returns yes, no or unknown for a lease, as registry.LeaseText spells it.
func (w Watched) Of(lease string) string {
	switch {
	case w.leases[lease]:
		return "yes"
	case w.complete:
		return "no"
	}
	return Unknown
}

// AskWatched asks all daemons which sessions of a group they or their agents watch.
func AskWatched(ctx context.Context, st registry.Store, root registry.Root, d client.Dialer, group string) Watched {
	answers, failures, err := askDaemons[registry.LeaseID](ctx, st, root, d, group)
	w := Watched{leases: map[string]bool{}, complete: err == nil && len(failures) == 0}
	for _, leases := range answers {
		for _, lease := range leases {
			w.leases[registry.LeaseText(lease)] = true
		}
	}
	return w
}

// askDaemons asks the live daemons at the same time.
func askDaemons[T any](ctx context.Context, st registry.Store, root registry.Root, d client.Dialer, group string) (answers map[int32][]T, failures map[int32]error, _ error) {
	live, unreadable, err := registry.LiveBrokers(ctx, st, root)
	if err != nil {
		return nil, nil, fmt.Errorf("list the daemons: %w", err)
	}
	answers, failures = map[int32][]T{}, map[int32]error{}
	if len(unreadable) > 0 {
		failures[-1] = unreadable[0]
	}
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	var mu sync.Mutex
	var work sync.WaitGroup
	for id, b := range live {
		work.Go(func() {
			var list []T
			err := askDaemon(ctx, d, b.Address(), group, &list)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failures[id] = err
			} else {
				answers[id] = list
			}
		})
	}
	work.Wait()
	return answers, failures, nil
}

func askDaemon(ctx context.Context, d client.Dialer, address, group string, answer any) error {
	conn, err := d.DialTagged(ctx, address, private.ClientOffsets)
	if err != nil {
		return err
	}
	defer conn.Close()
	tags, err := conn.Ask(ctx, private.TagWatched, []byte(group), askLimit)
	if err != nil {
		return err
	}
	value, answered := client.Field(tags, private.TagWatched)
	switch {
	case client.IsDenied(tags):
		return client.ErrNoOverview
	case !answered:
		return errNoAgents
	}
	return json.Unmarshal(value, answer)
}
