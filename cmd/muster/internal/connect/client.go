// Package connect opens the registry and the daemons for a command, limits its time, and audits it.
package connect

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/browse"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/internal/daemons"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// Flags are those of a command that prints.
func Flags(more ...cli.Flag) []cli.Flag {
	return append(append(more, output.Flag()), profile.RegistryFlags(profile.DefaultEndpoint)...)
}

// EtcdOptions returns the command's login for endpoints, a list with commas.
func EtcdOptions(c *cli.Command, endpoints string) (etcdclient.Options, error) {
	o := etcdclient.Options{User: c.String("etcd-user"), CACert: c.String("etcd-cacert"), Cert: c.String("etcd-cert"), Key: c.String("etcd-key")}
	for _, e := range strings.Split(endpoints, ",") {
		e = strings.TrimSpace(e)
		if e != "" {
			o.Endpoints = append(o.Endpoints, e)
		}
	}
	if file := c.String("etcd-password-file"); file != "" {
		o.PasswordFile = file // for a rotation
		var err error
		if o.Password, err = textfile.ReadPassword(file); err != nil {
			return o, fmt.Errorf("--etcd-password-file: %w", err)
		}
	}
	return o, nil
}

// Client is an open registry.
type Client struct {
	Dialer kafkaclient.Dialer // reaches the brokers
	Store  *etcdclient.Store
	Root   registry.Root
	Log    *slog.Logger

	Forwards []Forward // from --forward; the Store uses the first, and the Dialer none

	Repaired bool // the doctor has changed a key

	command     context.Context    // ends with the command, and has none of the limits of its calls
	login       etcdclient.Options // names the principal in audit records
	hidesGroups atomic.Bool        // a daemon has listed only the groups that this process may describe
}

// CallLimit bounds one call of a tool to the registry.
const CallLimit = 10 * time.Second

// NewLimit returns a context for a step with a time limit of its own, whatever the steps before it have used up.
func (cl *Client) NewLimit(limit time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(cl.command, limit)
}

// WithClient opens the registry for f, and tells the user if its root looks wrong.
func WithClient(ctx context.Context, c *cli.Command, f func(ctx context.Context, cl *Client) error) error {
	return Patience{}.WithClient(ctx, c, f)
}

// Patience says how a command waits for etcd at its start. The zero value is that of a tool.
type Patience struct {
	Unlimited bool              // see etcdclient.Options.Patient
	Waiting   func(cause error) // see etcdclient.Options.Waiting
}

// WithClient is the function of that name, with this patience.
func (p Patience) WithClient(ctx context.Context, c *cli.Command, f func(ctx context.Context, cl *Client) error) error {
	return p.withStore(ctx, c, func(ctx context.Context, cl *Client) error {
		empty, rootErr := cl.RootIsEmpty(ctx)
		if empty {
			output.Notice(c, "no cluster at --registry-root %s: use the same root as the daemons, or start one there", cl.Root)
		}
		err := f(ctx, cl)
		if errors.Is(rootErr, registry.ErrPermission) && errors.Is(err, registry.ErrPermission) {
			return fmt.Errorf("%w: check --registry-root %s and the user's role", err, cl.Root)
		}
		return err
	})
}

// RootIsEmpty reports whether the root has no cluster id, broker or topic. Groups do not
// count, because a consumer with the wrong root leaves one behind.
func (cl *Client) RootIsEmpty(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, CallLimit)
	defer cancel()
	for _, prefix := range []string{cl.Root.ClusterID(), cl.Root.Brokers(), cl.Root.Topics()} {
		res, err := cl.Store.Range(ctx, registry.RangeRequest{Key: prefix, Prefix: true, Limit: 1, KeysOnly: true})
		if err != nil || len(res.KVs) > 0 {
			return false, err
		}
	}
	return true, nil
}

// runsLong reports whether the command is one that people start along with the daemons.
func runsLong(c *cli.Command) bool {
	// status connects anew for each check, and restore waits for members and not for etcd.
	waits := c.IsSet("wait") && c.Name != "status" && c.Name != "restore"
	return waits || slices.Contains([]string{"agent", "consume", "produce", "run", "watch"}, c.Name)
}

// WithStore is WithClient for a command that needs no cluster at the root.
func WithStore(ctx context.Context, c *cli.Command, f func(ctx context.Context, cl *Client) error) error {
	return Patience{}.withStore(ctx, c, f)
}

