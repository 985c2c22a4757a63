package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/observe/advice"
	"github.com/muster-io/muster/internal/textfile"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
)

// env is the environment variable of a flag.
func env(flag string) []string {
	return []string{"MUSTER_" + strings.ToUpper(strings.ReplaceAll(strings.ReplaceAll(flag, "-", "_"), ".", "_"))}
}

// The flags by which every client command finds the registry.
func registryFlags(endpoints string) []cli.Flag {
	flags := []cli.Flag{
		&cli.StringFlag{Name: "etcd-user", EnvVars: env("etcd-user"), Usage: "user name for etcd"},
		&cli.StringFlag{Name: "etcd-password-file", EnvVars: env("etcd-password-file"), Usage: "file with the password for etcd"},
		&cli.StringFlag{Name: "etcd-cacert", EnvVars: env("etcd-cacert"), Usage: "PEM file of the CA that signed etcd's certificate; the embedded etcd verifies clients and peers with it"},
		&cli.StringFlag{Name: "etcd-cert", EnvVars: env("etcd-cert"), Usage: "PEM file of the client certificate for etcd; the embedded etcd also uses it as its server certificate"},
		&cli.StringFlag{Name: "etcd-key", EnvVars: env("etcd-key"), Usage: "PEM file of the private key for --etcd-cert"},
		&cli.StringFlag{Name: "registry-root", EnvVars: env("registry-root"), Value: "/", Usage: "path prefix of all keys in etcd"},
	}
	if endpoints != "" {
		flags = append([]cli.Flag{profileFlag(), &cli.StringFlag{Name: "etcd-endpoints", EnvVars: env("etcd-endpoints"), Value: endpoints,
			Usage: "`URL,…` of etcd; one is enough, the other members are learned from it"}}, flags...)
	}
	return append(flags, logFlag())
}

func logFlag() cli.Flag {
	return &cli.StringFlag{Name: "log-level", EnvVars: env("log-level"), Value: "info", Usage: "lowest level logged to stderr: debug, info, warn or error"}
}

func outputFlag() cli.Flag {
	return &cli.StringFlag{Name: "output", Aliases: []string{"o"}, EnvVars: env("output"), Value: "table", Usage: "table, wide, json or yaml"}
}

// clientFlags are those of a command that prints.
func clientFlags(more ...cli.Flag) []cli.Flag {
	return append(append(more, outputFlag()), registryFlags(defaultEndpoint)...)
}

const defaultEndpoint = advice.DefaultEndpoint

func logger(c *cli.Context) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(c.String("log-level"))); err != nil {
		return nil, wrongUse("--log-level %q: want debug, info, warn or error", c.String("log-level"))
	}
	// Routine log lines would describe a group that does not exist, or bury the records.
	if c.Command.Name == "consume" && !c.IsSet("log-level") && (!c.IsSet("group") || isTerminal(c.App.Writer) && isTerminal(c.App.ErrWriter)) {
		level = slog.LevelWarn
	}
	return slog.New(slog.NewTextHandler(c.App.ErrWriter, &slog.HandlerOptions{Level: level, ReplaceAttr: completeLog(commandsOf(c))})), nil
}

func etcdOptions(c *cli.Context, endpoints string) (etcd.Options, error) {
	o := etcd.Options{User: c.String("etcd-user"), CACert: c.String("etcd-cacert"), Cert: c.String("etcd-cert"), Key: c.String("etcd-key")}
	for _, e := range strings.Split(endpoints, ",") {
		e = strings.TrimSpace(e)
		if e != "" {
			o.Endpoints = append(o.Endpoints, e)
		}
	}
	if file := c.String("etcd-password-file"); file != "" {
		var err error
		if o.Password, err = textfile.ReadPassword(file); err != nil {
			return o, fmt.Errorf("--etcd-password-file: %w", err)
		}
	}
	return o, nil
}

// client is an open registry.
type client struct {
	dialer kafkaclient.Dialer // reaches the brokers
	store  *etcd.Store
	root   registry.Root
	log    *slog.Logger

	repaired bool // the doctor has changed a key
}

