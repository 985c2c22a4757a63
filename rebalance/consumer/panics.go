package consumer

import (
	"context"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/internal/retry"
	"github.com/muster-io/muster/registry"
)

// panicked turns a recovered panic of the application into an error, if Config.Retry is set. Otherwise it
// panics again, and names the partition and offset, as far as the call has them. The deferred function
// must call it, so that the stack still shows the first panic.
func (c *Consumer) panicked(value any, name string, p registry.Partition, offset int64, b keys.Batch) error {
	text, log := name+" panicked", c.member.Logger()
	if p.Topic != "" {
		text += " on " + safetext.Partition(p.Topic, p.Number)
		log = log.With("topic", p.Topic, "partition", p.Name())
	}
	if offset != offsets.None {
		text += fmt.Sprint(" offset ", offset)
		log = log.With("offset", offset).With(batchAttrs(b)...)
	}
	if !c.cfg.Retry {
		panic(text + ": " + b.Before(fmt.Sprint(value)))
	}
	err := fmt.Errorf("panic: %v", value)
	log.Error(name+" panicked", "error", err, "stack", string(debug.Stack()))
	return err
}

// callApplication makes a worker's call, and watches it for a hang and a panic.
func (o *delivery) callApplication(c callee, offset int64, f func() error) (err error) {
	batch := o.beginCall(c, offset)
	defer func() {
		o.endCall()
		if value := recover(); value != nil {
			err = o.d.c.panicked(value, c.String(), o.Partition, offset, batch)
		}
	}()
	return f()
}

// repeatCall calls f, and after a panic calls it again with the delays of Config.Retry, as long as the
// call is needed. It reports whether a call has returned. giveUp, which may be nil, ends a delay.
func (o *delivery) repeatCall(c callee, f func(context.Context), needed func() bool, giveUp <-chan struct{}) bool {
	var streak retry.Streak
	defer func() {
		if streak.Failure() != "" {
			o.d.failing.Set(o.Partition, "")
		}
	}()
	for {
		offset, _ := o.unfinished()
		err := o.callApplication(c, offset, func() error {
			f(o.Context())
			return nil
		})
		if err == nil || !needed() {
			return err == nil
		}
		streak.Count(0, keys.FailureAt(offset, fmt.Sprintf("%s: %v", c, err)))
		if failure := streak.Failure(); failure != "" {
			o.d.failing.Set(o.Partition, failure)
		}
		select {
		case <-time.After(streak.NextDelay(0)):
		case <-giveUp:
			return false
		case <-o.Context().Done():
			return false
		}
	}
}

// callAssigned reports whether the application is ready for the partition's records.
func (o *delivery) callAssigned(offset int64) bool {
	f := o.d.c.cfg.Listener.Assigned
	a := Assignment{Partition: o.Partition, Stream: o.Stream, Offset: offset, Token: o.Token}
	return f == nil || o.repeatCall(calleeAssigned, func(ctx context.Context) { f(ctx, a) }, o.waiting, o.Revoked())
}

// callFlush repeats a Flush that has panicked only for held records, which nothing else would finish.
func (o *delivery) callFlush() {
	if f := o.d.c.cfg.Flush; f != nil {
		holds := func() bool { return o.busy() != nil }
		o.repeatCall(calleeFlush, func(ctx context.Context) { f(ctx, o.Partition) }, holds, nil)
	}
}

// catchPanics wraps those functions of the configuration that no worker calls. They are not called again.
func (c *Consumer) catchPanics() {
	l := &c.cfg.Listener
	l.Revoked = catchingOn(c, "Listener.Revoked", l.Revoked)
	l.Lost = catchingOn(c, "Listener.Lost", l.Lost)
	l.Committed = catchingOn(c, "Listener.Committed", l.Committed)
	l.Waiting = catchingOn(c, "Listener.Waiting", l.Waiting)
	l.Registered = catchingOn(c, "Listener.Registered", l.Registered)
	l.Denied = catchingOn(c, "Listener.Denied", l.Denied)
	l.Rebalanced = catching(c, "Listener.Rebalanced", l.Rebalanced)
	l.Refused = catching(c, "Listener.Refused", l.Refused)
	l.Missing = catching(c, "Listener.Missing", l.Missing)
	l.Left = catching(c, "Listener.Left", l.Left)
	if f := c.cfg.Ignore; f != nil {
		c.cfg.Ignore = func(p registry.Partition) (ignored bool) {
			defer c.catchPanic("Ignore", p, offsets.None)
			ignored = true // after a panic, the partition's records stay unread
			return f(p)
		}
	}
}

// catchPanic must be deferred.
func (c *Consumer) catchPanic(name string, p registry.Partition, offset int64) {
	if value := recover(); value != nil {
		_ = c.panicked(value, name, p, offset, keys.Batch{}) // it is logged
	}
}

func catching[A any](c *Consumer, name string, f func(A)) func(A) {
	if f == nil {
		return nil
	}
	return func(a A) {
		defer c.catchPanic(name, registry.Partition{}, offsets.None)
		f(a)
	}
}

// catchingOn is catching for two arguments, which may be a partition and an offset.
func catchingOn[A, B any](c *Consumer, name string, f func(A, B)) func(A, B) {
	if f == nil {
		return nil
	}
	return func(a A, b B) {
		p, _ := any(a).(registry.Partition)
		offset, known := any(b).(int64)
		if !known {
			offset = offsets.None
		}
		defer c.catchPanic(name, p, offset)
		f(a, b)
	}
}
