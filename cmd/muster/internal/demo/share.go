package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A worker hangs at the first delivery of slowJob, and fails at every delivery of badJob.
const slowJob, badJob = "job 1", "job 4"

// runWorker is the program of a child in a share group. It prints each job with its delivery count.
func runWorker(ctx context.Context, r role, stdout io.Writer) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(r.Broker), kgo.ClientID(r.Name), kgo.ShareGroup(r.Group), kgo.ConsumeTopics(r.Topic),
		kgo.ShareMaxRecords(1), kgo.ShareMaxRecordsStrict(), kgo.FetchMaxWait(200*time.Millisecond))
	if err != nil {
		return fmt.Errorf("create a Kafka client: %w", err)
	}
	defer cl.Close()
	for ctx.Err() == nil {
		// The client retries after errors. The demo notices if no records arrive.
		for _, job := range cl.PollFetches(ctx).Records() {
			fmt.Fprintf(stdout, "%s (#%d)\n", job.Value, job.DeliveryCount())
			switch name := string(job.Value); {
			case name == slowJob && job.DeliveryCount() == 1:
				<-ctx.Done()
			case name == badJob:
				job.Ack(kgo.AckRelease)
			default:
				job.Ack(kgo.AckAccept)
			}
		}
	}
	return nil
}

// startWorker returns when a new member of the share group has got a job for the first time.
func (c *cluster) startWorker(ctx context.Context, name, topic, job string) (t *talker, err error) {
	t = &talker{name: name}
	t.process, err = c.spawnChild(role{Name: name, Group: topic, Topic: topic, Etcd: c.etcd, Broker: c.broker, Share: true}, t)
	if err != nil {
		return nil, err
	}
	return t, t.await(ctx, job+" (#1)")
}

// queueJobs creates a topic with jobs, and a share group of the same name that starts at the first.
func (c *cluster) queueJobs(ctx context.Context, brokers *groupapi.Client, topic string, jobs ...string) error {
	if err := c.createTopic(ctx, topic, 1, brokerID); err != nil {
		return err
	}
	producer, err := newProducer(c.broker)
	if err != nil {
		return err
	}
	defer producer.Close()
	if err := writeEach(ctx, producer, topic, jobs...); err != nil {
		return err
	}
	p := registry.TopicPartition{Topic: topic}
	return waitFor(ctx, func(ctx context.Context) error {
		failed, err := brokers.AlterShares(ctx, topic, map[registry.TopicPartition]int64{p: 0})
		return cmp.Or(err, failed[p])
	})
}

func (s *show) shareGroup(ctx context.Context) error {
	const topic, lastJob = "jobs", "job 5"
	brokers, err := groupapi.Open(groupapi.Dialer{}, s.broker)
	if err != nil {
		return err
	}
	defer brokers.Close()
	if err := s.queueJobs(ctx, brokers, topic, slowJob, "job 2", "job 3", badJob, lastJob); err != nil {
		return err
	}
	s.announce(&group{role: role{Group: topic}}, "One partition has five jobs, and two members of a share group take them. "+
		"node-a hangs on job 1, and job 4 always fails.", "Both members have the same partition. Job 4 makes the group unhealthy.")
	slow, err := s.startWorker(ctx, nodeA, topic, slowJob)
	if err != nil {
		return err
	}
	quick, err := s.startWorker(ctx, nodeB, topic, lastJob)
	if err != nil {
		return err
	}
	see := func(done func(*groups.Facts) bool) error {
		return waitFor(ctx, func(ctx context.Context) error {
			d, _, err := groups.Describe(ctx, s.store, root, topic, brokers, brokers, groups.Elsewhere{})
			if err != nil {
				return err
			}
			f := d.Facts()
			if f.Records == nil || f.Lag == nil || !done(f) {
				return errors.New("node-b has got only " + records(quick.lines()))
			}
			s.say("We see", "node-b got, with the number of each delivery: %s.\nRecords: %s. The lag is %d.", records(quick.lines()), f.Records.Text(), *f.Lag)
			return nil
		})
	}
	if err := see(func(f *groups.Facts) bool { return f.Records.GivenUp == 1 }); err != nil {
		return err
	}
	s.say("We do", "We kill node-a with kill -9.")
	if err := errors.Join(slow.signal(ctx, syscall.SIGKILL), quick.await(ctx, slowJob+" (#2)")); err != nil {
		return err
	}
	if err := see(func(f *groups.Facts) bool { return *f.Lag == 0 }); err != nil {
		return err
	}
	return s.explain(slices.Contains(quick.lines(), badJob+" (#5)"), "five deliveries of job 4",
		"A share group locks single records instead of partitions, so a slow job does not block the rest. When a member dies, its records go "+
			"to another. After five deliveries the group dead-letters a record, and Muster remembers which.", "groups describe "+topic)
}
