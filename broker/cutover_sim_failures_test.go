//go:build integration

package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/lasting"
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/offsets/migrate"
)

// failingWork returns what the daemons report as the problem work_failing.
func (e *estate) failingWork() (text string) {
	for i := range e.daemons {
		text += selfCheck{e.daemons[i].Load().daemon}.Report().Failing
	}
	return text
}

// wantLasting injects a fault into Kafka, and waits for its report and for the end of that report.
func (e *estate) wantLasting(fault kfake.Fault, begin func(), report string) {
	e.t.Helper()
	fault.Count = -1
	injected := e.kafka.Fault(fault)
	begin()
	e.await("the daemons report "+report, func() bool { return strings.Contains(e.failingWork(), report) })
	injected.Remove()
	e.await("the report ends", func() bool { return e.failingWork() == "" })
}

func TestCutoverReportsLastingFailures(t *testing.T) {
	commits := []kmsg.Key{kmsg.OffsetCommit}
	playCases(t, map[string]func(*estate, *app){
		"none on the ordinary way": func(e *estate, a *app) {
			a.deploy(cutover.ZooKeeper)
			for a.followNext() {
				for range 5 {
					time.Sleep(lasting.Limit)
					e.want("failing work", e.failingWork(), "")
				}
			}
		},
		"copies": func(e *estate, a *app) {
			e.wantLasting(kfake.Fault{Keys: commits, Err: kerr.CoordinatorNotAvailable}, func() { a.deploy(cutover.Muster) },
				"copying the offsets of group shop keeps failing")
		},
		"commits under a hold": func(e *estate, a *app) {
			a.deploy(cutover.Muster)
			a.migrate(migrate.Migrate, nil)
			e.pause()
			e.wantLasting(kfake.Fault{Keys: commits, Err: kerr.UnknownServerError}, func() {}, "committing to group shop keeps failing: UNKNOWN_SERVER_ERROR")
		},
		"a topic with a new id": func(e *estate, a *app) {
			a.request(cutover.ActionTake)
			recreate := func() {
				e.must(e.kafka.DeleteTopic("quiet"))
				e.must(e.kafka.CreateTopic("quiet", 1, nil))
			}
			e.wantLasting(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Topic: "quiet", Err: kerr.KafkaStorageError}, recreate,
				"syncing the metadata of topic quiet keeps failing: the bounds of the logs are unknown")
		},
	})
}
