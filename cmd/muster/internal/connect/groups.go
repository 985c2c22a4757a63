package connect

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/member"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/admission"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/watch"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// refusalWait is how long a refused member waits for the coordinator to name the others.
const refusalWait = time.Second

// ExplainRefusal adds who is in the group, and the way out, to a registry.ErrGroupProtocol.
// It returns other errors unchanged.
func (cl *Client) ExplainRefusal(ctx context.Context, group string, err error) error {
	refusal, refused := errors.AsType[admission.Refusal](err)
	if !refused {
		return err
	}
	return fmt.Errorf("cannot join group %s: %w%s; %s", safetext.Name(group), registry.ErrGroupProtocol,
		member.RefusalDetails(cl.describeWithin(ctx, refusalWait, group)[group]), safetext.Escape(string(refusal)))
}

// describeWithin returns an entry for each of the groups.
func (cl *Client) describeWithin(ctx context.Context, limit time.Duration, groups ...string) map[string]groupapi.Classic {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var brokers *groupapi.Client
	seeds, err := cl.Seeds(ctx)
	if err == nil {
		brokers, err = groupapi.Open(cl.Dialer, seeds...)
	}
	if err == nil {
		defer brokers.Close()
		return brokers.DescribeClassic(ctx, groups...)
	}
	failed := map[string]groupapi.Classic{}
	for _, group := range groups {
		failed[group] = groupapi.Classic{Err: err}
	}
	return failed
}

// WithBrokers gives f what the brokers know of groups. Both arguments share one client,
// which waits only once for a silent broker.
func (cl *Client) WithBrokers(ctx context.Context, c *cli.Command, f func(groups.Topic, groups.Logs) error) error {
	return cl.blameKafka(ctx, c, func() error {
		return cl.ReadStores(ctx, transfer.Which{Registry: true, Topic: true}, func(s Stores) error {
			if s.Brokers == nil {
				return f(s.Coordinators, nil)
			}
			return f(s.Coordinators, noticingLogs{s.Brokers, c})
		})
	})
}

// Describe describes a group wherever it runs, and prints nothing.
func (cl *Client) Describe(ctx context.Context, group string) (d *groups.Description, err error) {
	other, stop := cl.Elsewhere(ctx, group)
	defer stop()
	err = cl.ReadStores(ctx, transfer.Which{Registry: true, Topic: true}, func(s Stores) (err error) {
		var logs groups.Logs
		if s.Brokers != nil {
			logs = s.Brokers
		}
		d, _, err = groups.Describe(ctx, cl.Store, cl.Root, group, logs, s.Coordinators, other)
		return err
	})
	return d, err
}

// noticingLogs prints why some log ends are unknown.
type noticingLogs struct {
	groups.Logs
	c *cli.Command
}

func (l noticingLogs) Ends(ctx context.Context, partitions []registry.TopicPartition, readers func(registry.TopicPartition) []int64, probes *groupapi.Probes) (groupapi.Ends, error) {
	ends, err := l.Logs.Ends(ctx, partitions, readers, probes)
	if errors.Is(err, kafkaclient.ErrUnprobed) {
		output.Notice(l.c, "%v", err)
	} else if err != nil {
		output.Notice(l.c, "some log ends are unknown: %v", NameRight(err))
	}
	return ends, err
}

// WarnOfGaps prints why a list or description is incomplete.
func (cl *Client) WarnOfGaps(c *cli.Command, bad []error) {
	for _, err := range bad {
		if errors.Is(err, groups.ErrUnknownOffsets) || errors.Is(err, groups.ErrUnknownMembers) || errors.Is(err, groups.ErrUnknownDaemons) {
			output.Notice(c, "%v", NameRight(err))
		} else {
			cl.Warn([]error{err})
		}
	}
}

// WithObserved calls look, and returns what the daemons have observed of a group, or of all
// groups if it is empty. It asks meanwhile, so that a silent daemon is waited for only once.
func (cl *Client) WithObserved(ctx context.Context, group string, look func() error) (known watch.Observed, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var asking sync.WaitGroup
	asking.Go(func() { known = watch.Ask(ctx, cl.Store, cl.Root, group) })
	if err = look(); err != nil {
		cancel()
	}
	asking.Wait()
	return known, err
}

