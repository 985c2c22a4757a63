package accessclient

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// defaultWait outlasts the session of a daemon that was killed, and an election in etcd.
const defaultWait = 15 * time.Second

// WaitFlag is the flag --wait of the commands that change users, profiles, ACLs or the cluster key.
func WaitFlag() cli.Flag {
	return &cli.DurationFlag{Name: "wait", Value: defaultWait,
		Usage: "how long to wait until the daemons have applied the change, or 0; the exit status is 1 if one that may be running does not confirm a loss of rights"}
}

// CheckWait is called before anything is changed.
func CheckWait(c *cli.Command) error {
	if wait := c.Duration("wait"); wait < 0 {
		return cmdline.WrongUse("--wait %s: want 0 or more", wait)
	}
	return nil
}

// An Effect says what a change does to the rights of clients.
type Effect bool

// The effects. A change that may do both Revokes.
const (
	Grants  Effect = false
	Revokes Effect = true
)

// Change is With for a command that has WaitFlag. f makes the change and prints it.
func Change(ctx context.Context, c *cli.Command, f func(ctx context.Context, cl *Client) (Effect, error)) error {
	if err := CheckWait(c); err != nil {
		return err
	}
	return With(ctx, c, func(ctx context.Context, cl *Client) error {
		effect, err := f(ctx, cl)
		if err != nil {
			return err
		}
		return cl.Finish(c, effect)
	})
}

// Finish waits for the daemons after a change. After a revocation it also replaces a cluster key that a former
// profile could read. It does so only then, because a daemon that lags would show that profile the new key.
func (cl *Client) Finish(c *cli.Command, effect Effect) error {
	if effect == Grants {
		return cl.AwaitDaemons(c, Grants)
	}
	exposed, err := cl.readExposure()
	if err != nil {
		return fmt.Errorf("the change is stored, but not confirmed: %w; repeat this command, with another login if it has ended yours", err)
	}
	switch err := cl.AwaitDaemons(c, Revokes); {
	case exposed == nil:
		return err
	case err != nil:
		return fmt.Errorf("%w; the cluster key, which a former super user may know, is not replaced yet", err)
	case c.Duration("wait") == 0:
		output.Notice(c, "a former super user may know the cluster key; to replace it, repeat this command without --wait 0, or run: muster registry rotate-key")
		return nil
	}
	if _, err := cl.replaceKey(exposed); err != nil {
		return fmt.Errorf("%w; repeat this command", err)
	}
	output.Notice(c, "replaced the cluster key, because the profile of a super user has ended since the last replacement; its holder can also have changed users or ACLs, so review them if you distrust it")
	return cl.AwaitDaemons(c, Revokes)
}

// ReplaceKey replaces the cluster key, and returns the revision. Call AwaitDaemons afterwards.
func (cl *Client) ReplaceKey(c *cli.Command) (int64, error) {
	exposed, err := cl.readExposure()
	if err == nil && exposed != nil {
		err = cl.AwaitDaemons(c, Revokes)
	}
	if err != nil {
		return 0, fmt.Errorf("the cluster key is not replaced, since a former super user might get the new one: %w", err)
	}
	return cl.replaceKey(exposed)
}

func (cl *Client) readExposure() (*registry.KV, error) {
	ctx, cancel := cl.NewLimit(connect.CallLimit)
	defer cancel()
	kv, _, err := registry.GetKey(ctx, cl.Client.Store, access.KeyExposedPath(cl.Root))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", access.KeyExposedPath(cl.Root), err)
	}
	return kv, nil
}

func (cl *Client) replaceKey(exposed *registry.KV) (int64, error) {
	ctx, cancel := cl.NewLimit(connect.CallLimit)
	defer cancel()
	return access.ReplaceKey(ctx, cl.Client.Store, cl.Root, exposed)
}

// AwaitDaemons waits as --wait says until the daemons have applied all changes so far. It fails only after a revocation.
func (cl *Client) AwaitDaemons(c *cli.Command, effect Effect) error {
	limit := c.Duration("wait")
	if limit == 0 {
		return nil
	}
	ctx, cancel := cl.NewLimit(max(limit, limit+connect.CallLimit)) // the sum may overflow
	defer cancel()
	wait := daemons.AccessWait{Store: cl.Client.Store, Root: cl.Root, ForAway: effect == Revokes}
	if len(cl.Forwards) == 0 { // outside the cluster's network, a daemon's address may be that of another machine
		wait.Dial = new(net.Dialer).DialContext
	}
	lag, err := wait.Await(ctx, time.Now().Add(limit))
	var causes []string
	if len(lag.Registered) > 0 {
		causes = append(causes, fmt.Sprintf("daemon %s has not confirmed it within %s", safetext.Ranges(lag.Registered), limit))
	}
	if len(lag.Away) > 0 {
		causes = append(causes, fmt.Sprintf("daemon %s has no session with etcd, and may be running with the old rights", safetext.Ranges(lag.Away)))
	}
	if err != nil {
		causes = append(causes, fmt.Sprintf("it is unknown whether the daemons have it: %v", err))
	}
	if causes == nil {
		return nil
	}
	text := "the change is stored, but " + strings.Join(causes, ", and ")
	if effect == Grants {
		output.Notice(c, "%s", text)
		return nil
	}
	return errors.New(text + "; reconnect or stop that daemon, and repeat this command; if you know that it has stopped, add --wait 0")
}

// BeginRevocation is called before something is taken away, so that a repeat of the command succeeds.
func (cl *Client) BeginRevocation(ctx context.Context, r access.Revocation) error {
	if err := cl.Remember(ctx, r); !errors.Is(err, etcdclient.ErrNoSpace) { // a full etcd still takes deletions
		return err
	}
	return nil
}

// UnlessRepeated returns nil if the command has found nothing to take away because it has run before, and else missing.
func (cl *Client) UnlessRepeated(ctx context.Context, r access.Revocation, missing error) error {
	repeated, err := cl.Remembers(ctx, r)
	if repeated {
		return nil
	}
	return errors.Join(missing, err)
}
