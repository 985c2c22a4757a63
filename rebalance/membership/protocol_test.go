package membership_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

func TestProtocolKeyEndsMember(t *testing.T) {
	claim := func(a *arena) { a.write(registry.Put(a.group.Protocol(), nil, 0)) }
	running := func(a *arena, cfg membership.Config) *member {
		cfg.ID = "c1"
		m := a.join(cfg, nil)
		a.ownedAs(time.Second, "t/0:c1-0")
		m.story()
		return m
	}
	for name, c := range map[string]struct {
		play func(*arena) *member
		lost bool
	}{
		"before the start": {play: func(a *arena) *member {
			claim(a)
			return a.join(membership.Config{}, nil)
		}},
		"just before the registration": {play: func(a *arena) *member {
			return a.join(membership.Config{Prepare: func(context.Context, registry.LeaseID) error { claim(a); return nil }}, nil)
		}},
		"after a lost session": {lost: true, play: func(a *arena) *member {
			link := a.cableToCut()
			m := running(a, membership.Config{Store: link})
			link.cut.Store(true)
			a.ownedAs(time.Minute, "")
			claim(a)
			link.cut.Store(false)
			return m
		}},
		"after a deleted registration": {lost: true, play: func(a *arena) *member {
			m := running(a, membership.Config{})
			a.write(registry.Delete(a.group.ID("c1")), registry.Put(a.group.Protocol(), nil, 0))
			return m
		}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				a := newArena(t)
				a.topic("t", 1)
				m := c.play(a)
				defer time.AfterFunc(time.Minute, m.cancel).Stop()
				if <-m.done; !errors.Is(m.err, registry.ErrGroupProtocol) {
					t.Errorf("Run: %v", m.err)
				}
				if story := m.story(); c.lost && !strings.HasPrefix(story, "lost 0") || !c.lost && story != "" {
					t.Errorf("the work was told %q", story)
				}
				a.nothingLeft()
			})
		})
	}
}
