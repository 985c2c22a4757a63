package doctor_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
)

const (
	shopMember = "/consumers/shop/ids/" + memberID
	shopOrders = "/consumers/shop/target/paused"

	obeying  = `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1","strategy":["range"],"obeys":true}`
	reserved = `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1","strategy":["range"],"obeys":true,"reserved":"2"}`
	drained  = `{"version":1,"subscription":{},"pattern":"static","timestamp":"1","strategy":["range"],"obeys":true,"drained":` + obeying + `}`

	pauseOfAll = `{"version":1,"pauses":[{"by":"ops","reason":"bad record","timestamp":"1000"}]}`
	drainOfAll = `{"version":1,"drains":[{"host":"node-a","by":"ops","timestamp":"1000"}]}`
)

func (w *world) releaseAll() {
	w.del("/consumers/shop/owners/orders/1-0")
	w.del("/consumers/shop/owners/orders/1-1")
}

func TestDoctorTellsPlacementsFromFaults(t *testing.T) {
	const inForce, faulty = "placement-in-force " + shopOrders, "placement-faulty " + shopOrders
	for name, c := range map[string]struct {
		registration, orders, says string
		want                       []string
	}{
		"paused":       {obeying, pauseOfAll, "paused since 1970-01-01T00:00:01Z: all topics, by ops: bad record", []string{inForce}},
		"reserved":     {reserved, "", "member " + memberID, []string{inForce}},
		"only drained": {drained, drainOfAll, "its only subscribers are drained: " + memberID, []string{faulty, inForce}},
		"ignored":      {strings.Replace(obeying, "true", "false", 1), pauseOfAll, memberID + " (an earlier release)", []string{faulty, inForce}},
		"no members":   {"", pauseOfAll, "all topics", []string{inForce}},
		"unreadable":   {"", "{", "record", []string{"unreadable-record " + shopOrders}},
	} {
		bubble.Test(t, func(t *testing.T) {
			w := newWorld(t)
			w.releaseAll()
			w.del(shopMember)
			if c.registration != "" {
				w.put(shopMember, c.registration, w.member)
			}
			if c.orders != "" {
				w.put(shopOrders, c.orders, 0)
			}
			r := w.examine(w.doctor())
			if !slices.Equal(found(r), c.want) || !strings.Contains(r.Findings[0].What, c.says) || r.Healthy != (c.want[0] == inForce) {
				t.Errorf("%s: healthy %v, %+v", name, r.Healthy, r.Findings)
			}
		})
	}
}

func TestFollowersSeeNoDeathInARestartOrADrain(t *testing.T) {
	type emitter = func(time.Time, doctor.Line) bool
	for name, follow := range map[string]func(context.Context, *world, emitter) error{
		"registry": func(ctx context.Context, w *world, emit emitter) error {
			return (&doctor.Follower{Store: w.st, Root: root}).Follow(ctx, emit)
		},
		"group": func(ctx context.Context, w *world, emit emitter) error {
			return (&doctor.GroupFollower{Store: w.st, Root: root, Group: "shop"}).Follow(ctx, emit)
		},
	} {
		bubble.Test(t, func(t *testing.T) {
			w, paths := newWorld(t), root.Group("shop")
			var got, all []string
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error)
			go func() {
				done <- follow(ctx, w, func(_ time.Time, l doctor.Line) bool {
					all = append(all, l.Text)
					if text, _, _ := strings.Cut(l.Text, " (lease"); l.Path == shopMember || l.Kind == "ordered" {
						got = append(got, l.Kind+": "+strings.ReplaceAll(strings.TrimPrefix(text, "group=shop "), memberID, "a"))
					}
					return true
				})
			}()
			write := func(ops ...registry.Op) {
				time.Sleep(time.Minute)
				if _, err := w.st.Txn(t.Context(), registry.Txn{Then: ops}); err != nil {
					t.Fatal(err)
				}
			}
			register := func(value string, more ...registry.Op) (lease registry.LeaseID) {
				lease = w.grant()
				write(append([]registry.Op{registry.Put(paths.ID(memberID), []byte(value), lease),
					registry.Put(paths.Storage(memberID), []byte(`{"version":1,"offsets":"registry"}`), lease)}, more...)...)
				return lease
			}
			departure := func(how string) registry.Op { return history.Departure(paths, memberID, how, time.Now()) }
			synctest.Wait()
			w.put("/consumers/shop/ids/z", obeying, w.grant())
			w.releaseAll()
			register(reserved, departure(history.Reserved))
			register(obeying)
			write(history.Order(paths, history.Drained, "host node-a", "ops", "new\ndisk", time.Now()))
			write(registry.Delete(paths.ID(memberID)), departure(history.Drained))
			register(drained)
			write(registry.Delete(paths.ID(memberID)), departure(history.Undrained))
			register(obeying)
			lease := register(reserved, departure(history.Reserved))
			time.Sleep(time.Minute)
			w.st.Expire(lease)
			time.Sleep(time.Minute)
			cancel()
			want := []string{
				"reserved: member=a left and reserved its place", "joined: member=a joined",
				`ordered: host node-a drained by ops: new\ndisk`,
				"drained: member=a was drained", "joined: member=a joined",
				"undrained: member=a is no longer drained", "joined: member=a joined",
				"reserved: member=a left and reserved its place", "reservation-ended: member=a no longer has a reserved place",
			}
			err := <-done
			if text := fmt.Sprint(all); err != nil || !slices.Equal(got, want) || strings.Contains(text, "died") || strings.Contains(text, "is gone") {
				t.Errorf("%s: %v\n%s\n\n%s", name, err, strings.Join(got, "\n"), strings.Join(all, "\n"))
			}
		})
	}
}
