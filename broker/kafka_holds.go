package broker

import (
	"context"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
)

type holdsPart struct {
	holder *holds.Holds // nil without --kafka
}

// assembleHolds creates the holder, ahead of the coordinator that uses it.
func (d *Daemon) assembleHolds() {
	if d.kafka == nil {
		return
	}
	d.holds.holder = holds.New(holds.Options{
		Kafka: d.kafka, ClusterID: d.dir.ClusterID, Timeout: d.cfg.OffsetsCommitTimeout, Metrics: d.metrics, Logger: d.log,
		Confirm: func(ctx context.Context, p int32) error { return d.coordinator.ConfirmLead(ctx, p) },
	})
}

// cutFromKafka returns leaders.Options.Unfit. A coordinator without Kafka would lose its holds,
// while the consumers of its groups go on reading through the other daemons.
func (d *Daemon) cutFromKafka() func() bool {
	if d.kafka == nil {
		return nil
	}
	return func() bool { return d.serving.Load() && !d.mirror.Leads() } // the mirror starts before the server
}

func (d *Daemon) startHolds() { d.work.Go(func() { d.holds.holder.Run(d.ctx) }) }

func (d *Daemon) holdsOptions(o *api.Options) { o.Kafka.Holds = d.coordinator }
