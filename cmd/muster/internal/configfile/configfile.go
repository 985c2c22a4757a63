// Package configfile parses the files of settings: a daemon's --config, and profiles.
package configfile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/base/settingsfile"
	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/registry"
)

// shownProblems is how many lines of the file an error names.
const shownProblems = 200

// A Setting says what a name in the configuration file sets.
type Setting struct {
	Flag  string
	Topic string // the topic setting, if flag is topic-config
	Unit  int64  // milliseconds per unit of the value; 0 if it needs no conversion
}

// Settings returns the names that a file may use: those of the flags, and Kafka's.
func Settings(flags []cli.Flag) map[string]Setting {
	names := map[string]Setting{
		"node-id":                   {Flag: "broker-id"},
		"listeners":                 {Flag: "listen"},
		"advertised-listeners":      {Flag: "advertise"},
		"auto-create-topics-enable": {Flag: "auto-create-topics"},
		"log-retention-minutes":     {"topic-config", "retention.ms", 60_000},
		"log-retention-hours":       {"topic-config", "retention.ms", 3_600_000},
		"log-roll-hours":            {"topic-config", "segment.ms", 3_600_000},
	}
	for s := range registry.TopicSettings() {
		if s.Synonym != "" {
			names[settingsfile.Name(s.Synonym)] = Setting{Flag: "topic-config", Topic: s.Name}
		}
	}
	for _, flag := range flags {
		names[flag.Names()[0]] = Setting{Flag: flag.Names()[0]}
	}
	delete(names, "config")
	delete(names, "check")
	return names
}

// A Line is a line of the configuration file that sets something.
type Line struct {
	Setting
	Number     int
	Key, Value string
	Written    string // is the value with its quotes, comment and escapes
}

// Sets names the one value that the line sets. It is empty if the line adds to a list.
func (l Line) Sets() string {
	switch l.Flag {
	case "segment-bytes":
		return "segment.bytes"
	case "topic-config", "zookeeper-allow", "listen-allow", "listener", "listener-advertise":
		return l.Topic
	}
	return l.Flag
}

// PlaceLines expands ${config.dir}. Other relative paths begin at the working directory.
func PlaceLines(lines []Line, file string) []Line {
	for i, l := range lines {
		lines[i].Value = settingsfile.Place(l.Value, file)
	}
	return lines
}

// A Problem is the reason why a line of the configuration file is refused.
type Problem struct {
	Number int
	Err    error
}

// Error tells all problems at once, so that a file from Kafka needs one round of edits.
func Error(name string, problems []Problem) error {
	slices.SortFunc(problems, func(a, b Problem) int { return a.Number - b.Number })
	var lines []string
	for _, p := range problems[:min(len(problems), shownProblems)] {
		lines = append(lines, fmt.Sprintf("line %d: %v", p.Number, p.Err))
	}
	switch len(problems) {
	case 0:
		return nil
	case 1:
		return fmt.Errorf("%s %s", name, lines[0])
	}
	return fmt.Errorf("%s has %d lines that Muster cannot use:\n%s", name, len(problems), safetext.More(strings.Join(lines, "\n"), len(problems)-len(lines)))
}

// Parse returns the lines that set one of names, and why it refuses the others.
func Parse(text string, names map[string]Setting) (lines []Line, problems []Problem) {
	for _, p := range textfile.Properties(text, func(line, next textfile.Property) bool { return endsInOwnBackslash(line, next, names) }) {
		key, _ := textfile.Unescape(p.Key) // a bad escape makes it unknown
		s, known := names[settingsfile.Name(key)]
		if !known {
			var advice string
			if len(problems) < shownProblems { // the search for a similar name is slow
				advice = settingAdvice(settingsfile.Name(safetext.Clip(key, 80)), names)
			}
			problems = append(problems, Problem{p.Line, fmt.Errorf("unknown setting %.80q%s", key, advice)})
			continue
		}
		value, err := settingsfile.Value(p.Value, s.Flag)
		if err != nil {
			problems = append(problems, Problem{p.Line, fmt.Errorf("%s: %w", key, err)})
			continue
		}
		lines = append(lines, Line{s, p.Line, key, value, strings.TrimSpace(p.Value)})
	}
	return lines, problems
}

// WinningLines returns the line that counts for each value. As in Kafka, that is the last
// of those with the finest unit.
func WinningLines(lines []Line) map[string]Line {
	winners := map[string]Line{}
	for _, l := range lines {
		if before, seen := winners[l.Sets()]; l.Sets() != "" && (!seen || l.Unit <= before.Unit) {
			winners[l.Sets()] = l
		}
	}
	return winners
}

// endsInOwnBackslash reports whether the backslash at the end of a line belongs to its comment or
// its value, as in data-dir=D:\muster\. That needs a next line that makes sense by itself.
func endsInOwnBackslash(line, next textfile.Property, names map[string]Setting) bool {
	s, known := names[settingsfile.Name(line.Key)]
	_, nextKnown := names[settingsfile.Name(next.Key)]
	return known && (next == textfile.Property{} || nextKnown && next.Value != "") &&
		settingsfile.MayEndInBackslash(line.Value, s.Flag)
}
