// Package buildinfo tells the version and the commit of the running program.
//
// A version has the same spelling however the program was built:
//
//	0.11.0                                        a commit with the tag v0.11.0
//	0.11.0-dev.20270101235828+ba5eba11c0de        any other commit, with its time in UTC and its hash
//	0.11.0-dev.20270101235828+ba5eba11c0de.dirty  a commit with uncommitted changes
//	0.11.0-dev                                    a build that has not recorded its commit
package buildinfo

import (
	"cmp"
	"fmt"
	"regexp"
	"runtime/debug"
	"strings"
	"time"
)

// nextRelease is the release that a build without a tag leads to. deploy/release/dist reads this line.
const nextRelease = "0.11.0"

// deploy/release/dist has the linker set these variables, because a release may be built without git.
var linkedVersion, linkedCommit string

// pseudoVersion matches the time and the hash in the version that Go gives a commit without a tag.
var pseudoVersion = regexp.MustCompile(`[-.](\d{14})-([0-9a-f]{12})$`)

// Read returns the version and the commit. The commit is "unknown" if the build has not recorded it.
func Read() (version, commit string) {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = &debug.BuildInfo{}
	}
	version, commit = describeBuild(info)
	return cmp.Or(linkedVersion, version), cmp.Or(linkedCommit, commit, "unknown")
}

// describeBuild returns the version and the commit that Go has recorded. The commit may be empty.
func describeBuild(info *debug.BuildInfo) (version, commit string) {
	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	commit = settings["vcs.revision"]
	var stamp string
	if at, err := time.Parse(time.RFC3339, settings["vcs.time"]); err == nil {
		stamp = at.UTC().Format("20060102150405")
	}
	module, dirty := strings.CutSuffix(info.Main.Version, "+dirty")
	tag, isVersion := strings.CutPrefix(module, "v")
	if pseudo := pseudoVersion.FindStringSubmatch(module); pseudo != nil {
		// "go install …@latest" records the commit only in the pseudo-version.
		stamp = pseudo[1]
		commit = cmp.Or(commit, pseudo[2])
	} else if isVersion && !dirty {
		return tag, commit
	}

	version = nextRelease + "-dev"
	if stamp == "" || commit == "" {
		return version, commit
	}
	version += fmt.Sprintf(".%s+%.12s", stamp, commit)
	if settings["vcs.modified"] == "true" {
		version += ".dirty"
	}
	return version, commit
}
