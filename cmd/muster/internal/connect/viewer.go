package connect

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
)

var errViewer = errors.New("a viewer may only read, and gets no secrets; use a profile with rights, from muster profiles")

// isViewer reports whether etcd is known to hide its secrets from this process.
func (cl *Client) isViewer(ctx context.Context) bool { return cl.hasKey(ctx, (*access.Key).IsViewers) }

// IsWorker reports whether this process is known to have a profile whose rights are ACLs.
func (cl *Client) IsWorker(ctx context.Context) bool { return cl.hasKey(ctx, (*access.Key).IsWorkers) }

// RequireAdministrator is for a command that changes files before a server could refuse it.
func (cl *Client) RequireAdministrator(ctx context.Context) error {
	switch {
	case cl.isViewer(ctx):
		return errViewer
	case cl.IsWorker(ctx):
		return fmt.Errorf("permission denied: %w", access.ErrNeedsSuper)
	}
	return nil
}

func (cl *Client) hasKey(ctx context.Context, is func(*access.Key) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, CallLimit)
	defer cancel()
	key, _ := access.ReadKey(ctx, cl.Store, cl.Root)
	return key != nil && is(key)
}

// wouldWaitToWrite reports whether the command should turn a viewer away by itself. The servers would too, but
// only after it has waited for input, a daemon or the old ZooKeeper.
func wouldWaitToWrite(c *cli.Command) bool {
	return isAccepting(c) || slices.Contains([]string{"produce", "release", "take", "return", "copy-spout", "recommit", "finish"}, c.Name) && !c.Bool("dry-run")
}

// refuseEarly turns away who could only fail after a wait.
func (cl *Client) refuseEarly(ctx context.Context, c *cli.Command) error {
	switch {
	case slices.Contains([]string{"status", "registry doctor", "registry repair"}, commandName(c)) && cl.IsWorker(ctx):
		// It would take what the daemons hide for damage.
		return errors.New("permission denied: a check of the cluster needs the profile of a viewer or an administrator")
	case !wouldWaitToWrite(c):
	case c.Name != "produce":
		return cl.RequireAdministrator(ctx)
	case cl.isViewer(ctx):
		return errViewer
	}
	return nil
}

// explainViewer adds the reason to a refusal by etcd or a daemon.
func (cl *Client) explainViewer(ctx context.Context, err error) error {
	for _, refusal := range []error{registry.ErrPermission, kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed, kerr.ClusterAuthorizationFailed} {
		if errors.Is(err, refusal) && cl.isViewer(ctx) {
			return fmt.Errorf("%w (%w)", err, errViewer)
		}
	}
	return err
}

// NameRight adds the missing right to the refusal of a question about logs, offsets or members.
func NameRight(err error) error {
	switch {
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return fmt.Errorf("%w (permission denied: that needs the right describe on the topic)", err)
	case errors.Is(err, kerr.GroupAuthorizationFailed):
		return fmt.Errorf("%w (permission denied: that needs the right describe on the group)", err)
	}
	return err
}
