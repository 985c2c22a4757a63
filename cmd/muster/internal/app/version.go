package app

import (
	"cmp"
	"context"
	"io"
	"runtime"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/buildinfo"
)

func versionCommand() *cli.Command {
	return &cli.Command{Name: "version", Usage: "print the version, commit and Go version", Flags: []cli.Flag{output.Flag()}, Action: printVersion}
}

func printVersion(_ context.Context, c *cli.Command) error {
	if err := cmp.Or(cmdline.NoArguments(c), output.Check(c)); err != nil {
		return err
	}
	version, commit := buildinfo.Read()
	facts := map[string]string{"version": version, "commit": commit, "go": runtime.Version(), "platform": runtime.GOOS + "/" + runtime.GOARCH}
	return output.Show(c, facts, func(w io.Writer) {
		output.Say(w, "muster %s (commit %.12s, %s, %s)", facts["version"], facts["commit"], facts["go"], facts["platform"])
	})
}
