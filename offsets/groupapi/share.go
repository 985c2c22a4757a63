package groupapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// MaxDeadLetters is how many dead letters a daemon remembers for a share group and partition.
const MaxDeadLetters = private.MaxDeadLetters

// Shares is the state of a share group (KIP-932) in its partitions.
type Shares struct {
	Err        error // why the coordinator did not answer
	Partitions map[registry.TopicPartition]SharePartition
}

// ShareCounts counts records of a share group. A reset of its offsets sets them to zero.
type ShareCounts struct {
	InFlight    int64 `json:"in_flight"`   // records that members hold
	Redelivered int64 `json:"redelivered"` // deliveries after a record's first that have ended
	GivenUp     int64 `json:"given_up"`    // records that were rejected or have reached the delivery limit
}

// Add adds o to c.
func (c *ShareCounts) Add(o ShareCounts) {
	c.InFlight += o.InFlight
	c.Redelivered += o.Redelivered
	c.GivenUp += o.GivenUp
}

// Text returns the counts in words.
func (c ShareCounts) Text() string {
	return fmt.Sprintf("%d in flight, %d redelivered, %d dead-lettered", c.InFlight, c.Redelivered, c.GivenUp)
}

// A SharePartition is a partition as one share group sees it. Its times are by the clock of its leader.
type SharePartition struct {
	// Error says why the state is unknown. The other fields are then unset.
	Error string `json:"error,omitempty"`

	Now   time.Time `json:"-"`
	Start *int64    `json:"-"` // the first unfinished offset; nil before the group's first fetch
	End   int64     `json:"-"` // of the log; with read_committed, the last stable offset
	Lag   int64     `json:"-"` // unfinished offsets from Start to End

	ShareCounts
	Finished   int64     `json:"finished"`             // offsets after Start that are finished
	FinishedAt time.Time `json:"finished_at,omitzero"` // when a record was last finished
	// FullSince is since when records wait because there are MaxLocks offsets between Start and them.
	FullSince time.Time    `json:"full_since,omitzero"`
	Oldest    *ShareRecord `json:"oldest"`  // the first unfinished record that was delivered
	Failing   *ShareRecord `json:"failing"` // the unfinished record with the most deliveries, if that is above one

	DeadLetters []DeadLetter `json:"dead_letters,omitempty"` // the latest, oldest first
	Problem     string       `json:"problem,omitempty"`      // why dead letters cannot be copied to their topic

	// These are settings of the group.
	LockDuration  time.Duration `json:"-"`
	DeliveryLimit int           `json:"-"`
	MaxLocks      int           `json:"-"`
}

// A ShareRecord is a record that a share group has been given.
type ShareRecord struct {
	Offset     int64  `json:"offset"`
	Deliveries int16  `json:"deliveries"`
	Member     string `json:"member,omitempty"` // its holder, if it has one
}

// A DeadLetter is a record that a share group has given up. Member is its last holder.
type DeadLetter struct {
	ShareRecord
	At       time.Time `json:"at"`
	Rejected bool      `json:"rejected"` // if not, it has reached the delivery limit
}

// shareBatch is how many groups one request asks for. A daemon asks the leaders of so many at once.
const shareBatch = 32

// DescribeShares returns an entry for each of the groups, with at most so many dead letters for
// each partition. Only Muster's daemons tell the state.
func (c *Client) DescribeShares(ctx context.Context, deadLetters int, groups ...string) map[string]Shares {
	found := make(map[string]Shares, len(groups))
	retryGroups(ctx, groups, shareBatch, func(part []string) { c.describeSharesOnce(ctx, deadLetters, part, found) },
		func(group string) error { return found[group].Err })
	return found
}

func (c *Client) describeSharesOnce(ctx context.Context, deadLetters int, groups []string, found map[string]Shares) {
	work, errs := c.cluster.Coordinators(ctx, groups...)
	for group, err := range errs {
		found[group] = Shares{Err: err}
	}
	askEach(ctx, c, work, func(b *client.Broker, groups []string) (*kmsg.DescribeShareGroupOffsetsResponse, error) {
		req := &kmsg.DescribeShareGroupOffsetsRequest{}
		for _, group := range groups {
			req.Groups = append(req.Groups, kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: group})
		}
		private.AskShare(&req.UnknownTags, deadLetters)
		// The coordinator waits for a leader that hangs. With the deadline of ctx, it would count as
		// silent after half of the time, also for the questions about other groups.
		patient, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
		defer cancel(nil)
		defer context.AfterFunc(ctx, func() { cancel(context.Cause(ctx)) })()
		return req.RequestWith(patient, b)
	}, func(groups []string, res *kmsg.DescribeShareGroupOffsetsResponse, err error) {
		for _, group := range groups {
			found[group] = Shares{Err: cmp.Or(err, client.ErrNoAnswer)}
		}
		if err != nil {
			return
		}
		for _, g := range res.Groups {
			s := Shares{explained(g.ErrorCode, g.ErrorMessage), map[registry.TopicPartition]SharePartition{}}
			for _, t := range g.Topics {
				for _, p := range t.Partitions {
					s.Partitions[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}] = sharePartitionOf(p)
				}
			}
			found[g.GroupID] = s
		}
	})
}

