// Package buildinfo tells the version and the commit of the running program.
package buildinfo

import (
	"cmp"
	"runtime/debug"
)

// The linker sets these in a release. Go itself takes a version only from a tag.
var linkedVersion, linkedCommit string

// Read returns the version and the commit, or "unknown" for one that the build has not recorded.
func Read() (version, commit string) {
	if info, ok := debug.ReadBuildInfo(); ok {
		version = info.Main.Version
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				commit = s.Value
			}
		}
	}
	return cmp.Or(linkedVersion, version, "unknown"), cmp.Or(linkedCommit, commit, "unknown")
}
