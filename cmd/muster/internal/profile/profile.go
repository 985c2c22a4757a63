// Package profile decides which cluster a command addresses, from a profile, flags and the
// environment.
package profile

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/configfile"
	"github.com/muster-io/muster/internal/base/safetext"
)

// A Profile has the flags that lead to one cluster, and its cluster-name. Its file has the syntax of
// --config. If it also has PEM blocks, it is its own --etcd-cacert, --etcd-cert and --etcd-key.
type Profile map[string]string

const profileSuffix = ".profile"

// profileFlags are the flags that a profile decides. It overrides their variables even if it leaves
// them out, because those may be meant for another cluster.
var profileFlags = []string{"etcd-endpoints", "registry-root", "etcd-user", "etcd-password-file", "etcd-cacert", "etcd-cert", "etcd-key"}

func profileFlag() cli.Flag {
	return &cli.StringFlag{Name: "profile", Sources: cli.EnvVars(cmdline.Env("profile")),
		Usage: "`NAME|FILE` of the cluster's addresses and login, which override the environment; NAME stands for ~/.config/muster/NAME.profile"}
}

// Of returns the profile of a command, or nil.
func Of(c *cli.Command) Profile {
	p, _ := c.Metadata["profile"].(Profile)
	return p
}

// Apply puts the flags of the chosen profile before those of the command line, which so override them.
func Apply(l *cmdline.Line) (Profile, error) {
	source := cmdline.Env("profile")
	name := os.Getenv(source)
	for _, flag := range l.Flags {
		if value, ok := strings.CutPrefix(flag, "--profile="); ok {
			source, name = "--profile", value
		}
	}
	if cmdline.FindFlag(l.Command, "profile") == nil {
		return nil, nil
	}
	if dir := clusterDir(l); name == "" && dir != "" {
		source, name = "--dir", clusterdir.Login(dir)
		l.Flags = append(l.Flags, "--profile="+name)
	}
	if name == "" {
		return nil, nil
	}
	p, err := readProfile(name)
	if err != nil {
		return nil, cmdline.WrongUse("%s: %w", source, err)
	}
	if dir := clusterDir(l); dir != "" && clusterdir.IsForeign(dir, p["etcd-cacert"]) {
		return nil, cmdline.WrongUse("%s: %s is outdated, or of another cluster than --dir %s: add --profile %s", source, name, dir, safetext.ShellWord(clusterdir.Login(dir)))
	}
	var flags []string
	for _, flag := range profileFlags {
		flags = append(flags, "--"+flag+"="+p[flag])
	}
	l.Flags = append(flags, l.Flags...)
	return p, nil
}

// RereadEndpoints takes the endpoints that the profile has now, unless the command line has overridden
// them. A file that cannot be read changes nothing, because it may be half written.
func RereadEndpoints(c *cli.Command) {
	const flag = "etcd-endpoints"
	p := Of(c)
	if p == nil || c.String(flag) != p[flag] {
		return
	}
	if now, err := readProfile(c.String("profile")); err == nil && c.Set(flag, now[flag]) == nil {
		p[flag] = now[flag]
	}
}

// clusterDir returns the --dir of a line, unless the line names an etcd.
func clusterDir(l *cmdline.Line) (dir string) {
	for _, flag := range l.Flags {
		if strings.HasPrefix(flag, "--etcd-endpoints=") {
			return ""
		}
		if value, ok := strings.CutPrefix(flag, "--dir="); ok {
			dir = value
		}
	}
	return dir
}

// directory returns where profiles are found by name.
func directory() string {
	home, _ := os.UserHomeDir()
	return filepath.Join(cmp.Or(os.Getenv("XDG_CONFIG_HOME"), filepath.Join(cmp.Or(home, "/"), ".config")), cmdline.ProgramName)
}

// Names returns the names of the user's profiles.
func Names() (names []string) {
	entries, _ := os.ReadDir(directory()) // it need not exist
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), profileSuffix); ok {
			names = append(names, name)
		}
	}
	return names
}

// findProfile returns the file for a value of --profile.
func findProfile(name string) (string, error) {
	if strings.ContainsRune(name, filepath.Separator) || strings.HasSuffix(name, profileSuffix) {
		return name, nil
	}
	dir := directory()
	for _, file := range []string{filepath.Join(dir, name+profileSuffix), name} {
		if info, err := os.Stat(file); err == nil && !info.IsDir() {
			return file, nil
		}
	}
	if names := Names(); len(names) > 0 {
		return "", fmt.Errorf("no profile %.80q in %s, which has %s", name, dir, safetext.List(names, 10))
	}
	return "", fmt.Errorf("no profile %.80q: copy one to %s, or give the path of its file", name, filepath.Join(dir, name+profileSuffix))
}

func readProfile(name string) (Profile, error) {
	file, err := findProfile(name)
	if err != nil {
		return nil, err
	}
	text, hasLogin, err := clusterdir.ReadSettings(file)
	if err != nil {
		return nil, err
	}
	p := Profile{"cluster-name": strings.TrimSuffix(filepath.Base(file), profileSuffix), "registry-root": "/"}
	names := map[string]configfile.Setting{"cluster-name": {Flag: "cluster-name"}}
	for _, flag := range profileFlags {
		names[flag] = configfile.Setting{Flag: flag}
	}
	if hasLogin {
		for _, flag := range []string{"etcd-cacert", "etcd-cert", "etcd-key"} {
			p[flag] = file
		}
	}
	lines, problems := configfile.Parse(text, names)
	for _, l := range configfile.PlaceLines(lines, file) {
		p[l.Flag] = l.Value
	}
	if p["etcd-endpoints"] == "" { // the default would be another cluster
		return nil, fmt.Errorf("%s is not a profile, since it has no line etcd-endpoints=URL", file)
	}
	return p, configfile.Error(file, problems)
}

// ClusterName returns the name of the profile's cluster, or nil if the command may address another.
func ClusterName(c *cli.Command) *string {
	p := Of(c)
	if p == nil || c.String("etcd-endpoints") != p["etcd-endpoints"] || c.String("registry-root") != p["registry-root"] {
		return nil
	}
	return new(p["cluster-name"])
}
