//go:build integration

package broker

import (
	"cmp"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/offsets/transfer"
)

// takeOvertaken takes the stopped group after the log has dropped its offset.
func (a *app) takeOvertaken() {
	e := a.e
	e.raiseRetention()
	time.Sleep(20 * time.Second)
	e.must(e.kafka.DeleteRecords("busy", 0, e.kafka.PartitionInfo("busy", 0).HighWatermark-1))
	time.Sleep(time.Minute)
	a.request(cutover.ActionTake)
	e.want("verify fails", a.verifyFails(), false)
	a.wantObstacles(survey.OutsideLog)
	e.wantFinish(false, "has offsets that have left the log")
}

func TestCutoverOfAGroupThatMayBeDead(t *testing.T) {
	cases := map[string]func(*estate, *app){
		"it is ignored": func(e *estate, a *app) {
			a.takeOvertaken()
			e.want("the cure names ignore", strings.Contains(a.status().BlockedBy[0].Do, "muster cutover ignore shop"), true)
			pattern, err := cutover.ParsePattern(a.group)
			e.must(err)
			_, err = cutover.Ignore(e.ctx, e.store, "", cutover.Patterns{pattern}, false)
			e.must(err)
			e.wantFinish(true, "1 ignored group")
		},
		"its offsets are deleted": func(e *estate, a *app) {
			a.takeOvertaken()
			e.withTool(func(tool *groupapi.Client) {
				_, err := transfer.Stores{Registry: e.store, Topic: tool}.Delete(e.ctx, transfer.Deletion{Group: a.group, From: transfer.Which{Registry: true, Topic: true}})
				e.must(cmp.Or(err, cutover.AwaitCopies(e.ctx, e.store, "", a.group)))
			})
			time.Sleep(time.Hour)
			a.wantObstacles(survey.StaleNode)
			a.request(cutover.ActionReturn)
			e.want("verify fails", a.verifyFails(), true)
		},
		"it returns": func(e *estate, a *app) {
			a.takeOvertaken()
			a.request(cutover.ActionReturn)
			a.wantMoves(cutover.Intact, cutover.Gap)
		},
		"it is migrated": func(e *estate, a *app) {
			a.takeOvertaken()
			a.migrate(migrate.Migrate, nil)
			e.want("verify fails", a.verifyFails(), false)
			e.wantFinish(false, "shop")
		},
	}
	for _, at := range []string{cutover.Muster, cutover.Kafka} {
		cases["it starts at "+at] = func(e *estate, a *app) {
			a.takeOvertaken()
			a.unprotected = true
			a.deploy(at)
			a.stop()
			e.want("verify fails", a.verifyFails(), true)
			e.wantFinish(false, "shop may have skipped records")
		}
	}
	playCases(t, cases)
}

func TestCutoverOfADeletedGroup(t *testing.T) {
	remove := func(e *estate, a *app) {
		e.withTool(func(tool *groupapi.Client) {
			_, err := groups.Delete(e.ctx, e.store, "", a.group, tool)
			e.must(err)
		})
	}
	wantSilence := func(e *estate, a *app) {
		for range 2 { // before and after the copier's next comparison
			e.want("the groups of the survey", len(e.survey().Groups), 0)
			e.wantFinish(true, "")
		}
		e.want("its node stays", e.old.Get(a.offsetNode(estateLogs[0])) != "", true)
	}
	playCases(t, map[string]func(*estate, *app){
		"overtaken": func(e *estate, a *app) {
			a.takeOvertaken()
			remove(e, a)
			wantSilence(e, a)
			a.request(cutover.ActionReturn)
			e.want("verify fails after a return", a.verifyFails(), true)
		},
		"reset and migrated": func(e *estate, a *app) {
			a.takeOvertaken()
			a.reset()
			a.migrate(migrate.Migrate, nil)
			remove(e, a)
			wantSilence(e, a)
		},
		"after a run at Muster": func(e *estate, a *app) {
			e.raiseRetention()
			a.deploy(cutover.Muster)
			a.stop()
			time.Sleep(time.Minute)
			remove(e, a)
			wantSilence(e, a)
		},
		"after a loss": func(e *estate, a *app) {
			a.loseOffset()
			a.deploy(cutover.Muster)
			a.stop()
			time.Sleep(time.Minute)
			remove(e, a)
			e.wantFinish(false, "shop may have skipped records")
		},
	})
}
