package coordinator

import "time"

// Hold is like Submit, but the call stays open until a Result lists it in Release, or the
// partition fails or is resigned. op runs at most once, as if its Result had Once set. An
// open call does not count towards MaxQueued, so the machine must limit their number.
func (r *Runtime[M]) Hold(p int32, op func(m M, call *Call, now time.Time) Result) *Call {
	o := &operation[M]{hold: true}
	o.run = func(m M, now time.Time) Result { return op(m, o.call, now) }
	return r.submit(p, o)
}

// Post runs op like Submit, but regardless of MaxQueued and without an answer. It is for
// the results of work that the machine has asked for. op is dropped if the partition is
// not being served, and may meet a machine that was loaded since.
func (r *Runtime[M]) Post(p int32, op func(m M, now time.Time) Result) {
	r.submit(p, &operation[M]{run: op, unlimited: true})
}

// takeEffect carries out the result of an operation that cannot be run again. It returns
// what remains to be done, which is the write of its records, if any.
func (c *core[M]) takeEffect(op *operation[M], r Result) (outcome[M], bool) {
	if op.call != nil {
		op.call.needs = freshProof
	}
	if op.hold {
		if c.open == nil {
			c.open = map[*Call]struct{}{}
		}
		c.open[op.call] = struct{}{}
		op.call.dequeue()
	} else {
		c.complete(op.call, nil)
	}
	for _, call := range r.Release {
		if _, open := c.open[call]; open {
			delete(c.open, call)
			if len(c.open) == 0 {
				c.open = nil // a map never shrinks
			}
			c.complete(call, nil)
		}
	}
	c.setTimers(r.Timers)
	if len(r.Records) == 0 {
		return outcome[M]{}, false
	}
	if r.Written == nil {
		r.Written = func(error, time.Time) Result { return Result{} }
	}
	write := &operation[M]{call: &Call{written: r.Written}}
	return outcome[M]{operation: write, result: Result{Records: r.Records, Once: true}}, true
}

// resume queues the continuation of a write that has ended with err.
func (c *core[M]) resume(written func(error, time.Time) Result, err error) {
	if c.failed != nil {
		return
	}
	c.queue.push(&operation[M]{run: func(_ M, now time.Time) Result {
		r := written(err, now)
		r.Once = true
		return r
	}})
}
