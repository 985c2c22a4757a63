package main

import (
	"cmp"
	"io"
	"runtime"
	"runtime/debug"

	"github.com/urfave/cli/v2"
)

func versionCommand() *cli.Command {
	return &cli.Command{Name: "version", Usage: "print the version, commit and Go version", Flags: []cli.Flag{outputFlag()}, Action: printVersion}
}

func printVersion(c *cli.Context) error {
	if err := cmp.Or(noArguments(c), checkOutput(c)); err != nil {
		return err
	}
	facts := map[string]string{"version": "unknown", "commit": "unknown", "go": runtime.Version(), "platform": runtime.GOOS + "/" + runtime.GOARCH}
	if info, ok := debug.ReadBuildInfo(); ok {
		facts["version"] = cmp.Or(info.Main.Version, "unknown")
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				facts["commit"] = s.Value
			}
		}
	}
	return show(c, facts, func(w io.Writer) {
		say(w, "muster %s (commit %.12s, %s, %s)", facts["version"], facts["commit"], facts["go"], facts["platform"])
	})
}
