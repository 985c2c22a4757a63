package app

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
)

func manCommand() *cli.Command {
	return &cli.Command{
		Name: "man", Usage: "print the manual page",
		Description: `To install it:
  sudo mkdir -p /usr/local/share/man/man1
  muster man | sudo tee /usr/local/share/man/man1/muster.1 >/dev/null`,
		Action: func(_ context.Context, c *cli.Command) error {
			if err := cmdline.NoArguments(c); err != nil {
				return err
			}
			_, err := io.WriteString(c.Writer, manPage(Root()))
			return err
		},
	}
}

func manPage(root *cli.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, ".TH MUSTER 1\n.nh\n.ad l\n.SH NAME\nmuster \\- %s\n", root.Usage)
	fmt.Fprintf(&b, ".SH SYNOPSIS\n%s\n.SH DESCRIPTION\n%s\n", roff(cmdline.Synopsis(root)), roff(root.Description))
	var common []string
	for _, f := range profile.RegistryFlags(profile.DefaultEndpoint) {
		common = append(common, manFlag(f))
	}
	fmt.Fprintf(&b, ".SH OPTIONS\nAll commands that use etcd take these options, except that\n%s\n%s.SH COMMANDS\n",
		roff("the server has --etcd-external in place of --etcd-endpoints."), strings.Join(common, ""))
	manCommands(&b, root, common)
	b.WriteString(".SH EXIT STATUS\n0 on success, 1 on failure, 2 for a wrong command line.\n")
	return b.String()
}

// manCommands describes the commands below parent, without the common flags.
func manCommands(w io.Writer, parent *cli.Command, common []string) {
	for _, c := range parent.VisibleCommands() {
		fmt.Fprintf(w, ".SS \"%s\"\n%s\n", roff(cmdline.Synopsis(c)), roff(c.Usage))
		if len(c.Aliases) > 0 {
			fmt.Fprintf(w, "(also: %s)\n", strings.Join(c.Aliases, ", "))
		}
		if c.Description != "" {
			fmt.Fprintf(w, ".PP\n%s\n", roff(c.Description))
		}
		if !cmdline.IsMenu(c) {
			fmt.Fprintf(w, ".PP\nExamples:\n.RS\n%s\n.RE\n", roff(c.UsageText))
		}
		for _, f := range c.VisibleFlags() {
			if text := manFlag(f); !slices.Contains(common, text) {
				fmt.Fprint(w, text)
			}
		}
		manCommands(w, c, common)
	}
}

func manFlag(f cli.Flag) string {
	form, text := cmdline.FlagHelp(f)
	return fmt.Sprintf(".TP\n\\fB%s\\fR\n%s\n", roff(form), roff(text))
}

// roff escapes text so that it prints as typed and can be pasted into a shell.
func roff(text string) string {
	return `\&` + strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, `"`, `\(dq`, "~", `\(ti`, "…", "...", "\n", "\n.br\n\\&").Replace(text)
}
