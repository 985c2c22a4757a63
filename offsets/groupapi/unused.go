package groupapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
)

// CheckUnused fails with ErrInUse if the group has members at its coordinator, of either of
// Kafka's protocols. It cannot see members that register in the registry, or in ZooKeeper as
// those of Kafka 0.8.2 do.
//
// At daemons with --kafka it also fails if clients of Kafka have the group. The daemons' own hold
// does not count there, because they commit through it. At Kafka itself the holder is a member
// like any other.
func (c *Client) CheckUnused(ctx context.Context, group string) error {
	switch g, err := c.Describe(ctx, group); {
	case errors.Is(err, errors.ErrUnsupported):
		return nil
	case err != nil:
		return err
	case g.HeldBy != "":
		// The command may be for another cluster than the caller's. In quotes, it gets no flags added.
		return fmt.Errorf(`group %s: %w: a daemon of Muster's cluster %s holds it; stop its consumers there and run "muster offsets release %s" on that cluster`,
			group, ErrInUse, g.HeldBy, safetext.ShellWord(group))
	case g.Members > 0:
		return fmt.Errorf("group %s: %w: its coordinator has %d, state %s; %s", group, ErrInUse, g.Members, g.State, client.StopAdvice)
	case g.State != StateEmpty && g.State != StateDead:
		return fmt.Errorf("group %s: %w: its state is %s", group, ErrInUse, g.State)
	}
	switch h, err := c.AwaitHold(ctx, group); {
	case h.Taken():
		return fmt.Errorf("group %s: %w in Kafka: %s; %s", group, ErrInUse, h.Clients(), client.StopAdvice)
	case err != nil && !errors.Is(err, ErrNoKafka):
		return fmt.Errorf("group %s: %w", group, err)
	}
	return nil
}

// AwaitHold is like Holds for one group, but waits while its problem is Passing. A problem that
// remains is also the error.
func (c *Client) AwaitHold(ctx context.Context, group string) (h Hold, err error) {
	err = client.Retry(ctx, func(error) bool { return h.Passing }, func() error {
		found, err := c.Holds(ctx, group)
		h = found[group]
		return cmp.Or(err, h.err())
	})
	return h, err
}

// err returns the Problem as an error, or nil.
func (h Hold) err() error {
	switch {
	case h.Passing:
		return passingProblem(h.Problem)
	case h.Problem != "":
		return errors.New(h.Problem)
	}
	return nil
}

// A passingProblem is retried like a coordinator that is not ready.
type passingProblem string

func (p passingProblem) Error() string { return string(p) }
func (p passingProblem) Unwrap() error { return kerr.CoordinatorNotAvailable }

// shownClients bounds how many clients a text names.
const shownClients = 3

// Clients names the first few of h.Others, for a message.
func (h Hold) Clients() string {
	names := make([]string, len(h.Others))
	for i, m := range h.Others {
		names[i] = m.String()
	}
	return safetext.List(names, shownClients)
}

// String returns the member's client id and host.
func (m KafkaMember) String() string {
	return fmt.Sprintf("%s on %s", safetext.Name(m.ClientID), safetext.Name(strings.TrimPrefix(m.Host, "/")))
}
