package consumer

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// A timer for each call of the application would cost more than the delivery of a record. So the
// workers only number their calls, and one goroutine looks for a number that stays the same.

const (
	// hangAfter is how long a call runs until it is logged, and how long it blocks others until it
	// counts as failing work.
	hangAfter = 30 * time.Second
	// hangCheck is the time between two looks at the workers. The durations are sums of it, so that a
	// standstill of the whole process makes no call slow.
	hangCheck = time.Second
)

// A callee is the part of the application that a worker waits for.
type callee uint8

const (
	calleeHandler callee = iota
	calleeFlush
	calleeAssigned
	calleeUnreadable
	calleeHeld
)

func (c callee) String() string {
	return [...]string{"the handler", "Flush", "Listener.Assigned", "Listener.Unreadable", "a held record"}[c]
}

// A call is one wait of a worker for the application.
type call struct {
	number uint64
	offset int64
	batch  keys.Batch
	callee callee
}

// activity says what a worker waits for.
type activity struct {
	call    call        // the latest; progress.mu guards it
	calling atomic.Bool // the worker is in that call, or between two calls of one run
}

// numberCall notes the next call; progress.mu must be held.
func (a *activity) numberCall(c callee, offset int64, b keys.Batch) {
	a.call = call{a.call.number + 1, offset, b, c}
}

// beginCall returns the batch that the call is about, if any.
func (o *delivery) beginCall(c callee, offset int64) keys.Batch {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.numberCall(c, offset, o.batchAt(offset))
	o.calling.Store(true)
	return o.call.batch
}

func (o *delivery) endCall() { o.calling.Store(false) }

// currentCall returns the zero call if the worker is in none.
func (o *delivery) currentCall() call {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.calling.Load() {
		return call{}
	}
	return o.call
}

// batchAttrs returns what the log adds to the first offset of a batch.
func batchAttrs(b keys.Batch) []any {
	if b == (keys.Batch{}) {
		return nil
	}
	return []any{"last_offset", b.Last, "records", b.Records}
}

// callAge says how long a call has lasted. Only findHangs uses it.
type callAge struct {
	call
	lasted, logAt time.Duration
	blocked       time.Duration // until the next look, if the call goes on blocking
}

// watchCalls reports the calls that hang, until the driver closes.
func (d *driver) watchCalls() {
	for pause.Sleep(d.ctx, hangCheck) {
		d.failing.ReplaceHangs(d.findHangs())
	}
}

// findHangs logs the slow calls, and describes those that have blocked others for hangAfter.
func (d *driver) findHangs() map[registry.Partition]string {
	found := map[registry.Partition]string{}
	for key, value := range d.callAges.Range {
		o, age := key.(*delivery), value.(*callAge)
		switch current := o.currentCall(); current {
		case call{}:
			*age = callAge{}
			continue
		case age.call:
			age.lasted += hangCheck
		default:
			*age = callAge{call: current, logAt: hangAfter}
		}
		if age.lasted >= age.logAt {
			age.logAt += d.c.cfg.ComplaintPause
			where := []any{"topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", age.offset, "for", age.lasted}
			d.warnings.Waiting(fmt.Sprint(age.callee, keys.SlowCall), append(where, batchAttrs(age.batch)...)...)
		}
		victim := o.blocks(age.callee)
		if victim == "" {
			age.blocked = 0
			continue
		}
		if age.blocked >= hangAfter {
			found[o.Partition] = keys.FailureAt(age.offset, age.batch.Before(fmt.Sprintf("%s hangs, and blocks %s", age.callee, victim)))
		}
		age.blocked += hangCheck
	}
	return found
}

// blocks names what waits for the worker's call, or returns "".
func (o *delivery) blocks(c callee) string {
	blocksStream := c == calleeHandler && o.ask(o.d.turns.BlocksStream)
	blocksMemory := o.ask(o.d.turns.HoldsHuge)
	switch current := o.d.table.get(o.Partition); {
	case blocksStream || blocksMemory:
		return "other partitions"
	case current != nil && current != o:
		return "the partition, which this member has claimed again"
	case !o.waiting() && o.Alive():
		return "the release of the partition"
	}
	return ""
}
