package rig

import (
	"slices"
	"strings"
)

// listFlags are the flags of muster server and muster consume that take several values.
var listFlags = []string{"--topic", "--partition", "--listener", "--listener-advertise", "--listen-allow", "--zookeeper-allow"}

// LastFlagsWin returns a command line of muster server or muster consume without the flags and settings that later ones
// override. A rig can thus put a test's flags behind its defaults, although muster refuses a flag with two values.
func LastFlagsWin(argv []string) []string {
	var kept []string
	seen := map[string]bool{}
	for end := len(argv); end > 0; {
		from := end - 1
		if from > 0 && !strings.HasPrefix(argv[from], "--") && strings.HasPrefix(argv[from-1], "--") && !strings.Contains(argv[from-1], "=") {
			from-- // a flag and its value
		}
		words := argv[from:end]
		end = from
		name, rest, _ := strings.Cut(strings.Join(words, "="), "=")
		if name == "--set" || name == "--topic-config" {
			setting, _, _ := strings.Cut(rest, "=")
			name += " " + setting
		}
		if !seen[name] {
			kept = slices.Insert(kept, 0, words...)
		}
		seen[name] = strings.HasPrefix(name, "--") && !slices.Contains(listFlags, name)
	}
	return kept
}
