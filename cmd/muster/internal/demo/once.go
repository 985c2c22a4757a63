package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/consumer"
)

// startReader starts muster consume in a group.
func (c *cluster) startReader(group, topic string, level consumer.Isolation) (t *talker, err error) {
	t = &talker{name: "the reader of " + group}
	t.process, err = c.spawn(t.name, t, "consume", "--topic", topic, "--group", group, "--id", "reader", "--from-beginning",
		"--isolation-level", string(level), "--set", fmt.Sprint("session.timeout.ms=", sessionTimeout.Milliseconds()), "--etcd-endpoints", c.etcd)
	return t, err
}

// stage creates a topic with a reader of committed records, in a group of the same name, and
// announces a scene on it.
func (s *show) stage(ctx context.Context, topic, action, watch string) (*talker, error) {
	if err := s.createTopic(ctx, topic, 1, brokerID); err != nil {
		return nil, err
	}
	s.announce(&group{role: role{Group: topic}}, action, watch)
	return s.startReader(topic, topic, consumer.ReadCommitted)
}

// startWriter returns when a new process has written the values in a transaction that is still open.
func (c *cluster) startWriter(ctx context.Context, name, id, topic string, values ...string) (t *talker, err error) {
	t = &talker{name: name}
	t.process, err = c.spawnChild(role{Name: name, Topic: topic, Etcd: c.etcd, Broker: c.broker, TransactionalID: id, Values: values}, t)
	if err != nil {
		return nil, err
	}
	return t, t.await(ctx, saysWritten)
}

// takeOver lets node-b commit the values under a transactional id.
func (c *cluster) takeOver(ctx context.Context, id, topic string, values ...string) error {
	w, err := c.startWriter(ctx, nodeB, id, topic, values...)
	if err != nil {
		return err
	}
	if result, err := w.commit(ctx); result != saysCommitted {
		return cmp.Or(err, errors.New("node-b could not commit: "+result))
	}
	return w.signal(ctx, syscall.SIGTERM)
}

func records(values []string) string { return cmp.Or(strings.Join(values, ", "), "nothing") }

func (s *show) lostResponse(ctx context.Context) error {
	const topic = "tickets"
	reader, err := s.stage(ctx, topic, "Two producers write three records each. For both, we cut the connection just before the response to the second record arrives. "+
		"Only the second producer is idempotent.", "The log ends at 7, although there are only 6 tickets.")
	if err != nil {
		return err
	}
	write := func(kind string, values []string, opts ...kgo.Opt) ([]string, error) {
		var network lossyNetwork
		cl, err := newProducer(s.broker, append(opts, kgo.Dialer(network.dial))...)
		if err != nil {
			return nil, err
		}
		defer cl.Close()
		before := len(reader.lines())
		if err := writeEach(ctx, cl, topic, values...); err != nil {
			return nil, err
		}
		if err := reader.await(ctx, values[len(values)-1]); err != nil {
			return nil, err
		}
		got := reader.lines()[before:]
		s.say("We see", "The %s producer has sent %d requests.\nThe reader got: %s.", kind, network.requests.Load(), records(got))
		return got, nil
	}
	plain, err := write("plain", []string{"ticket 1", "ticket 2", "ticket 3"}, kgo.DisableIdempotentWrite())
	if err != nil {
		return err
	}
	idempotent, err := write("idempotent", []string{"ticket 4", "ticket 5", "ticket 6"})
	if err != nil {
		return err
	}
	return s.explain(len(plain) == 4 && len(idempotent) == 3, "a duplicate only from the plain producer",
		"Without a response, a producer cannot know whether its record is stored, so it sends it again. An idempotent producer numbers its records. "+
			"The daemon recognizes the number, and answers without storing the record twice.", "consume "+topic+" -e")
}

