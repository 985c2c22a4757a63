package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/pemfile"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

// A profile has the flags that lead to one cluster, and its cluster-name. Its file has the syntax of
// --config. If it also has PEM blocks, it is its own --etcd-cacert, --etcd-cert and --etcd-key.
type profile map[string]string

const profileSuffix = ".profile"

// profileFlags are the flags that a profile decides. It overrides their variables even if it leaves
// them out, because those may be meant for another cluster.
var profileFlags = []string{"etcd-endpoints", "registry-root", "etcd-user", "etcd-password-file", "etcd-cacert", "etcd-cert", "etcd-key"}

func profileFlag() cli.Flag {
	return &cli.StringFlag{Name: "profile", EnvVars: env("profile"),
		Usage: "`NAME|FILE` of the cluster's addresses and login, which override the environment; NAME stands for ~/.config/muster/NAME.profile"}
}

// profileOf returns the profile of a command, or nil.
func profileOf(c *cli.Context) profile {
	p, _ := c.App.Metadata["profile"].(profile)
	return p
}

// applyProfile puts the flags of the chosen profile before those of the command line, which so override them.
func (l *commandLine) applyProfile() (profile, error) {
	source := env("profile")[0]
	name := os.Getenv(source)
	for _, flag := range l.flags {
		if value, ok := strings.CutPrefix(flag, "--profile="); ok {
			source, name = "--profile", value
		}
	}
	if name == "" || findFlag(l.command, "profile") == nil {
		return nil, nil
	}
	p, err := readProfile(name)
	if err != nil {
		return nil, wrongUse("%s: %w", source, err)
	}
	var flags []string
	for _, flag := range profileFlags {
		flags = append(flags, "--"+flag+"="+p[flag])
	}
	l.flags = append(flags, l.flags...)
	return p, nil
}

// findProfile returns the file for a value of --profile.
func findProfile(name string) (string, error) {
	if strings.ContainsRune(name, filepath.Separator) || strings.HasSuffix(name, profileSuffix) {
		return name, nil
	}
	home, _ := os.UserHomeDir()
	dir := filepath.Join(cmp.Or(os.Getenv("XDG_CONFIG_HOME"), filepath.Join(cmp.Or(home, "/"), ".config")), programName)
	for _, file := range []string{filepath.Join(dir, name+profileSuffix), name} {
		if info, err := os.Stat(file); err == nil && !info.IsDir() {
			return file, nil
		}
	}
	var names []string
	entries, _ := os.ReadDir(dir) // it need not exist
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), profileSuffix); ok {
			names = append(names, name)
		}
	}
	if len(names) > 0 {
		return "", fmt.Errorf("no profile %.80q in %s, which has %s", name, dir, safetext.List(names, 10))
	}
	return "", fmt.Errorf("no profile %.80q: copy one to %s, or give the path of its file", name, filepath.Join(dir, name+profileSuffix))
}

func readProfile(name string) (profile, error) {
	file, err := findProfile(name)
	if err != nil {
		return nil, err
	}
	text, hasLogin, err := clusterdir.ReadSettings(file)
	if err != nil {
		return nil, err
	}
	p := profile{"cluster-name": strings.TrimSuffix(filepath.Base(file), profileSuffix), "registry-root": "/"}
	names := map[string]fileSetting{"cluster-name": {flag: "cluster-name"}}
	for _, flag := range profileFlags {
		names[flag] = fileSetting{flag: flag}
	}
	if hasLogin {
		for _, flag := range []string{"etcd-cacert", "etcd-cert", "etcd-key"} {
			p[flag] = file
		}
	}
	lines, problems := parseConfigFile(text, names)
	for _, l := range placeLines(lines, file) {
		p[l.flag] = l.value
	}
	if p["etcd-endpoints"] == "" { // the default would be another cluster
		return nil, fmt.Errorf("%s is not a profile, since it has no line etcd-endpoints=URL", file)
	}
	return p, configFileError(file, problems)
}

// clusterName returns the name of the profile's cluster, or nil if the command may address another.
func clusterName(c *cli.Context) *string {
	p := profileOf(c)
	if p == nil || c.String("etcd-endpoints") != p["etcd-endpoints"] || c.String("registry-root") != p["registry-root"] {
		return nil
	}
	return new(p["cluster-name"])
}

// noticeExpiringProfile warns of a certificate that no daemon watches.
func noticeExpiringProfile(c *cli.Context) {
	if profileOf(c) == nil {
		return
	}
	if pair, err := pemfile.Pair("--etcd", c.String("etcd-cert"), c.String("etcd-key")); err == nil { // the connection reports an error
		if what := pemfile.DescribeExpiry(pemfile.Chain(pair), time.Now()); what != "" {
			notice(c, "the profile's %s; get a new one from muster cluster renew", what)
		}
	}
}

var errViewer = errors.New("a viewer may only read, and gets no secrets; use the administrator's profile")

// isViewer reports whether etcd is known to hide its secrets from this process.
func (cl *client) isViewer(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	key, _ := access.ReadKey(ctx, cl.store, cl.root)
	return key != nil && key.IsViewers()
}

// wouldWaitToWrite reports whether the command should turn a viewer away by itself. The servers would too, but
// only after it has waited for input, a daemon or the old ZooKeeper.
func wouldWaitToWrite(c *cli.Context) bool {
	return slices.Contains([]string{"produce", "release", "take", "return", "copy-spout"}, c.Command.Name) && !c.Bool("dry-run")
}

// explainViewer adds the reason to a refusal by etcd or a daemon.
func (cl *client) explainViewer(ctx context.Context, err error) error {
	for _, refusal := range []error{registry.ErrPermission, kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed, kerr.ClusterAuthorizationFailed} {
		if errors.Is(err, refusal) && cl.isViewer(ctx) {
			return fmt.Errorf("%w (%w)", err, errViewer)
		}
	}
	return err
}
