// Package waits finds out what a command waits for, says so, and ends the command after --timeout.
package waits

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/pause"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

const (
	// DefaultLimit covers a daemon's restart, an election in etcd and a dead member's lease.
	DefaultLimit = 30 * time.Second
	// waitNotice is how long a command waits before it says for what.
	waitNotice = 3 * time.Second
	// noticePause keeps the stages of one outage from each getting a line.
	noticePause = time.Minute
	// waitTick is how often progress is checked. A wait is counted in ticks, so the time for which
	// the process is suspended does not count.
	waitTick = 100 * time.Millisecond
)

// Stage is a stage of a command that may wait forever. Its functions may be nil. The watch calls
// them from its own goroutine.
type Stage struct {
	// Progress returns a number that changes with every step. waits is false while the command
	// waits for its own input or output instead of the cluster.
	Progress func() (steps int64, waits bool)
	// Partitions returns those that the stage waits for. The number -1 stands for a whole topic.
	Partitions func() []registry.TopicPartition
	// Otherwise names the cause if etcd and the brokers seem well, or returns "".
	Otherwise func() string
	// Summary says what is done and what is not.
	Summary func() string
}

// Watch says once what a command waits for, and ends the command after --timeout.
type Watch struct {
	c      *cli.Command
	topics []string
	right  string // that the daemons need on the topics in Kafka

	stage   atomic.Pointer[Stage]          // nil while the command may wait forever
	Client  atomic.Pointer[connect.Client] // nil until etcd has answered
	retried atomic.Pointer[string]         // the last warning that was held back during this wait
	// brokers are the last that etcd has listed.
	brokers atomic.Pointer[map[int32]registry.BrokerRecord]
}

// gaveUp is the cause with which a Watch ends the context.
type gaveUp struct{ error }

// With is connect.WithClient for a command whose clients retry without end. The watch begins with the
// connection to etcd.
func With(ctx context.Context, c *cli.Command, patience connect.Patience, topics []string, right string, f func(context.Context, *connect.Client, *Watch) error) error {
	if c.Duration("timeout") < 0 {
		return cmdline.WrongUse("--timeout %s: want 0 or more", c.Duration("timeout"))
	}
	log, err := output.Logger(c)
	if err != nil {
		return err
	}
	w := &Watch{c: c, topics: topics, right: right}
	if !patience.Unlimited { // otherwise etcd's client and the member say what they wait for
		w.Follow(&Stage{})
	}
	ctx, stop := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() { stop(w.run(ctx, c.Duration("timeout"), log.Enabled(ctx, slog.LevelWarn))) })
	err = patience.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		cl.Log = slog.New(retryFilter{cl.Log.Handler(), w})
		if !patience.Unlimited { // only the cause of a stage's wait needs the brokers
			if err := w.readBrokers(ctx, cl); err != nil {
				return err
			}
		}
		w.Client.Store(cl)
		return f(ctx, cl, w)
	})
	stop(nil)
	watching.Wait()
	cause, gave := errors.AsType[gaveUp](context.Cause(ctx))
	if gave && !errors.Is(err, cause) {
		return cause
	}
	return err
}

// Follow begins a stage.
func (w *Watch) Follow(stage *Stage) { w.stage.Store(stage) }

// waitMark identifies one wait: it changes with the stage and with every step.
type waitMark struct {
	stage *Stage
	steps int64
}

func (w *Watch) mark() (m waitMark, waits bool) {
	m.stage = w.stage.Load()
	if m.stage == nil || m.stage.Progress == nil {
		return m, m.stage != nil
	}
	m.steps, waits = m.stage.Progress()
	return m, waits
}

// run returns a gaveUp when one wait has lasted for limit, or nil when ctx ends.
func (w *Watch) run(ctx context.Context, limit time.Duration, tell bool) error {
	var last waitMark
	var waited time.Duration
	var toldAt time.Time
	told := false
	for pause.Sleep(ctx, waitTick) {
		m, waits := w.mark()
		if m != last {
			last, waited, told = m, 0, false
			w.retried.Store(nil)
		} else if waits {
			waited += waitTick
		}
		if cl := w.Client.Load(); cl != nil && waited >= waitNotice {
			if err := kafkaclient.OtherCluster(cl.Dialer); err != nil {
				return gaveUp{err}
			}
		}
		over := limit > 0 && waited >= limit
		if !over && (told || !tell || waited < waitNotice || time.Since(toldAt) < noticePause) {
			continue
		}
		var cause string
		ran, stood := pause.Timed(func() { cause = w.cause(ctx, m.stage) })
		if stood > ProbeLimit/2 { // the questions may have timed out while the process was suspended
			cause = w.cause(ctx, m.stage)
		}
		waited += min(ran, 2*ProbeLimit)
		switch now, _ := w.mark(); {
		case now != m || ctx.Err() != nil:
		case over && m.stage.Summary != nil:
			return gaveUp{fmt.Errorf("gave up after %s (--timeout) waiting for %s (%s)", limit, cause, m.stage.Summary())}
		case over:
			return gaveUp{fmt.Errorf("gave up after %s (--timeout) waiting for %s", limit, cause)}
		default:
			output.Notice(w.c, "waiting for %s", cause)
			told, toldAt = true, time.Now()
		}
	}
	return nil
}

// retryWarning matches what the consumer logs for each partition and attempt while it waits.
var retryWarning = regexp.MustCompile(`trying again$|^fetch failed|^partition cannot start|^session is not renewed|^registry does not answer|^the previous owner has not`)

// retryFilter lowers warnings about retries to the level debug while the Watch reports the wait.
type retryFilter struct {
	slog.Handler
	w *Watch
}

func (f retryFilter) Handle(ctx context.Context, r slog.Record) error {
	if r.Level != slog.LevelWarn || f.w.stage.Load() == nil || !retryWarning.MatchString(r.Message) {
		return f.Handler.Handle(ctx, r)
	}
	for a := range r.Attrs {
		if a.Key == "error" {
			f.w.retried.Store(new(fmt.Sprintf("%s: %s", r.Message, a.Value)))
		}
	}
	r.Level = slog.LevelDebug
	if !f.Enabled(ctx, r.Level) {
		return nil
	}
	return f.Handler.Handle(ctx, r)
}

func (f retryFilter) WithAttrs(attrs []slog.Attr) slog.Handler {
	return retryFilter{f.Handler.WithAttrs(attrs), f.w}
}

func (f retryFilter) WithGroup(name string) slog.Handler {
	return retryFilter{f.Handler.WithGroup(name), f.w}
}
