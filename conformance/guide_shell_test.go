package conformance

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// guideCommands has each line of a guide's shell blocks, and whether the test is done with it.
type guideCommands map[string]bool

// readGuide returns the commands of the migration guide. A test must run either those of its last
// chapter, "Without Kafka", or all others. That chapter refers to the others, so it may run them too.
func readGuide(t *testing.T, withoutKafka bool) guideCommands {
	t.Helper()
	steps, variant, _ := strings.Cut(readText(t, "../docs/migrate.md")+readText(t, "../docs/migrate-other.md"), "\n## Without Kafka\n")
	steps = regexp.MustCompile(`(?s)\n## Storm\n.*?\n## `).ReplaceAllString(steps, "\n## ") // TestAppsStorm runs that section
	commands := guideCommands{}
	add := func(text string, optional bool) {
		for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(text, -1) {
			for line := range strings.Lines(strings.TrimSpace(block[1])) {
				commands[strings.TrimSpace(line)] = optional
			}
		}
	}
	add(steps, withoutKafka)
	if withoutKafka {
		add(variant, false)
	}
	return commands
}

// guideRetention returns the setting that the guide gives to Kafka's brokers.
func guideRetention(t *testing.T) string {
	t.Helper()
	return regexp.MustCompile(`(?m)^offsets.retention.minutes=\d+$`).FindString(readText(t, "../docs/migrate.md"))
}

const acceptRetention = "muster cutover accept --finding short-retention --reason no-group-rests"

func (c guideCommands) wantAllRun(t *testing.T) {
	t.Helper()
	for _, command := range slices.Sorted(maps.Keys(c)) {
		if !c[command] {
			t.Errorf("the test does not run %q", command)
		}
	}
}

// guideShell runs the commands of a guide against a daemon and its peers.
type guideShell struct {
	*cluster
	commands guideCommands
	hosts    *strings.Replacer   // from the guide's addresses to the test's
	scripts  map[string][]string // the command line behind each of Kafka's scripts
}

// words returns the command line for a command that must be on the page.
func (s *guideShell) words(command string) []string {
	s.t.Helper()
	if _, ok := s.commands[command]; !ok {
		s.t.Fatalf("the page does not have %q", command)
	}
	s.commands[command] = true
	words := strings.Fields(strings.ReplaceAll(s.hosts.Replace(command), "'", ""))
	switch {
	case strings.HasPrefix(command, "muster server"):
		return s.serverArgs(words[2:]...)
	case words[0] == "muster":
		return slices.Concat([]string{s.muster}, words[1:], []string{"--etcd-endpoints", s.etcd})
	case s.scripts[words[0]] != nil:
		return slices.Concat(s.scripts[words[0]], words[1:])
	}
	return words
}

// do runs a command, whose output must match the patterns.
func (s *guideShell) do(command string, want ...string) string {
	s.t.Helper()
	return s.doWithStatus(0, command, want...)
}

func (s *guideShell) doWithStatus(status int, command string, want ...string) string {
	s.t.Helper()
	p := s.start("tool", nil, nil, s.words(command)...)
	p.exits(status, patience)
	// The guide's etcd has the default address, which suggested commands leave out.
	out := strings.ReplaceAll(p.printed(), " --etcd-endpoints "+s.etcd, "")
	out = strings.NewReplacer("\n(to reach this cluster, a command needs)\n", "\n", " (to reach this cluster, a command needs)", "").Replace(out)
	for _, problem := range lacks(out, want...) {
		s.t.Errorf("%s: %s", command, problem)
	}
	return out
}

// awaitMembers waits until billing, in phase dual, has so many members of each kind, and each has its share.
func (s *guideShell) awaitMembers(old, kafka int) {
	s.t.Helper()
	line := fmt.Sprintf(`^%d old members? left, %d Kafka client`, old, kafka)
	until(s.t, javaPatience, line, func() bool { return lacks(s.do("muster offsets migrate status billing"), line) == nil })
	s.do("muster groups verify billing --wait 1m")
}

// runClass is the command line of kafka-run-class.sh, whose first argument is the class.
func (p *peer) runClass() []string {
	argv := p.java("")
	return argv[:len(argv)-1]
}
