//go:build integration

package broker

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
)

// troubles returns what the daemons' observer says of the group.
func (a *app) troubles() string {
	for _, f := range a.e.daemons[0].Load().daemon.observer.Latest().Groups {
		if f.Group == a.group {
			return fmt.Sprint(f.Troubles)
		}
	}
	a.e.t.Fatalf("violation: the observer lacks %s", a.group)
	return ""
}

func TestCutoverSaysWhenBothSidesRead(t *testing.T) {
	playCases(t, map[string]func(*estate, *app){
		"Muster and Kafka": func(e *estate, a *app) {
			a.request(cutover.ActionTake)
			a.deploy(cutover.Kafka)
			a.start(cutover.Muster)
			e.await("it reads at Muster", a.pods[cutover.Muster].reads.Load)
			a.wantObstacles("read-twice")
			a.followNext()
			a.wantObstacles()
		},
		"ZooKeeper and Kafka": func(e *estate, a *app) {
			a.deploy(cutover.ZooKeeper)
			a.start(cutover.Kafka)
			a.wantObstacles("read-twice")
		},
	})
}

func TestCutoverCountsCommitsAtKafkaWithoutAMigration(t *testing.T) {
	playCases(t, map[string]func(*estate, *app){
		"the client commits": func(e *estate, a *app) {
			a.deploy(cutover.Muster)
			a.stop()
			a.deploy(cutover.Kafka)
			for range 2 {
				time.Sleep(5 * time.Minute)
				e.want("the troubles", a.troubles(), "[]")
				e.restartAll()
			}
		},
		"the client hangs": func(e *estate, a *app) {
			a.deploy(cutover.Muster)
			a.stop()
			a.deploy(cutover.Kafka)
			defer e.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.OffsetMetadataTooLarge, Count: -1}).Remove()
			time.Sleep(5 * time.Minute)
			e.want("it is said not to commit", strings.Contains(a.troubles(), "its clients at Kafka do not commit"), true)
		},
	})
}
