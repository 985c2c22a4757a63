//go:build linux

package kubelets

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"
)

const (
	partitions = 3 // one for each daemon
	batchSize  = 20
)

// orders is a topic with numbered records.
type orders struct {
	c            *cluster
	batches      int
	acknowledged [partitions][]string
}

func (c *cluster) createOrders() *orders {
	c.muster("topics", "create", "orders", "--partitions", fmt.Sprint(partitions))
	o := &orders{c: c}
	o.writeToEach()
	return o
}

// write sends a batch to the next partition, from one of the daemons' pods. A failed batch may or may not be stored.
func (o *orders) write() error {
	partition, pod := o.batches%partitions, fmt.Sprint("muster-", o.batches/partitions%3)
	var records []string
	for i := range batchSize {
		records = append(records, fmt.Sprintf("%d.%d", o.batches, i))
	}
	o.batches++
	_, err := o.c.try(strings.Join(records, "\n"), "exec", "-i", pod, "--", "muster", "produce", "orders", "--partition", fmt.Sprint(partition))
	if err == nil {
		o.acknowledged[partition] = append(o.acknowledged[partition], records...)
	}
	return err
}

func (o *orders) writeToEach() {
	o.c.t.Helper()
	for range partitions {
		must(o.c.t, o.write())
	}
}

// writeDuring keeps writing while an action runs.
func (o *orders) writeDuring(action func()) {
	ctx, stop := context.WithCancel(o.c.t.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer stop()
	writer.Go(func() {
		for {
			if err := o.write(); err != nil {
				o.c.t.Logf("a batch is not acknowledged: %v", err)
			}
			select {
			case <-ctx.Done():
				return
			case <-time.After(3 * time.Second):
			}
		}
	})
	action()
}

func (o *orders) read(flags ...string) string {
	o.c.t.Helper()
	return o.c.muster(append([]string{"consume", "orders", "--exit-at-end", "--timeout", "2m"}, flags...)...)
}

// wantOnce requires that the text has each acknowledged record, and no record twice.
func (o *orders) wantOnce(text string) {
	t := o.c.t
	t.Helper()
	counts := map[string]int{}
	var wanted, lost, repeated int
	for record := range strings.FieldsSeq(text) {
		counts[record]++
		if counts[record] > 1 {
			repeated++
		}
	}
	for _, records := range o.acknowledged {
		for _, record := range records {
			wanted++
			if counts[record] == 0 {
				lost++
			}
		}
	}
	t.Logf("of %d acknowledged records, %d are lost and %d repeated", wanted, lost, repeated)
	if wanted == 0 || lost > 0 || repeated > 0 {
		t.Fatal("want each record once")
	}
}

// lose forgets the records of a daemon whose claim the test deletes.
func (o *orders) lose(daemon int) {
	o.c.t.Helper()
	var topic struct{ Partitions []struct{ Leader int } }
	decode(o.c.t, o.c.muster("topics", "describe", "orders", "-o", "json"), &topic)
	for partition, p := range topic.Partitions {
		if p.Leader == daemon {
			o.acknowledged[partition] = nil
		}
	}
}
