package main

import (
	"cmp"
	"io"
	"runtime"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/buildinfo"
)

func versionCommand() *cli.Command {
	return &cli.Command{Name: "version", Usage: "print the version, commit and Go version", Flags: []cli.Flag{outputFlag()}, Action: printVersion}
}

func printVersion(c *cli.Context) error {
	if err := cmp.Or(noArguments(c), checkOutput(c)); err != nil {
		return err
	}
	version, commit := buildinfo.Read()
	facts := map[string]string{"version": version, "commit": commit, "go": runtime.Version(), "platform": runtime.GOOS + "/" + runtime.GOARCH}
	return show(c, facts, func(w io.Writer) {
		say(w, "muster %s (commit %.12s, %s, %s)", facts["version"], facts["commit"], facts["go"], facts["platform"])
	})
}
