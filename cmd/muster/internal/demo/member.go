package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// keeperName is the name of the child that ends the others; see keep.
const keeperName = "the keeper"

// role tells a child what to be.
type role struct {
	Name, Group, Topic string
	Etcd, Broker       string

	// Kafka makes it a Kafka client instead of one of Muster's own consumers.
	Kafka, Cooperative, ConsumerProtocol, Static bool `json:",omitzero"`

	// RestartWindow keeps the place of one of Muster's own consumers after it has stopped.
	RestartWindow time.Duration `json:",omitzero"`

	// These make it commit each batch of records by hand, instead of once a second.
	CommitBefore, CommitAfter bool `json:",omitzero"`
	// HangAt, unless zero, is the offset at which it stops working and waits to be killed.
	HangAt int64 `json:",omitzero"`

	// Share makes it a member of a share group; see runWorker.
	Share bool `json:",omitzero"`

	// These make it a producer instead; see runWriter.
	TransactionalID string   `json:",omitzero"`
	Values          []string `json:",omitzero"`
}

const (
	batchRecords = 5
	// burstRecords lets a member keep its speed when the machine wakes it late.
	burstRecords = 20
	// wrapUp is how long a Kafka client takes to give up partitions. Without it, as in no
	// real application, an eager rebalance would seem to cost nothing.
	wrapUp = time.Second
	// sessionTimeout lets members survive a stall of the machine.
	sessionTimeout = 20 * time.Second
)

// member is the program of a child. It reports on stdout, and reads from stdin how many
// records it may handle in a second.
type member struct {
	role
	stdout io.Writer
	speed  *rate.Limiter
}

// Child runs a child process of Run with its argument, until ctx ends. The process must exit
// afterwards, because nothing else can interrupt the read of stdin.
func Child(ctx context.Context, arg string, stdin io.Reader, stdout io.Writer) error {
	m := &member{stdout: stdout, speed: rate.NewLimiter(rate.Inf, burstRecords)}
	err := json.Unmarshal([]byte(arg), &m.role)
	if m.Name == keeperName {
		return keep(stdin)
	}
	if err != nil || m.Etcd == "" || m.Broker == "" {
		return errors.New("only muster demo runs this command")
	}
	if m.TransactionalID != "" {
		return runWriter(ctx, m.role, stdin, stdout)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		for dec, speed := json.NewDecoder(stdin), rate.Inf; dec.Decode(&speed) == nil; {
			m.speed.SetLimit(speed)
		}
	}()
	if m.Share {
		return runWorker(ctx, m.role, stdout)
	}
	if m.Kafka {
		return m.runKafkaClient(ctx)
	}
	return m.runConsumer(ctx)
}

// report sends r in one write, which a pipe keeps whole. That fails only if the demo is gone.
func (m *member) report(r report) {
	r.Group, r.Member, r.Time = m.Group, m.Name, time.Now()
	_ = json.NewEncoder(m.stdout).Encode(r)
}

func (m *member) runConsumer(ctx context.Context) error {
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{m.Etcd}, DialTimeout: waitLimit, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer store.Close()
	stopped := func(p registry.Partition) { m.report(report{Event: eventStopped, Partition: p.Number}) }
	// A member that commits by hand has a topic of its own, which it reads from the start.
	manual, reset := m.CommitBefore || m.CommitAfter, consumer.Largest
	if manual {
		reset = consumer.Smallest
	}
	var c *consumer.Consumer
	c, err = consumer.New(consumer.Config{
		Store: store, Group: m.Group, ID: m.Name, Topics: map[string]int32{m.Topic: 1},
		Reset: reset, SessionTimeout: sessionTimeout, ManualCommit: manual, RestartWindow: m.RestartWindow,
		Logger: slog.New(slog.DiscardHandler), // the demo tells what happens in its own words
		Listener: consumer.Listener{
			Assigned: func(_ context.Context, a consumer.Assignment) {
				m.report(report{Event: eventBegan, Partition: a.Partition.Number})
			},
			Revoked: func(p registry.Partition, _ int64) { stopped(p) },
			Lost:    func(p registry.Partition, _ string) { stopped(p) },
		},
	}, func(ctx context.Context, r *consumer.Record) error { return m.handle(ctx, c, r) })
	if err != nil {
		return err
	}
	return c.Run(ctx)
}

func (m *member) handle(ctx context.Context, c *consumer.Consumer, r *consumer.Record) error {
	commit := func(next int64) error {
		return c.Commit(ctx, map[registry.Partition]int64{r.Partition: next})[r.Partition]
	}
	if m.CommitBefore && r.Offset%batchRecords == 0 {
		if err := commit(r.Offset + batchRecords); err != nil {
			return err
		}
	}
	if m.HangAt != 0 && r.Offset == m.HangAt {
		<-ctx.Done()
		return ctx.Err()
	}
	if err := m.speed.Wait(ctx); err != nil {
		return err
	}
	m.report(report{Event: eventHandled, Partition: r.Partition.Number, Offset: r.Offset})
	if m.CommitAfter && (r.Offset+1)%batchRecords == 0 {
		return commit(r.Offset + 1)
	}
	return nil
}

func (m *member) runKafkaClient(ctx context.Context) error {
	reportAll := func(e event, cl *kgo.Client, partitions map[string][]int32) {
		_, generation := cl.GroupMetadata()
		for _, p := range partitions[m.Topic] {
			m.report(report{Event: e, Partition: p, Generation: generation})
		}
	}
	stopped := func(_ context.Context, cl *kgo.Client, ps map[string][]int32) { reportAll(eventStopped, cl, ps) }
	// The eager and the cooperative group assign alike, so that only the protocol differs.
	balancer := kgo.StickyBalancer()
	if m.Cooperative {
		balancer = kgo.CooperativeStickyBalancer()
	}
	opts := []kgo.Opt{
		kgo.SeedBrokers(m.Broker), kgo.ClientID(m.Name), kgo.ConsumerGroup(m.Group), kgo.ConsumeTopics(m.Topic),
		kgo.Balancers(balancer), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()), kgo.FetchMaxWait(time.Second),
		kgo.HeartbeatInterval(500 * time.Millisecond), kgo.AutoCommitMarks(), kgo.AutoCommitInterval(time.Second),
		kgo.BlockRebalanceOnPoll(), kgo.OnPartitionsLost(stopped),
		kgo.OnPartitionsAssigned(func(_ context.Context, cl *kgo.Client, ps map[string][]int32) { reportAll(eventBegan, cl, ps) }),
		kgo.OnPartitionsRevoked(func(ctx context.Context, cl *kgo.Client, ps map[string][]int32) {
			stopped(ctx, cl, ps)
			if len(ps[m.Topic]) > 0 && !m.Static {
				pause.Sleep(ctx, wrapUp)
			}
			_ = cl.CommitMarkedOffsets(ctx) // a failure only makes the next owner repeat records
		}),
	}
	if m.ConsumerProtocol {
		opts = append(opts, kgo.ServerSideBalancer())
	}
	if m.Static {
		opts = append(opts, kgo.InstanceID(m.Name))
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return fmt.Errorf("create a Kafka client: %w", err)
	}
	defer cl.CloseAllowingRebalance()
	for ctx.Err() == nil {
		// The client retries after errors. The demo notices if no records arrive.
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			m.report(report{Event: eventHandled, Partition: r.Partition, Offset: r.Offset})
			cl.MarkCommitRecords(r)
		})
		cl.AllowRebalance()
	}
	return nil
}
