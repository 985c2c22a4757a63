package offsetroute

import (
	"cmp"
	"context"
	"errors"

	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/registry"
)

// writeDivided is write, but divides what etcd refuses for good, so that no group fails for
// another's sake.
func (w *registryWriter) writeDivided(ctx context.Context, parts []*registryPart) (failure error) {
	try := func(some []*registryPart) error {
		for _, part := range some {
			part.err = nil // of the undivided attempt
		}
		return w.write(ctx, some)
	}
	refusal.Split(parts, try, func(failed []*registryPart, err error) {
		if part := failed[0]; errors.Is(err, registry.ErrTxnLimit) && len(part.puts) > 1 {
			half := len(part.puts) / 2
			first, second := &registryPart{putTerms: part.putTerms, puts: part.puts[:half]}, &registryPart{putTerms: part.putTerms, puts: part.puts[half:]}
			if err = w.writeDivided(ctx, []*registryPart{first}); first.err == nil {
				err = w.writeDivided(ctx, []*registryPart{second})
			}
			part.err = cmp.Or(first.err, second.err)
		}
		failure = cmp.Or(failure, err)
	})
	return failure
}
