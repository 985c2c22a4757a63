package contain

import (
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
)

// A Panic is a panic on its way to another goroutine, with the stack on which it began.
type Panic struct {
	value any
	stack []byte
}

func (p *Panic) String() string { return fmt.Sprintf("%v\n\n%s", p.value, p.stack) }

// Catch calls f, and returns its panic or nil.
func Catch(f func()) (p *Panic) {
	defer func() {
		value := recover()
		p, _ = value.(*Panic)
		if p == nil && value != nil {
			p = &Panic{value, debug.Stack()}
		}
	}()
	f()
	return nil
}

// Resume continues the panic on the calling goroutine. It does nothing if p is nil.
func (p *Panic) Resume() {
	if p != nil {
		panic(p)
	}
}

// A Group is like a sync.WaitGroup, but the panic of a goroutine continues in Wait.
type Group struct {
	work  sync.WaitGroup
	first atomic.Pointer[Panic]
}

// Go calls f in a new goroutine. If others wait for a signal from f, it must defer that.
func (g *Group) Go(f func()) {
	g.work.Go(func() { g.first.CompareAndSwap(nil, Catch(f)) })
}

// Wait waits for all goroutines, and then resumes the first panic since the last Wait.
func (g *Group) Wait() {
	g.work.Wait()
	g.first.Swap(nil).Resume()
}

// Each calls f for 0 to n-1 in a Group, at most limit at a time, and waits for all calls.
func Each(n, limit int, f func(i int)) {
	var work Group
	var next atomic.Int64
	for range min(n, limit) {
		work.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				f(i)
			}
		})
	}
	work.Wait()
}
