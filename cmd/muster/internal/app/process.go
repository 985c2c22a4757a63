package app

import (
	"context"
	"io"
	"log"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/urfave/cli/v3"
	"google.golang.org/grpc/grpclog"

	"github.com/muster-io/muster/cmd/muster/internal/commands/run"
	"github.com/muster-io/muster/cmd/muster/internal/process"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/registry/etcd"
)

// Main runs the command line of this process, and exits.
func Main() {
	etcd.IgnoreProxy()
	ctx := catchSignals()
	textfile.InterruptWith(ctx)
	stderr := logqueue.New(os.Stderr)
	// Libraries would otherwise write to stderr by themselves, and wait for it.
	log.SetOutput(stderr)
	if os.Getenv("GRPC_GO_LOG_SEVERITY_LEVEL") == "" && os.Getenv("ETCD_CLIENT_DEBUG") == "" {
		grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, stderr))
	}
	os.Exit(runLine(ctx, os.Args, os.Stdin, os.Stdout, stderr))
}

// catchSignals returns a context that ends with the first SIGINT, SIGTERM or SIGHUP.
func catchSignals() context.Context {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	// After the first request to stop the default is back: a second one ends the process.
	context.AfterFunc(ctx, func() { time.AfterFunc(process.OneRequest, stop) })
	// SIGHUP does not count, and stays caught to the end, because a terminal that closes may send two,
	// and systemd may send one with SIGTERM. Under nohup it stays ignored.
	if !signal.Ignored(syscall.SIGHUP) {
		ctx, _ = signal.NotifyContext(ctx, syscall.SIGHUP)
	}
	// A reader that has gone away is an error of the write, not the end of a
	// process that still has partitions to give up.
	signal.Ignore(syscall.SIGPIPE)
	return ctx
}

// flushStderr lets the last lines reach stderr. A tool waits for its reader, which may be a pager,
// until a signal comes. A command that keeps running waits only briefly, so that its supervisor
// sees it end.
func flushStderr(ctx context.Context, c *cli.Command, stderr *logqueue.Queue) {
	if !slices.Contains([]string{"server", "agent", "run", run.WatchdogCommandName, "consume", "produce", "watch"}, c.Name) {
		stderr.Wait(ctx)
	}
	stderr.Flush()
}
