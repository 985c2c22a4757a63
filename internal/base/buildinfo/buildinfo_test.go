package buildinfo

import (
	"runtime/debug"
	"testing"
)

func TestVersionHasOneSpelling(t *testing.T) {
	const (
		short  = "ba5eba11c0de"
		full   = short + "5d52c04c96ba479fc6ddc1338be3"
		pseudo = "20270101235828-" + short
		dev    = nextRelease + "-dev.20270101235828+" + short
	)
	clone := func(modified string) []debug.BuildSetting {
		return []debug.BuildSetting{
			{Key: "vcs.revision", Value: full},
			{Key: "vcs.time", Value: "2027-01-01T23:58:28Z"},
			{Key: "vcs.modified", Value: modified},
		}
	}
	for _, c := range []struct {
		name, module    string
		settings        []debug.BuildSetting
		version, commit string
	}{
		{"a clone", "v0.0.0-" + pseudo, clone("false"), dev, full},
		{"a clone with changes", "v0.0.0-" + pseudo + "+dirty", clone("true"), dev + ".dirty", full},
		{"a clone with an earlier tag", "v0.5.1-0." + pseudo, clone("false"), dev, full},
		{"a clone in a workspace", "(devel)", clone("false"), dev, full},
		{"@latest", "v0.0.0-" + pseudo, nil, dev, short},
		{"no data from git", "(devel)", nil, nextRelease + "-dev", ""},
		{"no data at all", "", nil, nextRelease + "-dev", ""},
		{"a tag in a clone", "v1.2.3", clone("false"), "1.2.3", full},
		{"a tag by @latest", "v1.2.3", nil, "1.2.3", ""},
		{"a release candidate", "v1.2.3-rc.1", nil, "1.2.3-rc.1", ""},
		{"a tag with changes", "v1.2.3+dirty", clone("true"), dev + ".dirty", full},
	} {
		version, commit := describeBuild(&debug.BuildInfo{Main: debug.Module{Version: c.module}, Settings: c.settings})
		if version != c.version || commit != c.commit {
			t.Errorf("%s: version %q and commit %q, want %q and %q", c.name, version, commit, c.version, c.commit)
		}
	}
}
