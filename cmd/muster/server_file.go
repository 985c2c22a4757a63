package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/textfile"
	"github.com/muster-io/muster/registry"
)

// maxConfigFile is far more than all settings with comments need.
const maxConfigFile = 16 << 20

// A fileSetting says what a name in the configuration file sets.
type fileSetting struct {
	flag  string
	topic string // the topic setting, if flag is topic-config
	unit  int64  // milliseconds per unit of the value; 0 if it needs no conversion
}

// fileSettings returns the names that a file may use: those of the flags, and Kafka's.
func fileSettings(flags []cli.Flag) map[string]fileSetting {
	names := map[string]fileSetting{
		"node-id":                   {flag: "broker-id"},
		"listeners":                 {flag: "listen"},
		"advertised-listeners":      {flag: "advertise"},
		"auto-create-topics-enable": {flag: "auto-create-topics"},
		"log-retention-minutes":     {"topic-config", "retention.ms", 60_000},
		"log-retention-hours":       {"topic-config", "retention.ms", 3_600_000},
		"log-roll-hours":            {"topic-config", "segment.ms", 3_600_000},
	}
	for s := range registry.TopicSettings() {
		if s.Synonym != "" {
			names[settingName(s.Synonym)] = fileSetting{flag: "topic-config", topic: s.Name}
		}
	}
	for _, flag := range flags {
		names[flag.Names()[0]] = fileSetting{flag: flag.Names()[0]}
	}
	delete(names, "config")
	return names
}

func settingName(key string) string {
	return strings.NewReplacer(".", "-", "_", "-").Replace(strings.ToLower(key))
}

// configFile applies the lines of a configuration file to a command's flags.
type configFile struct {
	c     *cli.Context
	names map[string]fileSetting
	lists map[string]bool  // the flags that each line adds to: lists that no flag or variable has set
	units map[string]int64 // of the topic settings seen under Kafka's names
}

// readConfigFile sets the flags that a file names and that neither the command line nor
// the environment has set.
func readConfigFile(c *cli.Context) error {
	name := c.String("config")
	if name == "" {
		return nil
	}
	text, err := readConfigText(name)
	if err != nil {
		return fmt.Errorf("--config: %w", err)
	}
	lists := map[string]bool{"topic-config": !c.IsSet("topic-config"), "zookeeper-allow": !c.IsSet("zookeeper-allow")}
	f := configFile{c, fileSettings(c.Command.Flags), lists, map[string]int64{}}
	for i, line := range strings.Split(string(text), "\n") {
		if line = strings.TrimSpace(line); line == "" || strings.ContainsAny(line[:1], "#!;") {
			continue
		}
		if err := f.applyLine(line); err != nil {
			return fmt.Errorf("%s line %d: %w", name, i+1, err)
		}
	}
	return nil
}

func readConfigText(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxConfigFile+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxConfigFile {
		return nil, fmt.Errorf("%s is larger than %d MiB", name, maxConfigFile>>20)
	}
	return textfile.Decode(data)
}

func (f *configFile) applyLine(line string) error {
	key, raw, ok := strings.Cut(line, "=")
	if !ok {
		return fmt.Errorf("unknown setting %.80q: want name=value", line)
	}
	key = strings.TrimSpace(key)
	name := settingName(key)
	s, ok := f.names[name]
	if !ok {
		return fmt.Errorf("unknown setting %.80q%s", key, f.advice(name))
	}
	if f.c.IsSet(s.flag) && !f.lists[s.flag] {
		return nil
	}
	value := plainValue(raw)
	if err := f.setValue(name, s, value); err != nil {
		return fmt.Errorf("%s=%.80q: %w", key, value, err)
	}
	return nil
}

// advice suggests a replacement for an unknown name.
func (f *configFile) advice(name string) string {
	if name == "log-dirs" || name == "log-dir" { // no synonym, or a copied file would make Muster write among Kafka's logs
		return ": use data-dir, with a directory that is not Kafka's"
	}
	if name == "zookeeper-connect" || name == "clientport" {
		return ": Muster needs no ZooKeeper; to serve ZooKeeper's clients, use zookeeper-listen=HOST:PORT"
	}
	if name == settingName(registry.SettingStore) {
		return ": it is a setting of one topic: use muster topics alter " + offsetsTopic + " --config " + registry.SettingStore + "=VALUE"
	}
	for s := range registry.TopicSettings() {
		if settingName(s.Name) == name {
			return ": use topic-config=" + s.Name + "=VALUE"
		}
	}
	return didYouMean("", closestNames(name, slices.Sorted(maps.Keys(f.names))))
}

var (
	quotedValue     = regexp.MustCompile(`^\s*(?:"([^"]*)"|'([^']*)')\s*(?:#.*)?$`)
	trailingComment = regexp.MustCompile(`\s#.*`)
)

// plainValue removes quotes and a trailing comment, unless they are part of the name of
// an existing file: a daemon must not leave its data directory for an empty one.
func plainValue(raw string) string {
	if _, err := os.Lstat(strings.TrimSpace(raw)); err == nil {
		return strings.TrimSpace(raw)
	}
	if m := quotedValue.FindStringSubmatch(raw); m != nil {
		return m[1] + m[2]
	}
	return strings.TrimSpace(trailingComment.ReplaceAllString(raw, ""))
}

func (f *configFile) setValue(name string, s fileSetting, value string) error {
	if s.topic != "" {
		return f.setTopicDefault(s, value)
	}
	if strings.HasSuffix(name, "listeners") {
		value = strings.TrimPrefix(value, "PLAINTEXT://")
		if strings.ContainsAny(value, ",/") {
			return errors.New("want a single PLAINTEXT://HOST:PORT")
		}
	}
	err := f.c.Set(s.flag, value)
	if err == nil {
		return nil
	}
	switch f.c.Value(s.flag).(type) { // package flag says only "parse error"
	case bool:
		return errors.New("want true or false")
	case int, int64:
		return errors.New("want a whole number")
	case time.Duration:
		return errors.New("want a duration such as 6s")
	}
	return err
}

// setTopicDefault lets the finest unit win, as Kafka does, and otherwise the first line.
func (f *configFile) setTopicDefault(s fileSetting, value string) error {
	if unit, seen := f.units[s.topic]; seen && unit <= s.unit || s.topic == "segment.bytes" && f.c.IsSet("segment-bytes") {
		return nil
	}
	f.units[s.topic] = s.unit
	if s.unit != 0 {
		n, err := strconv.ParseInt(value, 10, 32)
		if err != nil {
			return errors.New("want a whole number")
		}
		value = strconv.FormatInt(max(n*s.unit, -1), 10)
	}
	if err := registry.ValidateTopicDefaults(map[string]string{s.topic: value}); err != nil {
		return err
	}
	return f.c.Set(s.flag, s.topic+"="+value)
}
