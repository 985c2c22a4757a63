// Package children has what muster run and muster consume --exec share as parents of processes.
package children

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/process"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
)

// WatchdogCommandName is the hidden command of the second process, which starts the children.
const WatchdogCommandName = "run-watchdog"

// DefaultGrace is --grace.
const DefaultGrace = 10 * time.Second

// WarnOfUnread says what follows if stdout is a pipe whose reader has left without some of the children's output.
func WarnOfUnread(c *cli.Command, consequence string) {
	if unread := output.AbandonedBytes(c.Writer); unread > 0 {
		output.Notice(c, "warning: the pipe's reader has left %d bytes of output unread, and %s; make the reader a part of the command", unread, consequence)
	}
}

// WatchdogArguments has the watchdog find the registry as c does.
func WatchdogArguments(c *cli.Command) []string {
	args := []string{"/proc/self/exe", WatchdogCommandName}
	for _, f := range profile.RegistryFlags(profile.DefaultEndpoint) {
		if name := f.Names()[0]; c.IsSet(name) {
			args = append(args, "--"+name, c.String(name))
		}
	}
	return args
}

// StopAtQuit lets SIGQUIT end the action's context, because an image may have it as its stop signal.
func StopAtQuit(action cli.ActionFunc) cli.ActionFunc {
	return func(ctx context.Context, c *cli.Command) error {
		ctx, stop := signal.NotifyContext(ctx, syscall.SIGQUIT)
		defer stop()
		return action(ctx, c)
	}
}

// HurryAtSecondSignal calls hurry at the second request to stop by SIGINT, SIGTERM or SIGQUIT, until
// release. After that request, another SIGINT or SIGTERM ends the process. SIGHUP does not count, because it
// often comes together with one of them.
func HurryAtSecondSignal(hurry func(), log *slog.Logger) (release func()) {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		<-signals
		process.SkipRepeats(signals)
		if second, ok := <-signals; ok {
			log.Warn("killing the children because of a second signal", "signal", second.String())
			hurry()
			process.SkipRepeats(signals)
			signal.Stop(signals)
		}
	}()
	return func() {
		signal.Stop(signals)
		close(signals)
		<-ended
	}
}
