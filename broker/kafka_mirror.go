package broker

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/broker/internal/upstream/mirror"
)

type mirrorPart struct{ *mirror.Mirror }

func (d *Daemon) assembleMirror() { d.reconciler.ServeKafka(d.kafka.Serves) }

// checkKafkaCluster runs with and without --kafka, before the daemon registers.
func (d *Daemon) checkKafkaCluster(ctx context.Context) error {
	if d.kafka == nil {
		return d.registration.JoinWithoutKafka(ctx)
	}
	id, err := d.registration.JoinWithKafka(ctx, d.kafka.ID(), d.cfg.KafkaTopics)
	if errors.Is(err, registration.ErrKafkaUnknown) {
		return fmt.Errorf("%w: %w", err, d.kafka.Up())
	}
	if err != nil {
		return err
	}
	return d.kafka.Expect(id)
}

// startMirror returns when Kafka's topics are in the registry, so that the first clients find them.
func (d *Daemon) startMirror(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	m, err := mirror.Open(limited, mirror.Options{
		Self: api.Broker{ID: d.cfg.ID, Host: d.advertise.host, Port: d.advertise.port}, Kafka: d.kafka, Pattern: d.cfg.KafkaTopics,
		Store: d.store, Root: d.cfg.Root, Cluster: d.state, Dialer: d.Dialer(), Metrics: d.metrics, Logger: d.log,
	})
	if err != nil {
		return err
	}
	d.mirror.Mirror = m
	d.undo = append(d.undo, func() error { m.Close(); return nil })
	d.work.Go(func() { m.Run(d.ctx) })
	return nil
}

func (d *Daemon) mirrorOptions(o *api.Options) {
	o.Kafka.Topics, o.Admin = d.mirror.Mirror, d.mirror.Admin(o.Admin)
}
