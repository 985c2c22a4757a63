package transfer_test

import (
	"errors"
	"testing"

	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

var shard = registry.Partition{Topic: "shards"}

// inEachPhase runs a test with a group that has the checkpoint 40.
func inEachPhase(t *testing.T, test func(w *world)) {
	for _, phase := range []string{"registry", "dual", "topic"} {
		t.Run(phase, func(t *testing.T) {
			w := newWorld(t)
			if _, err := registry.CreateTopic(t.Context(), w.st, root, registry.TopicSpec{Name: "shards", Partitions: 1, NoLog: true}, nil); err != nil {
				t.Fatal(err)
			}
			w.put(root.Group("g").Migration(), `{"version":1,"phase":"`+phase+`","timestamp":"1"}`)
			w.commit("g", shard, "40")
			test(w)
		})
	}
}

func (w *world) checkpointAfter(err, wantErr error, want string) {
	w.t.Helper()
	if got := w.get(root.Group("g").Offset(shard)); got != want || !errors.Is(err, wantErr) {
		w.t.Fatalf("checkpoint %s, error %v; want %s, %v", got, err, want, wantErr)
	}
}

func TestResetChangesOnlyACheckpointWithoutOwner(t *testing.T) {
	inEachPhase(t, func(w *world) {
		w.join("g", "a")
		plan := func(aim transfer.Aim) *transfer.Plan {
			return w.plan(transfer.Reset{Aim: aim, Only: []transfer.Selection{{Topic: "shards"}}})
		}
		w.checkpointAfter(w.execute(plan(transfer.ToEarliest), 0), nil, "40")
		w.checkpointAfter(w.execute(plan(transfer.ToOffset(7)), 0), nil, "7")
		undo, _, err := w.PlanUndo(w.t.Context(), "g", w.logs, transfer.UseAsGiven)
		w.checkpointAfter(err, nil, "7")
		w.checkpointAfter(w.execute(undo, 0), nil, "40")

		beforeClaim := plan(transfer.ToOffset(7))
		w.putUnder(root.Group("g").Owner(shard), "a-0", w.lease())
		w.checkpointAfter(w.execute(beforeClaim, 0), transfer.ErrUnfinished, "40")
		w.checkpointAfter(w.execute(plan(transfer.ToOffset(7)), 0), transfer.ErrRefused, "40")
	})
}

func TestCheckpointsAreExportedAndImportedInEachPhase(t *testing.T) {
	inEachPhase(t, func(w *world) {
		list, _, err := w.Export(w.t.Context(), transfer.Which{}, "g")
		if err != nil || len(list) != 1 || list[0].Offset != 40 {
			w.t.Fatalf("exported %v, %v", list, err)
		}
		list = lines(w.t, "/consumers/g/offsets/shards/0:50\n")
		if notes, err := w.Route(w.t.Context(), list); err != nil || len(notes) > 0 {
			w.t.Error(notes, err)
		}
		_, err = w.Import(w.t.Context(), transfer.Import{Lines: list})
		w.checkpointAfter(err, nil, "50")
	})
}
