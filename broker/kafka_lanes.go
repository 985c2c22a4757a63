package broker

import (
	"context"
	"time"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/upstream/lanes"
)

// lanesDrainLimit is how long a stop waits for Kafka after the last client connection has ended.
// Kafka needs up to 10 s to replace a leader that was killed.
const lanesDrainLimit = 10 * time.Second

type lanesPart struct{ all *lanes.Lanes }

func (d *Daemon) assembleLanes() {
	d.lanes.all = lanes.New(d.ctx, lanes.Options{Kafka: d.kafka, Count: d.cfg.KafkaLanes, Metrics: d.metrics, Logger: d.log})
	d.undo = append(d.undo, func() error { d.lanes.all.Close(); return nil })
}

func (d *Daemon) lanesOptions(o *api.Options) { o.Kafka.Producer = d.lanes.all }

// drainLanes waits until Kafka has the records of connections that have ended.
func (d *Daemon) drainLanes() {
	if d.kafka != nil {
		ctx, cancel := context.WithTimeout(d.ctx, lanesDrainLimit)
		defer cancel()
		d.lanes.all.Drain(ctx)
	}
}
