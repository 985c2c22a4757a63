package broker

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/upstream"
)

// connectKafka reaches the Kafka of --kafka, before the other parts are assembled. A daemon that has
// run before starts even if Kafka does not answer, because the other daemons may need its etcd
// member.
func (d *Daemon) connectKafka(ctx context.Context) error {
	dialer, topics, err := d.cfg.kafkaAccess()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if len(d.cfg.Kafka) == 0 {
		return nil
	}
	d.phase.enter(stepKafka)
	d.kafka = upstream.New(upstream.Options{Seeds: d.cfg.Kafka, Dialer: dialer, BrokerID: d.cfg.ID, Topics: topics, Metrics: d.metrics, Logger: d.log})
	d.undo = append(d.undo, func() error { d.kafka.Close(); return nil })
	err = d.kafka.Connect(ctx)
	if errors.Is(err, upstream.ErrUnreachable) && d.dir.ClusterID() != "" && ctx.Err() == nil {
		d.log.Warn("starting without Kafka", "error", err)
		return nil
	}
	return err
}

// assembleKafka creates the parts that use Kafka. It starts nothing.
func (d *Daemon) assembleKafka() {
	if d.kafka != nil {
		d.assembleMirror()
		d.assembleLanes()
		d.assembleWindows()
	}
}

// startKafka starts those parts, after the topics are loaded and before clients are served.
func (d *Daemon) startKafka(ctx context.Context) error {
	if d.kafka == nil {
		return nil
	}
	d.work.Go(func() { d.kafka.Run(d.ctx) })
	d.startWindows()
	d.startHolds()
	return d.startMirror(ctx)
}

// kafkaOptions gives the handlers those parts.
func (d *Daemon) kafkaOptions(o api.Options) api.Options {
	if d.kafka != nil {
		d.mirrorOptions(&o)
		d.lanesOptions(&o)
		d.windowsOptions(&o)
		d.holdsOptions(&o)
	}
	return o
}

func (d *Daemon) checkKafka() Check {
	if err := d.kafka.Up(); err != nil {
		return Check{Name: "kafka", Reason: err.Error()}
	}
	return Check{Name: "kafka", OK: true, Reason: "cluster " + d.kafka.ID() + " answers"}
}