// callLimit bounds one call of a tool to the registry.
const callLimit = 10 * time.Second

// withClient opens the registry for f, and tells the user if its root looks wrong.
func withClient(c *cli.Context, f func(ctx context.Context, cl *client) error) error {
	return withStore(c, func(ctx context.Context, cl *client) error {
		empty, rootErr := cl.rootIsEmpty(ctx)
		if empty {
			notice(c, "no cluster at --registry-root %s: use the same root as the daemons, or start one there", cl.root)
		}
		err := f(ctx, cl)
		if errors.Is(rootErr, registry.ErrPermission) && errors.Is(err, registry.ErrPermission) {
			return fmt.Errorf("%w: check --registry-root %s and the user's role", err, cl.root)
		}
		return err
	})
}

// rootIsEmpty reports whether the root has no cluster id, broker or topic. Groups do not
// count, because a consumer with the wrong root leaves one behind.
func (cl *client) rootIsEmpty(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	for _, prefix := range []string{cl.root.ClusterID(), cl.root.Brokers(), cl.root.Topics()} {
		res, err := cl.store.Range(ctx, registry.RangeRequest{Key: prefix, Prefix: true, Limit: 1, KeysOnly: true})
		if err != nil || len(res.KVs) > 0 {
			return false, err
		}
	}
	return true, nil
}

// runsLong reports whether the command is one that people start along with the daemons.
func runsLong(c *cli.Context) bool {
	return slices.Contains([]string{"consume", "produce", "run", "watch"}, c.Command.Name) || c.IsSet("wait")
}

// withStore is withClient for a command that needs no cluster at the root.
func withStore(c *cli.Context, f func(ctx context.Context, cl *client) error) error {
	log, err := logger(c)
	if err != nil {
		return err
	}
	root, err := registry.ParseRoot(c.String("registry-root"))
	if err != nil {
		return wrongUse("--registry-root: %w", err)
	}
	o, err := etcdOptions(c, c.String("etcd-endpoints"))
	if err != nil {
		return err
	}
	o.Logger, o.FailFast = log, !runsLong(c)
	noticeExpiringProfile(c)
	store, err := etcd.Open(c.Context, o)
	if err != nil {
		return err
	}
	defer store.Close()
	cl := &client{store: store, root: root, log: log, dialer: kafkaclient.NewDialer(store, root)}
	if wouldWaitToWrite(c) && cl.isViewer(c.Context) {
		return errViewer
	}
	err = cl.explainViewer(c.Context, f(c.Context, cl))
	cl.recordCommand(c, o, err)
	// What the command has printed may only call that daemon's part unknown.
	if other := kafkaclient.OtherCluster(cl.dialer); other != nil && !errors.Is(err, kafkaclient.ErrOtherCluster) {
		err = errors.Join(err, other)
	}
	// A list that succeeds may also lack something, because daemons hide what they deny.
	if kafkaclient.LacksKey(cl.dialer) && (err != nil || !runsLong(c)) {
		notice(c, "%s; daemons refuse or hide the rest", kafkaclient.WithoutKey)
	}
	return err
}

// withTool is withClient for a command that asks and prints: bounded in time.
func withTool(c *cli.Context, f func(ctx context.Context, cl *client) error) error {
	if err := checkOutput(c); err != nil {
		return err
	}
	return withinCallLimit(c, f)
}

func withinCallLimit(c *cli.Context, f func(ctx context.Context, cl *client) error) error {
	return withClient(c, func(ctx context.Context, cl *client) error {
		ctx, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		return f(ctx, cl)
	})
}

// warn prints what could not be read, beside what could.
func (cl *client) warn(bad []error) {
	for _, err := range bad {
		cl.log.Warn("record skipped", "error", err)
	}
}

// seeds returns the addresses of the live brokers, which may be none.
func (cl *client) seeds(ctx context.Context) ([]string, error) {
	seeds, bad, err := kafkaclient.Seeds(ctx, cl.store, cl.root)
	cl.warn(bad)
	return seeds, err
}
