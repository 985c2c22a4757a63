package connect

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
)

var errViewer = errors.New("a viewer may only read, and gets no secrets; use the administrator's profile")

// isViewer reports whether etcd is known to hide its secrets from this process.
func (cl *Client) isViewer(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, CallLimit)
	defer cancel()
	key, _ := access.ReadKey(ctx, cl.Store, cl.Root)
	return key != nil && key.IsViewers()
}

// wouldWaitToWrite reports whether the command should turn a viewer away by itself. The servers would too, but
// only after it has waited for input, a daemon or the old ZooKeeper.
func wouldWaitToWrite(c *cli.Context) bool {
	return slices.Contains([]string{"produce", "release", "take", "return", "copy-spout", "recommit", "finish"}, c.Command.Name) && !c.Bool("dry-run")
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