// How long a command waits for a coordinator to tell a group's kind: at first, and then again if the
// registry cannot tell either.
const kindWait, longKindWait = 5 * time.Second, 30 * time.Second

// FindShare returns one of the groups that is a share group, or "". The registry decides if the
// coordinator does not answer, because registry groups must work without it. If neither can tell,
// FindShare fails, unless the command needs only the registry.
func (cl *Client) FindShare(ctx context.Context, c *cli.Command, names ...string) (string, error) {
	share, err := cl.findShareWithin(ctx, kindWait, names)
	// A member waits for a registry that fails, and the protocol key keeps it from share consumers.
	joins := c.Name == "consume" || c.Name == "run"
	switch {
	case joins, errors.Is(err, errUnknownKind) && c.String("store") == "registry":
		return share, nil
	case errors.Is(err, errUnknownKind):
		return cl.findShareWithin(ctx, longKindWait, names)
	}
	return share, err
}

var errUnknownKind = errors.New("may be a share group, and its coordinator does not tell")

func (cl *Client) findShareWithin(ctx context.Context, limit time.Duration, names []string) (share string, unknown error) {
	if len(names) == 0 {
		return "", nil
	}
	var described map[string]groupapi.Classic
	states, _, err := registry.GetKey(ctx, cl.Store, cl.Root.Topic(registry.ShareStateTopic))
	switch {
	case err != nil:
		return "", fmt.Errorf("look for share groups: %w", err)
	case states != nil:
		if deadline, ok := ctx.Deadline(); ok { // the registry needs time afterwards
			limit = min(limit, time.Until(deadline)*3/4)
		}
		described = cl.describeWithin(ctx, limit, names...)
	case len(names) == 1: // no share group has state yet, so no coordinator is worth a wait
		described = map[string]groupapi.Classic{names[0]: {Err: errors.ErrUnsupported}}
	}
	for _, name := range slices.Sorted(maps.Keys(described)) {
		c := described[name]
		isOther := c.Err == nil && !c.Share
		if isOther || registry.ValidateGroupName(name) != nil {
			continue
		}
		kvs, _, err := registry.List(ctx, cl.Store, cl.Root.Group(name).Prefix(), 0)
		switch {
		case err != nil:
			return "", fmt.Errorf("read group %s: %w", safetext.Name(name), err)
		case kafkagroup.ReadTraces(cl.Root, kvs).Kind(c) == groupkind.Share:
			return name, nil
		case states != nil && c.Err != nil && !slices.ContainsFunc(kvs, cl.showsKind):
			unknown = fmt.Errorf("group %s %w: %w", safetext.Name(name), errUnknownKind, c.Err)
		}
	}
	return "", unknown
}

// showsKind reports whether a key is evidence of its group's kind. All Kafka groups have the protocol key.
func (cl *Client) showsKind(kv registry.KV) bool {
	return cl.Root.Locate(kv.Key).Kind != registry.KindProtocol
}

// Why commands refuse a share group.
const (
	ShareNoJoin   = "only Kafka's share consumers can join it; use another --group"
	ShareNoPlan   = "its members own no partitions, so there are no moves to plan"
	ShareNoMove   = "its state stays with the records, and cannot move to another store"
	ShareNoExport = "an offset cannot tell which records it has acknowledged; muster offsets show has its start offsets"
	ShareNoImport = "it has no committed offsets; muster offsets reset --from-file sets its start offsets"
	ShareNoUndo   = "a reset forgets which records were acknowledged, and cannot be undone; muster offsets reset --to-offset sets a start offset again"
)

// RefuseShare fails if one of the groups is a share group, or if FindShare fails.
func (cl *Client) RefuseShare(ctx context.Context, c *cli.Command, why string, names ...string) error {
	name, err := cl.FindShare(ctx, c, names...)
	if name != "" {
		return fmt.Errorf("group %s is a share group: %s", safetext.Name(name), why)
	}
	return err
}
