package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v2"

	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	// defaultWaitLimit covers a daemon's restart, an election in etcd and a dead member's lease.
	defaultWaitLimit = 30 * time.Second
	// waitNotice is how long a command waits before it says for what.
	waitNotice = 3 * time.Second
	// noticePause keeps the stages of one outage from each getting a line.
	noticePause = time.Minute
	// waitTick is how often progress is checked. A wait is counted in ticks, so the time for which
	// the process is suspended does not count.
	waitTick = 100 * time.Millisecond
)

// awaited is a stage of a command that may wait forever. Its functions may be nil. The watch calls
// them from its own goroutine.
type awaited struct {
	// progress returns a number that changes with every step. waits is false while the command
	// waits for its own input or output instead of the cluster.
	progress func() (steps int64, waits bool)
	// partitions returns those that the stage waits for. The number -1 stands for a whole topic.
	partitions func() []groupapi.Partition
	// otherwise names the cause if etcd and the brokers seem well, or returns "".
	otherwise func() string
	// summary says what is done and what is not.
	summary func() string
}

// waitWatch says once what a command waits for, and ends the command after --timeout.
type waitWatch struct {
	c      *cli.Context
	topics []string
	right  string // that the daemons need on the topics in Kafka

	stage   atomic.Pointer[awaited] // nil while the command may wait forever
	client  atomic.Pointer[client]  // nil until etcd has answered
	retried atomic.Pointer[string]  // the last warning that was held back during this wait
	// brokers are the last that etcd has listed.
	brokers atomic.Pointer[map[int32]registry.BrokerRecord]
}

// gaveUp is the cause with which a waitWatch ends the context.
type gaveUp struct{ error }

// withWatch is withClient for a command whose clients retry without end. The watch begins with the
// connection to etcd.
func withWatch(c *cli.Context, topics []string, right string, f func(context.Context, *client, *waitWatch) error) error {
	if c.Duration("timeout") < 0 {
		return wrongUse("--timeout %s: want 0 or more", c.Duration("timeout"))
	}
	log, err := logger(c)
	if err != nil {
		return err
	}
	w := &waitWatch{c: c, topics: topics, right: right}
	w.follow(&awaited{})
	ctx, stop := context.WithCancelCause(c.Context)
	var watching sync.WaitGroup
	watching.Go(func() { stop(w.run(ctx, c.Duration("timeout"), log.Enabled(ctx, slog.LevelWarn))) })
	watched := *c
	watched.Context = ctx
	err = withClient(&watched, func(ctx context.Context, cl *client) error {
		cl.log = slog.New(retryFilter{cl.log.Handler(), w})
		if err := w.readBrokers(ctx, cl); err != nil {
			return err
		}
		w.client.Store(cl)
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

// follow begins a stage.
func (w *waitWatch) follow(stage *awaited) { w.stage.Store(stage) }

// waitMark identifies one wait: it changes with the stage and with every step.
type waitMark struct {
	stage *awaited
	steps int64
}

func (w *waitWatch) mark() (m waitMark, waits bool) {
	m.stage = w.stage.Load()
	if m.stage == nil || m.stage.progress == nil {
		return m, m.stage != nil
	}
	m.steps, waits = m.stage.progress()
	return m, waits
}

// run returns a gaveUp when one wait has lasted for limit, or nil when ctx ends.
func (w *waitWatch) run(ctx context.Context, limit time.Duration, tell bool) error {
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
		if cl := w.client.Load(); cl != nil && waited >= waitNotice {
			if err := kafkaclient.OtherCluster(cl.dialer); err != nil {
				return gaveUp{err}
			}
		}
		over := limit > 0 && waited >= limit
		if !over && (told || !tell || waited < waitNotice || time.Since(toldAt) < noticePause) {
			continue
		}
		var cause string
		ran, stood := pause.Timed(func() { cause = w.cause(ctx, m.stage) })
		if stood > probeLimit/2 { // the questions may have timed out while the process was suspended
			cause = w.cause(ctx, m.stage)
		}
		waited += min(ran, 2*probeLimit)
		switch now, _ := w.mark(); {
		case now != m || ctx.Err() != nil:
		case over && m.stage.summary != nil:
			return gaveUp{fmt.Errorf("gave up after %s (--timeout) waiting for %s (%s)", limit, cause, m.stage.summary())}
		case over:
			return gaveUp{fmt.Errorf("gave up after %s (--timeout) waiting for %s", limit, cause)}
		default:
			notice(w.c, "waiting for %s", cause)
			told, toldAt = true, time.Now()
		}
	}
	return nil
}

// retryWarning matches what the consumer logs for each partition and attempt while it waits.
var retryWarning = regexp.MustCompile(`trying again$|^fetch failed|^partition cannot start|^session is not renewed|^registry does not answer|^the previous owner has not`)

// retryFilter lowers warnings about retries to the level debug while the waitWatch reports the wait.
type retryFilter struct {
	slog.Handler
	w *waitWatch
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
