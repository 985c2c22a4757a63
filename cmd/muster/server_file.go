package main

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/internal/textfile"
	"github.com/muster-io/muster/registry"
)

// shownProblems is how many lines of the file an error names.
const shownProblems = 200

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
	text, hasLogin, err := clusterdir.ReadSettings(name)
	if err != nil {
		return fmt.Errorf("--config: %w", err)
	}
	if hasLogin { // the list of unknown lines would print a key
		return fmt.Errorf("--config: %s has a certificate or key; want a node's %s, and give a profile to --profile", name, clusterdir.Config)
	}
	lines, unknown := parseConfigFile(text, fileSettings(c.Command.Flags))
	unusable, err := applyConfigFile(c, placeLines(lines, name))
	return cmp.Or(configFileError(name, append(unknown, unusable...)), err)
}

// placeLines expands ${config.dir}. Other relative paths begin at the working directory.
func placeLines(lines []fileLine, file string) []fileLine {
	for i, l := range lines {
		if rest, ok := strings.CutPrefix(l.value, clusterdir.Here); ok {
			lines[i].value = filepath.Join(filepath.Dir(file), rest)
		}
	}
	return lines
}

// A lineProblem is the reason why a line of the configuration file is refused.
type lineProblem struct {
	number int
	err    error
}

// configFileError tells all problems at once, so that a file from Kafka needs one round of edits.
func configFileError(name string, problems []lineProblem) error {
	slices.SortFunc(problems, func(a, b lineProblem) int { return a.number - b.number })
	var lines []string
	for _, p := range problems[:min(len(problems), shownProblems)] {
		lines = append(lines, fmt.Sprintf("line %d: %v", p.number, p.err))
	}
	switch len(problems) {
	case 0:
		return nil
	case 1:
		return fmt.Errorf("%s %s", name, lines[0])
	}
	return fmt.Errorf("%s has %d lines that Muster cannot use:\n%s", name, len(problems), safetext.More(strings.Join(lines, "\n"), len(problems)-len(lines)))
}

func parseConfigFile(text string, names map[string]fileSetting) (lines []fileLine, problems []lineProblem) {
	for _, p := range textfile.Properties(text, func(line, next textfile.Property) bool { return endsInOwnBackslash(line, next, names) }) {
		key, _ := textfile.Unescape(p.Key) // a bad escape makes it unknown
		s, known := names[settingName(key)]
		if !known {
			var advice string
			if len(problems) < shownProblems { // the search for a similar name is slow
				advice = settingAdvice(settingName(safetext.Clip(key, 80)), names)
			}
			problems = append(problems, lineProblem{p.Line, fmt.Errorf("unknown setting %.80q%s", key, advice)})
			continue
		}
		value, err := plainValue(p.Value, s)
		if err != nil {
			problems = append(problems, lineProblem{p.Line, fmt.Errorf("%s: %w", key, err)})
			continue
		}
		lines = append(lines, fileLine{s, p.Line, key, value})
	}
	return lines, problems
}

// applyConfigFile sets the flags from the lines that count, and warns of the others.
func applyConfigFile(c *cli.Context, lines []fileLine) (problems []lineProblem, err error) {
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
			problems = append(problems, lineProblem{l.number, fmt.Errorf("%s=%.80q: %w", l.key, l.value, err)})
		}
	}
	// These come last, so that they override only the topic settings that they name.
	for _, setting := range givenTopicConfig {
		if err := c.Set("topic-config", setting); err != nil {
			return problems, err
		}
	}
	if log, err := logger(c); err == nil { // serverConfig reports the error
		for _, l := range overridden {
			log.Warn("line of the configuration file has no effect", "setting", l.key, "line", l.number, "overridden_by_line", winners[l.sets()].number)
		}
	}
	return problems, nil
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

func (l fileLine) apply(c *cli.Context) error {
	if l.topic != "" {
		return l.applyTopicDefault(c)
	}
	value := l.value
	if strings.HasSuffix(settingName(l.key), "listeners") {
		value = strings.TrimPrefix(value, "PLAINTEXT://")
		if strings.Contains(value, "CONTROLLER://") {
			return errors.New("want a single PLAINTEXT://HOST:PORT; leave out CONTROLLER, because etcd does that job")
		}
		if strings.ContainsAny(value, ",/") {
			return errors.New("want a single PLAINTEXT://HOST:PORT; write each other listener as listener=NAME=PROTOCOL://HOST:PORT")
		}
	}
	err := c.Set(l.flag, value)
	if err == nil {
		return l.checkValue(c, value)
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

// checkValue finds what is wrong with a value by itself, while its line is still known.
func (l fileLine) checkValue(c *cli.Context, value string) (err error) {
	switch l.flag {
	case "topic-config": // a list, in which later lines override this one
		_, err = topicDefaults([]string{value})
	case "zookeeper-allow", "listen-allow":
		_, err = parseNetworks(l.flag, []string{value})
	case "listener", "listener-advertise":
	default:
		err = readSettings(c, slices.DeleteFunc(new(broker.Config).Settings(), func(s broker.Setting) bool { return s.Flag != l.flag }))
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
