package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/configfile"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/base/settingsfile"
	"github.com/muster-io/muster/registry"
)

func withConfigFile(ctx context.Context, c *cli.Command) (context.Context, error) {
	if err := settings.CheckTopicDefaults(c.StringSlice("topic-config")); err != nil {
		return ctx, err
	}
	return ctx, readConfigFile(c)
}

// readConfigFile sets the flags that a file names and that neither the command line nor
// the environment has set.
func readConfigFile(c *cli.Command) error {
	name := c.String("config")
	if name == "" {
		return refuseIgnoredConfig(c)
	}
	givenDataDir := c.IsSet("data-dir")
	text, hasLogin, err := clusterdir.ReadSettings(name)
	if err != nil {
		return fmt.Errorf("--config: %w", err)
	}
	if hasLogin { // the list of unknown lines would print a key
		return fmt.Errorf("--config: %s has a certificate or key; want a node's %s, and give a profile to --profile", name, clusterdir.Config)
	}
	lines, unknown := configfile.Parse(text, configfile.Settings(c.Flags))
	unusable, err := applyConfigFile(c, configfile.PlaceLines(lines, name))
	if err := cmp.Or(configfile.Error(name, append(unknown, unusable...)), err); err != nil || givenDataDir {
		return err
	}
	return useUnitsDataDir(c, name)
}

// unitSettings is the EnvironmentFile of the systemd unit.
const unitSettings = "/etc/muster/muster.env"

func hasRun(c *cli.Command) bool {
	_, err := os.Stat(filepath.Join(c.String("data-dir"), "muster.json"))
	return !errors.Is(err, fs.ErrNotExist)
}

// useUnitsDataDir makes a file of settings stand for the same data directory in a shell as under systemd.
func useUnitsDataDir(c *cli.Command, config string) error {
	env, _, err := settingsfile.Read(filepath.Join(filepath.Dir(config), filepath.Base(unitSettings)))
	if errors.Is(err, fs.ErrNotExist) || hasRun(c) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("look for the unit's data directory: %w; or set --data-dir", err)
	}
	// The package's file names no settings, and is replaced before the first start.
	ofUnit, _ := os.Stat(cmp.Or(env["muster-config"], config))
	given, _ := os.Stat(config)
	if dir := env["muster-data-dir"]; dir != "" && os.SameFile(ofUnit, given) {
		return c.Set("data-dir", dir)
	}
	return nil
}

// refuseIgnoredConfig keeps the unit from founding an open cluster beside a node's folder.
func refuseIgnoredConfig(c *cli.Command) error {
	dir := os.Getenv("CONFIGURATION_DIRECTORY") // from systemd
	config := filepath.Join(dir, clusterdir.Config)
	if _, err := os.Stat(config); dir == "" || err != nil || hasRun(c) || c.IsSet("etcd-initial-cluster") {
		return nil
	}
	return fmt.Errorf("this first start would ignore %s: remove that file, or use it with: cp /usr/share/muster/muster.env %s", config, dir)
}

// applyConfigFile sets the flags from the lines that count, and warns of the others.
func applyConfigFile(c *cli.Command, lines []configfile.Line) (problems []configfile.Problem, err error) {
	givenTopicConfig := slices.Clone(c.StringSlice("topic-config"))
	lines = slices.DeleteFunc(lines, func(l configfile.Line) bool {
		return l.Flag != "topic-config" && c.IsSet(l.Flag) || l.Topic == "segment.bytes" && c.IsSet("segment-bytes")
	})
	winners := configfile.WinningLines(lines)
	var overridden []configfile.Line
	for _, l := range lines {
		var err error
		switch winner, single := winners[l.Sets()]; {
		case !single || winner == l:
			err = applyLine(c, l)
		case winner.Value == l.Value && winner.Unit == l.Unit:
		case l.Flag == "data-dir": // the wrong choice would start an empty daemon
			l, err = winner, fmt.Errorf("line %d names another directory; remove one of the lines", l.Number)
		default:
			overridden = append(overridden, l)
		}
		if err != nil {
			problems = append(problems, configfile.Problem{Number: l.Number, Err: fmt.Errorf("%s=%.80q: %w", l.Key, l.Value, err)})
		}
	}
	// These come last, so that they override only the topic settings that they name.
	for _, setting := range givenTopicConfig {
		if err := c.Set("topic-config", setting); err != nil {
			return problems, err
		}
	}
	if log, err := output.Logger(c); err == nil { // Config reports the error
		for _, l := range overridden {
			log.Warn("line of the configuration file has no effect", "setting", l.Key, "line", l.Number, "overridden_by_line", winners[l.Sets()].Number)
		}
	}
	return problems, nil
}

func applyLine(c *cli.Command, l configfile.Line) error {
	if l.Topic != "" {
		return applyTopicDefault(c, l)
	}
	value := l.Value
	// The syntax alone decides what a line means. But a daemon must not leave its data or its backups for an empty directory.
	if _, missing := os.Lstat(l.Written); missing == nil && l.Written != value {
		return fmt.Errorf("the path %.200q exists, but the line does not mean it: put the path that you mean in quotes", l.Written)
	}
	if strings.HasSuffix(settingsfile.Name(l.Key), "listeners") {
		value = strings.TrimPrefix(value, "PLAINTEXT://")
		if strings.Contains(value, "CONTROLLER://") {
			return errors.New("want a single PLAINTEXT://HOST:PORT; leave out CONTROLLER, because etcd does that job")
		}
		if strings.ContainsAny(value, ",/") {
			return errors.New("want a single PLAINTEXT://HOST:PORT; write each other listener as listener=NAME=PROTOCOL://HOST:PORT")
		}
	}
	err := c.Set(l.Flag, value)
	if err == nil {
		return checkValue(c, l, value)
	}
	switch c.Value(l.Flag).(type) { // package flag says only "parse error"
	case bool:
		return errors.New("want true or false")
	case int64:
		return errors.New("want a whole number")
	case time.Duration:
		return errors.New("want a duration such as 6s")
	}
	return err
}

// checkValue finds what is wrong with a value by itself, while its line is still known.
func checkValue(c *cli.Command, l configfile.Line, value string) (err error) {
	switch l.Flag {
	case "topic-config": // a list, in which later lines override this one
		_, err = settings.TopicDefaults([]string{value})
	case "zookeeper-allow", "listen-allow":
		_, err = settings.ParseNetworks(l.Flag, []string{value})
	case "listener", "listener-advertise":
	default:
		err = settings.Read(c, slices.DeleteFunc(new(broker.Config).Settings(), func(s broker.Setting) bool { return s.Flag != l.Flag }))
	}
	return err
}

func applyTopicDefault(c *cli.Command, l configfile.Line) error {
	value := l.Value
	if l.Unit != 0 {
		n, err := strconv.ParseInt(value, 10, 32)
		if err != nil {
			return errors.New("want a whole number")
		}
		value = strconv.FormatInt(max(n*l.Unit, -1), 10)
	}
	if err := registry.ValidateTopicDefaults(map[string]string{l.Topic: value}); err != nil {
		return err
	}
	return c.Set(l.Flag, l.Topic+"="+value)
}