func (s *show) crashInTransaction(ctx context.Context) error {
	const topic, id, debit, credit = "transfers", "bank", "Ann pays 10", "Bob gets 10"
	careful, err := s.stage(ctx, topic, "A transfer is two records in one transaction. node-a writes the first, and we kill it with kill -9. "+
		"One reader takes only committed records, and another takes all.", "After 5 s, the partition says which producer it waits for.")
	if err != nil {
		return err
	}
	eager, err := s.startReader(topic+"-uncommitted", topic, consumer.ReadUncommitted)
	if err != nil {
		return err
	}
	see := func(headline string) {
		s.say("We see", "%s\n\nread_committed:   %s\nread_uncommitted: %s", headline, records(careful.lines()), records(eager.lines()))
	}
	first, err := s.startWriter(ctx, nodeA, id, topic, debit)
	if err != nil {
		return err
	}
	if err := errors.Join(first.signal(ctx, syscall.SIGKILL), eager.await(ctx, debit)); err != nil {
		return err
	}
	wait, err := s.awaitWait(ctx, topic)
	if err != nil {
		return err
	}
	see(fmt.Sprintf("The group waits for a transaction of %s, which has been open for %.0f s.", wait.Producer(), wait.Age.Seconds()))

	s.say("We do", "We start node-b with the same transactional id. It writes the whole transfer, and commits.")
	if err := s.takeOver(ctx, id, topic, debit, credit); err != nil {
		return err
	}
	if err := errors.Join(careful.await(ctx, credit), eager.await(ctx, credit)); err != nil {
		return err
	}
	see("Both readers go on.")
	return s.explain(slices.Equal(careful.lines(), []string{debit, credit}) && slices.Equal(eager.lines(), []string{debit, debit, credit}),
		"the aborted record only with read_uncommitted",
		"Records enter the log at once, and a marker later says whether they count. The start of node-b aborted the transaction of node-a. "+
			"A reader of committed records waits for the marker, and skips what is aborted. For the other reader, Ann pays twice.",
		"consume "+topic+" -e --isolation-level read_uncommitted")
}

// awaitWait returns the transaction that a group waits for, as muster groups describe shows it.
func (c *cluster) awaitWait(ctx context.Context, group string) (wait *groups.TransactionWait, err error) {
	brokers, err := groupapi.Open(groupapi.Dialer{}, c.broker)
	if err != nil {
		return nil, err
	}
	defer brokers.Close()
	err = waitFor(ctx, func(ctx context.Context) error {
		d, _, err := groups.Describe(ctx, c.store, root, group, brokers, nil, groups.Elsewhere{})
		if err != nil || len(d.Partitions) == 0 || d.Partitions[0].Transaction == nil {
			return cmp.Or(err, errors.New("the group waits for no transaction"))
		}
		wait = d.Partitions[0].Transaction
		return nil
	})
	return wait, err
}

func (s *show) zombie(ctx context.Context) error {
	const topic, id, stale, fresh = "invoices", "billing", "invoice 1 by node-a", "invoice 1 by node-b"
	reader, err := s.stage(ctx, topic, "node-a writes an invoice in a transaction. Before it commits, we freeze it (SIGSTOP). It seems dead, so "+
		"node-b takes over its transactional id, writes the same invoice and commits.", "The log ends at 4: two invoices and two markers. The lag is 0.")
	if err != nil {
		return err
	}
	zombie, err := s.startWriter(ctx, nodeA, id, topic, stale)
	if err != nil {
		return err
	}
	if err := zombie.pid.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	if err := s.takeOver(ctx, id, topic, fresh); err != nil {
		return err
	}
	s.say("We do", "We wake node-a. It knows nothing of node-b, and commits too.")
	if err := zombie.pid.Signal(syscall.SIGCONT); err != nil {
		return err
	}
	result, err := zombie.commit(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(reader.await(ctx, fresh), zombie.signal(ctx, syscall.SIGTERM)); err != nil {
		return err
	}
	s.say("We see", "node-a says: %s\nThe reader got: %s.", result, records(reader.lines()))
	return s.explain(strings.Contains(result, kerr.ProducerFenced.Message) && len(reader.lines()) == 1, "that node-a is fenced, and one invoice",
		"Each start of a transactional id gets a higher epoch, and aborts what the last one has left open. The daemon refuses the older epoch, "+
			"so a producer that only seemed dead can commit nothing.", "consume "+topic+" -e --isolation-level read_uncommitted")
}