func (p Patience) withStore(ctx context.Context, c *cli.Command, f func(ctx context.Context, cl *Client) error) error {
	log, err := output.Logger(c)
	if err != nil {
		return err
	}
	root, err := registry.ParseRoot(c.String("registry-root"))
	if err != nil {
		return cmdline.WrongUse("--registry-root: %w", err)
	}
	o, err := EtcdOptions(c, c.String("etcd-endpoints"))
	if err != nil {
		return err
	}
	forwards, err := applyForwards(c, &o)
	if err != nil {
		return err
	}
	o.Logger, o.FailFast = log, !runsLong(c)
	o.DialTimeout = etcdclient.BriefDialTimeout
	o.Patient = p.Unlimited
	o.Waiting = p.Waiting
	noticeExpiringProfile(c)
	store, err := etcdclient.Open(ctx, o)
	if err != nil {
		return explainForward(c, forwards, explainExpiry(c, err))
	}
	defer store.Close()
	cl := &Client{Store: store, Root: root, Log: log, Dialer: kafkaclient.NewDialer(store, root), Forwards: forwards, command: ctx, login: o}
	if err := cl.refuseEarly(ctx, c); err != nil {
		return err
	}
	if err := cl.refusePaddedGroups(ctx, c); err != nil {
		return err
	}
	err = cl.explainViewer(ctx, f(ctx, cl))
	cl.recordCommand(ctx, c, c.Args().Slice(), err)
	// What the command has printed may only call that daemon's part unknown.
	if other := kafkaclient.OtherCluster(cl.Dialer); other != nil && !errors.Is(err, kafkaclient.ErrOtherCluster) {
		err = errors.Join(err, other)
	}
	// A list that succeeds may also lack something, because daemons hide what they deny.
	if kafkaclient.LacksKey(cl.Dialer) && (err != nil || !runsLong(c)) {
		output.Notice(c, "%s; daemons refuse or hide the rest", kafkaclient.WithoutKey)
	} else if cl.hidesGroups.Load() {
		output.Notice(c, "other users' groups may be missing: %v", kafkaclient.ErrNoOverview)
	}
	return err
}

// WithTool is WithClient for a command that asks and prints: bounded in time.
func WithTool(ctx context.Context, c *cli.Command, f func(ctx context.Context, cl *Client) error) error {
	if err := output.Check(c); err != nil {
		return err
	}
	return WithinCallLimit(ctx, c, f)
}

// WithinCallLimit is WithTool for a command without --output.
func WithinCallLimit(ctx context.Context, c *cli.Command, f func(ctx context.Context, cl *Client) error) error {
	return WithClient(ctx, c, func(ctx context.Context, cl *Client) error {
		ctx, cancel := context.WithTimeout(ctx, CallLimit)
		defer cancel()
		return f(ctx, cl)
	})
}

// Warn prints what could not be read, beside what could.
func (cl *Client) Warn(bad []error) {
	for _, err := range bad {
		cl.Log.Warn("record skipped", "error", err)
	}
}

// Seeds returns the addresses of the live brokers, which may be none.
func (cl *Client) Seeds(ctx context.Context) ([]string, error) {
	seeds, bad, err := kafkaclient.Seeds(ctx, cl.Store, cl.Root)
	cl.Warn(bad)
	return seeds, err
}

// LongLimit bounds a command that moves many offsets.
const LongLimit = 10 * time.Minute

// WithLimit is WithTool for a command that takes longer.
func WithLimit(ctx context.Context, c *cli.Command, limit time.Duration, f func(ctx context.Context, cl *Client) error) error {
	if err := output.Check(c); err != nil {
		return err
	}
	return WithClient(ctx, c, func(ctx context.Context, cl *Client) error {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return cl.ExplainKafka(c, f(ctx, cl))
	})
}

// TableFlags are the Flags of a command that can print CSV.
func TableFlags(more ...cli.Flag) []cli.Flag {
	flags := Flags(more...)
	for _, f := range flags {
		if f, ok := f.(*cli.StringFlag); ok && f.Name == "output" {
			f.Usage = "table, wide, json, yaml or csv"
		}
	}
	return flags
}

// WithTable is WithTool for such a command.
func WithTable(ctx context.Context, c *cli.Command, f func(ctx context.Context, cl *Client) error) error {
	if err := output.Check(c, output.CSV); err != nil {
		return err
	}
	return WithinCallLimit(ctx, c, f)
}

// Tree returns the registry as a tree of paths.
func (cl *Client) Tree() browse.Registry { return browse.Registry{Store: cl.Store, Root: cl.Root} }

// MixedVersions returns a sentence if the live daemons run different versions, or else "".
func (cl *Client) MixedVersions(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, CallLimit)
	defer cancel()
	live, _, _ := registry.LiveBrokers(ctx, cl.Store, cl.Root) // the command's own reads report errors
	return daemons.DescribeVersions(live)
}
