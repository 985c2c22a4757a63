package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"testing"
)

// On a busy machine the inner address may lose the first race, and be late again when a proxy restarts.
func TestRefusedProxyIsNoDeathIfTheInnerPortIsLate(t *testing.T) {
	for name, c := range map[string]struct {
		before []error // at the inner address, in dials that all began before any path was known
		dead   bool
	}{
		"it has accepted":            {before: []error{fmt.Errorf("%w: %w", errGreeting, context.Canceled)}},
		"it has served another dial": {before: []error{nil, context.Canceled}},
		"it has never accepted":      {before: []error{context.Canceled}, dead: true},
		"it is another daemon's":     {before: []error{fmt.Errorf("%w: %w", errGreeting, errOtherDaemon)}, dead: true},
	} {
		d := &directory{clusterID: "c", daemons: map[int32]daemon{1: {address: "proxy:1", inner: "inner:1", seen: 1}}}
		first := d.route("proxy:1")
		for _, failure := range c.before {
			inner, outer := net.Pipe()
			if _, err := d.choose(first, &attempt{conn: inner, err: failure}, &attempt{conn: outer}); err != nil {
				t.Fatal(err)
			}
		}
		_, err := d.choose(d.route("proxy:1"), &attempt{err: context.DeadlineExceeded}, &attempt{err: syscall.ECONNREFUSED})
		if dead := errors.Is(err, syscall.ECONNREFUSED); dead != c.dead {
			t.Errorf("%s: taken for dead: %t, want %t", name, dead, c.dead)
		}
	}
}
