package consumer

import "slices"

// passGate waits until Batching.Gate admits the batch, and cuts the batch to the admitted records. It
// returns nil if the worker must end.
func (g *gatherer) passGate() (done func()) {
	if g.Gate == nil {
		return func() {}
	}
	offered := len(g.list)
	if i := slices.IndexFunc(g.list, func(r *Record) bool { return g.Gate.Isolates(r.Value) }); i >= 0 {
		offered = max(i, 1)
	}
	admitted, done := g.Gate.Admit(g.o.Ownership, offered)
	if admitted > 0 && admitted < len(g.list) {
		g.cutBatch(admitted)
	}
	return done
}

// cutBatch keeps the first n records. The others are fetched again, so that no commit passes them.
func (g *gatherer) cutBatch(n int) {
	o, next := g.o, g.list[n].Offset
	g.list = g.list[:n]
	o.mu.Lock()
	defer o.mu.Unlock()
	if g.batch.listed { // otherwise a seek has already moved the position
		o.position = next
		o.passed = min(o.passed, next)
		o.fetchOn()
	}
}
