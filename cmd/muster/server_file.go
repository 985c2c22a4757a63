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

// A fileLine is a line of the configuration file that sets something.
type fileLine struct {
	fileSetting
	number     int
	key, value string
}

// sets names the one value that the line sets. It is empty if the line adds to a list.
func (l fileLine) sets() string {
	switch l.flag {
	case "segment-bytes":
		return "segment.bytes"
	case "topic-config", "zookeeper-allow", "listen-allow", "listener", "listener-advertise":
		return l.topic
	}
	return l.flag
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
	lines, err := parseConfigFile(string(text), fileSettings(c.Command.Flags))
	if err == nil {
		err = applyConfigFile(c, lines)
	}
	if err != nil {
		return fmt.Errorf("%s %w", name, err)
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

func parseConfigFile(text string, names map[string]fileSetting) ([]fileLine, error) {
	var lines []fileLine
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.ContainsAny(line[:1], "#!;") {
			continue
		}
		key, raw, ok := strings.Cut(line, "=")
		if !ok {
			return nil, fmt.Errorf("line %d: unknown setting %.80q: want name=value", i+1, line)
		}
		key = strings.TrimSpace(key)
		s, ok := names[settingName(key)]
		if !ok {
			return nil, fmt.Errorf("line %d: unknown setting %.80q%s", i+1, key, settingAdvice(settingName(key), names))
		}
		lines = append(lines, fileLine{s, i + 1, key, plainValue(raw)})
	}
	return lines, nil
}

// applyConfigFile sets the flags from the lines that count, and warns of the others.
func applyConfigFile(c *cli.Context, lines []fileLine) error {
	givenTopicConfig := slices.Clone(c.StringSlice("topic-config"))
	lines = slices.DeleteFunc(lines, func(l fileLine) bool {
		return l.flag != "topic-config" && c.IsSet(l.flag) || l.topic == "segment.bytes" && c.IsSet("segment-bytes")
	})
	winners := winningLines(lines)
	var overridden []fileLine
	for _, l := range lines {
		var err error
		switch winner, single := winners[l.sets()]; {
		case !single || winner == l:
			err = l.apply(c)
		case winner.value == l.value && winner.unit == l.unit:
		case l.flag == "data-dir": // the wrong choice would start an empty daemon
			l, err = winner, fmt.Errorf("line %d names another directory; remove one of the lines", l.number)
		default:
			overridden = append(overridden, l)
		}
		if err != nil {
			return fmt.Errorf("line %d: %s=%.80q: %w", l.number, l.key, l.value, err)
		}
	}
	// These come last, so that they override only the topic settings that they name.
	for _, setting := range givenTopicConfig {
		if err := c.Set("topic-config", setting); err != nil {
			return err
		}
	}
	if log, err := logger(c); err == nil { // serverConfig reports the error
		for _, l := range overridden {
			log.Warn("line of the configuration file has no effect", "setting", l.key, "line", l.number, "overridden_by_line", winners[l.sets()].number)
		}
	}
	return nil
}

// winningLines returns the line that counts for each value. As in Kafka, that is the last
// of those with the finest unit.
func winningLines(lines []fileLine) map[string]fileLine {
	winners := map[string]fileLine{}
	for _, l := range lines {
		if before, seen := winners[l.sets()]; l.sets() != "" && (!seen || l.unit <= before.unit) {
			winners[l.sets()] = l
		}
	}
	return winners
}

// settingAdvice suggests a replacement for an unknown name.
func settingAdvice(name string, names map[string]fileSetting) string {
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
	return didYouMean("", closestNames(name, slices.Sorted(maps.Keys(names))))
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

func (l fileLine) apply(c *cli.Context) error {
	if l.topic != "" {
		return l.applyTopicDefault(c)
	}
	value := l.value
	if strings.HasSuffix(settingName(l.key), "listeners") {
		value = strings.TrimPrefix(value, "PLAINTEXT://")
		if strings.ContainsAny(value, ",/") {
			return errors.New("want a single PLAINTEXT://HOST:PORT; write each other listener as listener=NAME=PROTOCOL://HOST:PORT")
		}
	}
	err := c.Set(l.flag, value)
	if err == nil {
		return nil
	}
	switch c.Value(l.flag).(type) { // package flag says only "parse error"
	case bool:
		return errors.New("want true or false")
	case int64:
		return errors.New("want a whole number")
	case time.Duration:
		return errors.New("want a duration such as 6s")
	}
	return err
}

func (l fileLine) applyTopicDefault(c *cli.Context) error {
	value := l.value
	if l.unit != 0 {
		n, err := strconv.ParseInt(value, 10, 32)
		if err != nil {
			return errors.New("want a whole number")
		}
		value = strconv.FormatInt(max(n*l.unit, -1), 10)
	}
	if err := registry.ValidateTopicDefaults(map[string]string{l.topic: value}); err != nil {
		return err
	}
	return c.Set(l.flag, l.topic+"="+value)
}
