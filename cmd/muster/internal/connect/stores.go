package connect

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// Stores are both stores as far as a command wants them. With the topic comes a
// client of the brokers for logs, nil if none is alive.
type Stores struct {
	transfer.Stores
	Brokers *groupapi.Client
	// Coordinators is Topic, for package groups.
	Coordinators groups.Topic
	Client       *Client
}

// OpenStores gives f both stores. If the offsets topic does not exist, f gets it only with
// toWrite, because any request would create it.
func (cl *Client) OpenStores(ctx context.Context, want transfer.Which, toWrite bool, f func(s Stores) error) error {
	s := Stores{Stores: transfer.Stores{Registry: cl.Store, Root: cl.Root}, Client: cl}
	seeds, err := cl.Seeds(ctx)
	if err != nil {
		return err
	}
	if len(seeds) > 0 {
		if s.Brokers, err = groupapi.Open(cl.Dialer, seeds...); err != nil {
			return err
		}
		defer s.Brokers.Close()
		defer func() { cl.hidesGroups.CompareAndSwap(false, s.Brokers.HidesGroups()) }()
	}
	if want.Topic {
		exists, err := kafkaclient.HasOffsetsTopic(ctx, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		switch {
		case s.Brokers != nil && (exists || toWrite):
			s.Topic, s.Coordinators = s.Brokers, s.Brokers
		case s.Brokers != nil:
			s.Unborn = true
		case exists:
			return fmt.Errorf("%w; --store registry shows the other offsets", transfer.ErrNoTopic)
		}
	}
	return f(s)
}

// ReadStores is OpenStores for a command that shows the registry even if no broker is alive.
func (cl *Client) ReadStores(ctx context.Context, want transfer.Which, f func(s Stores) error) error {
	err := cl.OpenStores(ctx, want, false, f)
	if errors.Is(err, transfer.ErrNoTopic) {
		return f(Stores{Stores: transfer.Stores{Registry: cl.Store, Root: cl.Root, Topic: unreachableTopic{}}, Coordinators: unreachableTopic{}, Client: cl})
	}
	return err
}

// unreachableTopic fails every read. It cannot be written.
type unreachableTopic struct{ transfer.Topic }

func (unreachableTopic) Groups(context.Context) ([]groupapi.Group, error) {
	return nil, registry.ErrNoBroker
}

func (unreachableTopic) Fetch(context.Context, ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, error) {
	return nil, registry.ErrNoBroker
}

func (t unreachableTopic) FetchStable(ctx context.Context, names ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, error) {
	return t.Fetch(ctx, names...)
}

func (unreachableTopic) FetchPending(context.Context, ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, map[string]groupapi.Pending, error) {
	return nil, nil, registry.ErrNoBroker
}

func (unreachableTopic) DescribeClassic(_ context.Context, names ...string) map[string]groupapi.Classic {
	return forEach(names, groupapi.Classic{Err: registry.ErrNoBroker})
}

func (unreachableTopic) DescribeShares(_ context.Context, _ int, names ...string) map[string]groupapi.Shares {
	return forEach(names, groupapi.Shares{Err: registry.ErrNoBroker})
}

func (unreachableTopic) Holds(context.Context, ...string) (map[string]groupapi.Hold, error) {
	return nil, registry.ErrNoBroker
}

func (unreachableTopic) HidesGroups() bool { return false }

// forEach gives each group the same answer.
func forEach[A any](names []string, answer A) map[string]A {
	found := make(map[string]A, len(names))
	for _, name := range names {
		found[name] = answer
	}
	return found
}

// LogAsker asks brokers about logs, and says once why some are unknown.
type LogAsker struct {
	Command          *cli.Command
	*groupapi.Client         // nil if no broker is alive
	cl               *Client // nil if the brokers are no daemons
	said             bool
	// LearnLimit is how long a daemon may take to learn of a topic that the registry has.
	LearnLimit time.Duration
}

func (s Stores) Logs(c *cli.Command) transfer.Asker {
	return &LogAsker{Command: c, Client: s.Brokers, cl: s.Client, LearnLimit: 5 * time.Second}
}

func (a *LogAsker) Logs(ctx context.Context, partitions []registry.TopicPartition, time int64) (found map[registry.TopicPartition]int64) {
	err := registry.ErrNoBroker
	if a.Client != nil {
		found = map[registry.TopicPartition]int64{}
		kafkaclient.Repeat(ctx, a.LearnLimit, func() bool {
			var more map[registry.TopicPartition]int64
			more, err = a.ListOffsets(ctx, partitions, time)
			maps.Copy(found, more)
			return !a.said && errors.Is(err, kerr.UnknownTopicOrPartition)
		})
	}
	if err != nil && !a.said {
		a.said = true
		if a.cl != nil {
			err = a.cl.ExplainKafka(a.Command, err)
		}
		output.Notice(a.Command, "the log is unknown for %s: %v", safetext.Count(len(partitions)-len(found), "partition"), NameRight(err))
	}
	return found
}

// Ends says if a lag may be too high. Logs has already said which logs are unknown.
func (a *LogAsker) Ends(ctx context.Context, partitions []registry.TopicPartition, readers func(registry.TopicPartition) []int64, probes *groupapi.Probes) (groupapi.Ends, error) {
	ends, err := a.Client.Ends(ctx, partitions, readers, probes)
	if errors.Is(err, kafkaclient.ErrUnprobed) {
		output.Notice(a.Command, "%v", kafkaclient.ErrUnprobed)
	}
	return ends, err
}
