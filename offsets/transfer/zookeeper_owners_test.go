package transfer_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

func TestResetOfAZooKeeperMember(t *testing.T) {
	paths, p := root.Group("g"), partition(1, 0)
	claim := func(w *world) {
		lease := w.lease()
		w.putUnder(keys.ZooKeeperSession(root, lease), "{}", lease)
		if _, err := w.st.Txn(w.t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(paths.Owner(p))}}); err != nil {
			w.t.Fatal(err)
		}
		w.putUnder(paths.Owner(p), "g_old-0", lease)
	}
	for name, run := range map[string]func(*world) error{
		"plan": func(w *world) error {
			claim(w)
			return w.plan(rewind()).Err()
		},
		"undo": func(w *world) error {
			claim(w)
			plan, _, err := w.PlanUndo(w.t.Context(), "g", w.logs, transfer.UseAsGiven)
			return errors.Join(err, w.execute(plan, time.Minute))
		},
		"claimed after the plan": func(w *world) error {
			plan := w.plan(rewind())
			claim(w)
			return w.execute(plan, time.Minute)
		},
		"claimed after the request": func(w *world) error {
			w.putUnder(paths.Owner(p), "new-0", w.lease())
			return w.Execute(w.t.Context(), w.plan(rewind()), transfer.Execution{Wait: time.Minute, Progress: func(int) { claim(w) }})
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w := newWorld(t)
				w.logs = logs{"orders/0": {0, 100}}
				w.commit("g", p, "70")
				if err := w.execute(w.plan(transfer.Reset{Aim: transfer.ToOffset(50), Only: firstOnly}), 0); err != nil {
					t.Fatal(err)
				}
				began := time.Now()
				if err := run(w); !strings.Contains(fmt.Sprint(err), "stop the group's ZooKeeper members") || time.Since(began) > time.Second {
					t.Errorf("after %v: %v", time.Since(began), err)
				}
				if offset, request := w.get(paths.Offset(p)), w.get(paths.Reset(p)); offset != "50" || request != "none" {
					t.Errorf("offset %s, request %s", offset, request)
				}
			})
		})
	}
}
