package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/broker/internal/upstream/fetchcache"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/broker/internal/upstream/mirror"
	"github.com/muster-io/muster/broker/internal/upstream/produce"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/oldzk"
)

// connectKafka reaches the Kafka of --kafka, before the other parts are assembled. A daemon that has
// run before starts even if Kafka does not answer, because the other daemons may need its etcd
// member.
func (d *Daemon) connectKafka(ctx context.Context) error {
	dialer, topics, err := d.cfg.kafkaAccess()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if d.zooKeeperLogin, err = d.cfg.zooKeeperAccess(); err != nil {
		return fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if len(d.cfg.Kafka) == 0 {
		return nil
	}
	d.phase.enter(stepKafka)
	dialer.Dial, d.zooKeeperLogin = d.dial, oldzk.Through(d.zooKeeperLogin, d.dial)
	d.kafka = upstream.New(upstream.Options{Seeds: d.cfg.Kafka, Dialer: dialer, BrokerID: d.cfg.ID, Topics: topics, Metrics: d.metrics, Logger: d.log})
	d.undo = append(d.undo, func() error { d.kafka.Close(); return nil })
	err = d.kafka.Connect(ctx)
	if errors.Is(err, upstream.ErrUnreachable) && d.dir.ClusterID() != "" && ctx.Err() == nil {
		d.log.Warn("starting without Kafka", "error", err)
		return nil
	}
	return err
}

// assembleHolds creates the holder, ahead of the coordinator that uses it.
func (d *Daemon) assembleHolds() {
	if d.kafka == nil {
		return
	}
	d.holds = holds.New(holds.Options{
		Kafka: d.kafka, ClusterID: d.dir.ClusterID, Timeout: d.cfg.OffsetsCommitTimeout, Metrics: d.metrics, Logger: d.log,
		BrokerID: d.cfg.ID,
		Alive: func(id int32) bool {
			return slices.ContainsFunc(d.state.Snapshot().Brokers, func(b api.Broker) bool { return b.ID == id })
		},
		Confirm: func(ctx context.Context, p int32) error { return d.coordinator.ConfirmLead(ctx, p) },
		Subscribed: func(ctx context.Context, group string) ([]string, error) {
			return d.coordinator.SubscribedTopics(ctx, group)
		},
		CopyLast: func(ctx context.Context, group string) error {
			return cutover.AwaitCopies(ctx, d.store, d.cfg.Root, group)
		},
	})
}

// assembleKafka creates the parts that carry records to and from Kafka. It starts nothing.
func (d *Daemon) assembleKafka() {
	if d.kafka == nil {
		return
	}
	d.reconciler.ServeKafka(d.kafka.Serves)
	d.windows = fetchcache.New(fetchcache.Options{Kafka: d.kafka, Buffer: d.cfg.KafkaBuffer, Metrics: d.metrics, Logger: d.log})
	d.lanes = produce.New(d.ctx, produce.Options{Kafka: d.kafka, Count: d.cfg.KafkaLanes, Metrics: d.metrics, Logger: d.log})
	d.undo = append(d.undo, func() error { d.lanes.Close(); return nil })
}

// checkKafkaCluster refuses a registry that belongs to another Kafka, or to none. It runs with and
// without --kafka, before the daemon registers.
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

// startKafka starts the parts that use Kafka. It returns when Kafka's topics are in the registry, so
// that the first clients find them.
func (d *Daemon) startKafka(ctx context.Context) (err error) {
	if d.kafka == nil {
		return nil
	}
	d.work.Go(func() { d.kafka.Run(d.ctx) })
	d.work.Go(func() { d.windows.Run(d.ctx) })
	d.work.Go(func() { d.holds.Run(d.ctx) })
	limited, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	d.mirror, err = mirror.Open(limited, mirror.Options{
		Self: d.self(), Kafka: d.kafka, Pattern: d.cfg.KafkaTopics, Inspect: d.holds.Inspect,
		Store: d.store, Root: d.cfg.Root, Cluster: d.state, Dialer: d.Dialer(), Metrics: d.metrics, Logger: d.log,
	})
	if err != nil {
		return err
	}
	d.undo = append(d.undo, func() error { d.mirror.Close(); return nil })
	d.work.Go(func() { d.mirror.Run(d.ctx) })
	d.work.Go(func() { d.cutover.Run(d.ctx) })
	d.work.Go(func() { d.copier.Run(d.ctx) })
	return nil
}

// kafkaOptions gives the handlers the parts that use Kafka.
func (d *Daemon) kafkaOptions(o api.Options) api.Options {
	if d.kafka != nil {
		o.ShareGroups = nil
		o.Kafka = api.Kafka{Producer: d.lanes, Fetcher: d.windows, Topics: d.mirror, Holds: d.coordinator.KafkaHolds()}
		o.Admin = d.mirror.Admin(o.Admin)
		o.Transactions, o.Locators.Transaction = nil, nil // only Kafka's coordinator can write its markers
		o.Shares, o.Locators.Share = nil, nil
	}
	return o
}

// cutFromKafka returns leaders.Options.Unfit. A coordinator without Kafka would lose its holds,
// while the consumers of its groups go on reading through the other daemons.
func (d *Daemon) cutFromKafka() func() bool {
	if d.kafka == nil {
		return nil
	}
	return func() bool { return d.serving.Load() && !d.mirror.Leads() } // the mirror starts before the server
}

// lanesDrainLimit is how long a stop waits for Kafka after the last client connection has ended.
// Kafka needs up to 10 s to replace a leader that was killed.
const lanesDrainLimit = 10 * time.Second

// drainLanes waits until Kafka has the records of connections that have ended.
func (d *Daemon) drainLanes() {
	if d.kafka != nil {
		ctx, cancel := context.WithTimeout(d.ctx, lanesDrainLimit)
		defer cancel()
		d.lanes.Drain(ctx)
	}
}

func (d *Daemon) checkKafka() Check {
	if err := d.kafka.Up(); err != nil {
		return Check{Name: "kafka", Reason: err.Error()}
	}
	return Check{Name: "kafka", OK: true, Reason: "cluster " + d.kafka.ID() + " answers"}
}
