package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// routerBackoff is short, so that a wait is the server's and not the client's.
	routerBackoff = 5 * time.Millisecond
	// routerLimit bounds the retries of one request.
	routerLimit = 30 * time.Second
)

// router sends requests to the coordinators of groups, for one goroutine.
type router struct {
	seed         func() string     // the address of a living server
	links        map[string]*link  // by address
	coordinators map[string]string // addresses, by group
}

func (c *cluster) newRouter() *router {
	return newRouter(func() string { return c.daemons[0].kafka })
}

func newRouter(seed func() string) *router {
	return &router{seed: seed, links: map[string]*link{}, coordinators: map[string]string{}}
}

// do calls f with a connection to the group's coordinator until f succeeds. After a retriable
// error code or a broken connection, it asks a living daemon for the coordinator again.
func (r *router) do(ctx context.Context, group string, f func(*link) error) error {
	for began := time.Now(); ; {
		var err error
		if r.coordinators[group] == "" {
			err = r.find(ctx, group)
		}
		if err == nil {
			err = r.send(ctx, r.coordinators[group], f)
		}
		if !retriable(err) {
			return err
		}
		if time.Since(began) > routerLimit {
			return fmt.Errorf("group %s: no success within %s: %w", group, routerLimit, err)
		}
		delete(r.coordinators, group)
		if err := sleep(ctx, routerBackoff); err != nil {
			return err
		}
	}
}

// awaitCoordinators returns when all 50 partitions of __consumer_offsets take commits.
func (r *router) awaitCoordinators(ctx context.Context) error {
	for i := range 50 {
		m := &member{group: string(rune('A' + i)), generation: -1, assigned: []int32{0}} // the hash of one letter is its code
		if err := r.do(ctx, m.group, func(l *link) error { return l.commit(0, m) }); err != nil {
			return err
		}
	}
	return nil
}

// find looks up the coordinators of groups.
func (r *router) find(ctx context.Context, groups ...string) error {
	return r.send(ctx, r.seed(), func(l *link) error {
		for keys := range slices.Chunk(groups, 1000) {
			resps, err := exchange[*kmsg.FindCoordinatorResponse](l, &kmsg.FindCoordinatorRequest{Version: 4, CoordinatorKeys: keys})
			if err != nil {
				return err
			}
			for _, c := range resps[0].Coordinators {
				if err := kerr.ErrorForCode(c.ErrorCode); err != nil {
					return fmt.Errorf("FindCoordinator of group %s: %w", c.Key, err)
				}
				r.coordinators[c.Key] = net.JoinHostPort(c.Host, fmt.Sprint(c.Port))
			}
		}
		return nil
	})
}

// send calls f with a connection to the address, which it keeps until it breaks.
func (r *router) send(ctx context.Context, address string, f func(*link) error) error {
	if r.links[address] == nil {
		links, err := dialLinks(ctx, address, 1)
		if err != nil {
			return err
		}
		r.links[address] = links[0]
	}
	err := f(r.links[address])
	if broken(err) {
		_ = r.links[address].Close()
		delete(r.links, address)
	}
	return err
}

func retriable(err error) bool { return kerr.IsRetriable(err) || broken(err) }

func broken(err error) bool {
	_, network := errors.AsType[net.Error](err)
	return network || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// simpleGroups returns the committers of n groups without members. Each commits the first
// partitions of commitTopic.
func simpleGroups(prefix string, n, partitions int) []*member {
	members, assigned := make([]*member, n), numbers(0, partitions)
	for i := range members {
		members[i] = &member{group: fmt.Sprint(prefix, "-", i), generation: -1, assigned: assigned}
	}
	return members
}

// locate sorts members by the address of their group's coordinator.
func (r *router) locate(ctx context.Context, members []*member) (map[string][]*member, error) {
	groups := make([]string, len(members))
	for i, m := range members {
		groups[i] = m.group
	}
	if err := r.find(ctx, groups...); err != nil {
		return nil, err
	}
	located := map[string][]*member{}
	for _, m := range members {
		address := r.coordinators[m.group]
		located[address] = append(located[address], m)
	}
	return located, nil
}

// forGroups calls f for each group, at its coordinator, with that many clients at the same time.
func (c *cluster) forGroups(ctx context.Context, clients int, members []*member, f func(*link, int) error) error {
	return together(clients, func(client int) error {
		r := c.newRouter()
		for i := client; i < len(members); i += clients {
			if err := r.do(ctx, members[i].group, func(l *link) error { return f(l, i) }); err != nil {
				return err
			}
		}
		return nil
	})
}
