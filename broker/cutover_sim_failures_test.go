//go:build integration

package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/testkit/fault"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// failingWork returns what the daemons report as the problem work_failing.
func (e *estate) failingWork() (text string) {
	for i := range e.daemons {
		text += selfCheck{e.daemons[i].Load().daemon}.Report().Failing
	}
	return text
}

// wantLasting injects a fault into Kafka, and waits for its report and for the end of that report.
func (e *estate) wantLasting(f kfake.Fault, begin func(), report string) {
	e.t.Helper()
	f.Count = -1
	injected := e.kafka.Fault(f)
	begin()
	e.await("the daemons report "+report, func() bool { return strings.Contains(e.failingWork(), report) })
	injected.Remove()
	e.await("the report ends", func() bool { return e.failingWork() == "" })
}

// wantLastingInRegistry is wantLasting for a fault of the registry.
func (e *estate) wantLastingInRegistry(injected *fault.Switch, begin func(), work string) {
	e.t.Helper()
	injected.On(e.t)
	begin()
	e.await("the daemons report "+work, func() bool { return strings.Contains(e.failingWork(), work+" keeps failing") })
	injected.Off()
	e.await("the report ends", func() bool { return !strings.Contains(e.failingWork(), work) })
}

func TestCutoverReportsLastingFailures(t *testing.T) {
	commits := []kmsg.Key{kmsg.OffsetCommit}
	playCases(t, map[string]func(*estate, *app){
		"none on the ordinary way": func(e *estate, a *app) {
			a.deploy(cutover.ZooKeeper)
			for a.followNext() {
				for range 5 {
					time.Sleep(retrylog.Limit)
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
		"the search for members": func(e *estate, _ *app) {
			e.wantLastingInRegistry(&e.faults.readsOfClusterID, func() {}, "searching for the members of groups")
		},
		"a group's report": func(e *estate, a *app) {
			a.deploy(cutover.ZooKeeper)
			e.wantLastingInRegistry(&e.faults.writesOfReports, func() { a.start(cutover.Muster) }, "writing the cut-over's report on group shop")
		},
		"the stop of members without a hold": func(e *estate, a *app) {
			a.deploy(cutover.Muster)
			a.migrate(migrate.Migrate, nil)
			a.stop()
			// This member commits nothing, so only the end of its session can stop it.
			lease, err := e.store.Grant(e.ctx, time.Hour)
			e.must(err)
			paths := registry.Root("").Group(a.group)
			_, err = e.store.Txn(e.ctx, registry.Txn{Then: []registry.Op{
				registry.Put(paths.IDs()+"m", []byte(`{"version":1,"subscription":{"busy":1},"pattern":"static","timestamp":"1"}`), lease.ID),
				registry.Put(paths.Owners()+"busy/0-0", []byte("m-0"), lease.ID),
			}})
			e.must(err)
			refuse := func() {
				e.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Heartbeat, kmsg.JoinGroup}, Err: kerr.CoordinatorNotAvailable, Count: -1})
			}
			e.wantLastingInRegistry(&e.faults.revocations, refuse, "stopping the members of group shop")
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
