// Package demo implements muster demo.
package demo

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/demo"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/pause"
)

const (
	demoWidth      = 79
	demoLabelWidth = 10
)

// Command returns muster demo.
func Command() *cli.Command {
	return &cli.Command{
		Name:      "demo",
		Usage:     "show how groups work, step by step, on a temporary daemon",
		ArgsUsage: "[SCENE...]",
		Description: "Starts a daemon, a producer and consumers of its own, and removes them at the end. " +
			"It never touches another daemon. In a terminal, it waits for Enter between scenes.",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "list", Usage: "list the scenes"},
			&cli.BoolFlag{Name: "auto", Usage: "play through without waiting for Enter, as it does without a terminal"},
			&cli.DurationFlag{Name: "pause", Value: 4 * time.Second, Usage: "time between scenes when it plays through; implies --auto"},
			&cli.BoolFlag{Name: "no-open", Usage: "do not open the page in a browser"},
		},
		Action: playDemo,
	}
}

// ChildCommand returns the hidden command that the demo's processes run.
func ChildCommand() *cli.Command {
	return &cli.Command{Name: demo.ChildCommand, Hidden: true, Usage: "a process of muster demo, which starts it",
		Action: func(ctx context.Context, c *cli.Command) error {
			return demo.Child(ctx, c.Args().First(), c.Reader, c.Writer)
		}}
}

func playDemo(ctx context.Context, c *cli.Command) error {
	scenes, err := demo.Choose(c.Args().Slice())
	if err != nil {
		return cmdline.WrongUse("%w", err)
	}
	if c.Duration("pause") < 0 {
		return cmdline.WrongUse("--pause %v: want 0 or more", c.Duration("pause"))
	}
	out := c.Writer
	if c.Bool("list") {
		for _, s := range scenes {
			output.Say(out, "%-15s%s", s.Name, s.Title)
		}
		return nil
	}
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	// Neither a closed terminal nor a second Ctrl-C may cut the cleanup short.
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	return cmdline.UntilStopped(func(ctx context.Context, c *cli.Command) error {
		return demo.Run(ctx, demo.Config{
			Program: program, Scenes: scenes,
			Say:  func(label, text string) error { return printParagraph(out, label, text) },
			Wait: func(ctx context.Context, next string) error { return awaitViewer(ctx, c, next) },
			Ready: func(page string) {
				if terminal.Is(out) && !c.Bool("no-open") {
					openBrowser(page)
				}
			},
		})
	})(ctx, c)
}

// printParagraph wraps text in a column beside its label, and adds an empty line.
func printParagraph(w io.Writer, label, text string) error {
	indent := 0
	if label != "" {
		indent = demoLabelWidth
	}
	width := demoWidth
	if columns := terminal.Width(w); columns > 0 {
		width = min(width, columns)
	}
	var b strings.Builder
	for part := range strings.SplitSeq(text, "\n") {
		for _, line := range terminal.FillLines(terminal.Words(part), width-indent) {
			fmt.Fprintln(&b, strings.TrimRight(terminal.PadRight(label, indent)+line, " "))
			label = ""
		}
	}
	_, err := fmt.Fprintln(w, b.String())
	return err
}

// awaitViewer waits before the next scene, or before the end if next is empty.
func awaitViewer(ctx context.Context, c *cli.Command, next string) error {
	if c.Bool("auto") || c.IsSet("pause") || !terminal.Is(c.Reader) || !terminal.Is(c.Writer) {
		if next != "" {
			pause.Sleep(ctx, c.Duration("pause"))
		}
		return ctx.Err()
	}
	prompt := "Next: " + next + ". Press Enter, or Ctrl-C to quit."
	if next == "" {
		prompt = "The page stays up until you press Enter."
	}
	if _, err := fmt.Fprint(c.Writer, prompt); err != nil {
		return err
	}
	terminal.ReadAnswer(ctx, c.Reader)
	fmt.Fprintln(c.Writer)
	return ctx.Err()
}

// openBrowser opens an address if there is a display. It ignores failures, because the
// address has been printed.
func openBrowser(address string) {
	opener, display := "xdg-open", os.Getenv("DISPLAY")+os.Getenv("WAYLAND_DISPLAY") != ""
	if runtime.GOOS == "darwin" {
		opener, display = "open", os.Getenv("SSH_CONNECTION") == ""
	}
	cmd := exec.Command(opener, address)
	// The browser belongs to the user: Ctrl-C must not close it, and nobody waits for it.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if display && cmd.Start() == nil {
		_ = cmd.Process.Release()
	}
}