func sharePartitionOf(p kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition) SharePartition {
	in, told := client.ReadShare(&p.UnknownTags)
	if !told {
		return SharePartition{Error: cmp.Or(explained(p.ErrorCode, p.ErrorMessage), client.ErrNoAnswer).Error()}
	}
	at := func(ms int64) time.Time {
		if ms <= 0 {
			return time.Time{}
		}
		return time.UnixMilli(ms).UTC()
	}
	out := SharePartition{Now: at(in.NowMs), End: in.End, ShareCounts: ShareCounts{in.InFlight, in.Redelivered, in.GivenUp},
		Finished: in.Finished, FinishedAt: at(in.FinishedMs), FullSince: at(in.FullMs), Oldest: (*ShareRecord)(in.Oldest), Failing: (*ShareRecord)(in.Failing),
		Problem: in.Problem, LockDuration: time.Duration(in.LockMs) * time.Millisecond, DeliveryLimit: in.DeliveryLimit, MaxLocks: in.MaxLocks}
	if in.Start >= 0 {
		out.Start, out.Lag = new(in.Start), in.Lag
	}
	for _, l := range in.DeadLetters {
		out.DeadLetters = append(out.DeadLetters, DeadLetter{ShareRecord{l.Offset, l.Deliveries, l.Member}, at(l.AtMs), l.Rejected})
	}
	return out
}

// explained returns the error of a code, with the broker's message in place of Kafka's general one.
func explained(code int16, message *string) error {
	if code == 0 || message == nil || *message == "" {
		return kerr.ErrorForCode(code)
	}
	return brokerError{kerr.TypedErrorForCode(code), *message}
}

type brokerError struct {
	code    *kerr.Error
	message string
}

func (e brokerError) Error() string { return e.code.Message + ": " + e.message }
func (e brokerError) Unwrap() error { return e.code }

// AlterShares sets start offsets of a share group, which forgets all else about those partitions.
// It creates a missing group, and fails with ErrInUse for one with members. The result has an
// error for each partition that may not have been set.
func (c *Client) AlterShares(ctx context.Context, group string, starts map[registry.TopicPartition]int64) (failed map[registry.TopicPartition]error, err error) {
	req, failed := &kmsg.AlterShareGroupOffsetsRequest{GroupID: group}, map[registry.TopicPartition]error{}
	for topic, numbers := range byTopic(slices.Collect(maps.Keys(starts))) {
		t := kmsg.AlterShareGroupOffsetsRequestTopic{Topic: topic}
		for _, n := range numbers {
			t.Partitions = append(t.Partitions, kmsg.AlterShareGroupOffsetsRequestTopicPartition{Partition: n, StartOffset: starts[registry.TopicPartition{Topic: topic, Number: n}]})
			failed[registry.TopicPartition{Topic: topic, Number: n}] = client.ErrNoAnswer
		}
		req.Topics = append(req.Topics, t)
	}
	err = c.cluster.WithCoordinator(ctx, group, client.Transient, func(b *client.Broker) error {
		res, err := req.RequestWith(ctx, b)
		if err != nil {
			return err
		}
		for _, t := range res.Topics {
			for _, p := range t.Partitions {
				failed[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}] = explained(p.ErrorCode, p.ErrorMessage)
			}
		}
		return explained(res.ErrorCode, res.ErrorMessage)
	})
	if err != nil {
		return nil, fmt.Errorf("set the start offsets of share group %s: %w", group, inUse(err))
	}
	maps.DeleteFunc(failed, func(_ registry.TopicPartition, err error) bool { return err == nil })
	return failed, nil
}

// DeleteShares makes a share group forget topics. It fails with ErrInUse if the group has members.
func (c *Client) DeleteShares(ctx context.Context, group string, topics ...string) error {
	req := &kmsg.DeleteShareGroupOffsetsRequest{GroupID: group}
	for _, topic := range topics {
		req.Topics = append(req.Topics, kmsg.DeleteShareGroupOffsetsRequestTopic{Topic: topic})
	}
	var failed []error
	err := c.cluster.WithCoordinator(ctx, group, client.Transient, func(b *client.Broker) error {
		res, err := req.RequestWith(ctx, b)
		if err != nil {
			return err
		}
		failed = nil
		for _, t := range res.Topics {
			if err := explained(t.ErrorCode, t.ErrorMessage); err != nil {
				failed = append(failed, fmt.Errorf("topic %s: %w", t.Topic, err))
			}
		}
		return explained(res.ErrorCode, res.ErrorMessage)
	})
	if err := cmp.Or(inUse(err), errors.Join(failed...)); err != nil {
		return fmt.Errorf("delete offsets of share group %s: %w", group, err)
	}
	return nil
}
