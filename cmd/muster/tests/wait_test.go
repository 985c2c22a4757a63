//go:build integration

package tests

import (
	"fmt"
	"regexp"
	"sync"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// giveUp runs the commands side by side, until each fails with output that matches its pattern.
func (f *front) giveUp(stdin string, patterns map[string]string) {
	var commands sync.WaitGroup
	for args, pattern := range patterns {
		commands.Go(func() {
			status, out := f.call(stdin, args+" --timeout 4s")
			if status != 1 || !regexp.MustCompile(pattern).MatchString(out) {
				f.t.Errorf("%s: status %d, %q; want 1, %q", args, status, out, pattern)
			}
		})
	}
	commands.Wait()
}

func TestWaitForBrokerThatIsDown(t *testing.T) {
	parallel(t)
	c := startTrio(t, func(*broker.Config) {})
	c.produce()
	d := parse[topicadmin.Description](t, c.want(0, "topics describe orders -o json"))
	down := d.Partitions[0].Broker
	c.daemons[down-1].Stop()
	cause := fmt.Sprintf("waiting for daemon %d, which is down", down)
	told := "^" + cause + ` muster: (produce: )?gave up after 4s \(--timeout\) ` + cause
	c.giveUp("0:a\n1:a\n2:a\n3:a\n4:a\n5:a\n", map[string]string{
		"produce orders -K :":                    told + ` \([1-5] records? acknowledged; .*not acknowledged, but possibly written: lines? [-,1-6]+\)$`,
		"consume orders -e --format=":            told + ` \([1-9]\d* records printed; not read: orders:0\)$`,
		"consume orders -p 0 --offset 0 -c 1":    told + ` \(0 records printed\)$`,
		"consume orders -p 1 --tail 0 --format=": `waiting for records \(\d+ records? printed; not read: orders:1 from offset \d+\)$`,
	})
}

func TestWaitForKafka(t *testing.T) {
	soak.Only(t, "each command waits for a Kafka that is down")
	f := newFront(t)
	f.write("a")
	f.kafka.Close()
	f.await("topics describe orders", "no daemon reaches Kafka")
	const gaveUp = `gave up after 4s \(--timeout\) waiting for Kafka: no daemon reaches Kafka: `
	f.giveUp("a\n", map[string]string{"produce orders": gaveUp, "consume orders -e": gaveUp, "consume orders --tail 1": gaveUp})
}
