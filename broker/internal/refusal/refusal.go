// Package refusal divides a shared transaction that etcd refuses permanently, so that not all of
// its writes fail.
package refusal

import (
	"errors"

	"github.com/muster-io/muster/registry"
)

// Final reports whether the store has refused a transaction for what it contains. Nothing was
// written, and only an operator can make the same transaction succeed.
func Final(err error) bool {
	return errors.Is(err, registry.ErrTxnLimit) || errors.Is(err, registry.ErrPermission)
}

// Split calls try for items, and after a Final error for each half in turn. It calls failed for
// the items that are refused on their own, and for those whose attempt fails in another way.
func Split[T any](items []T, try func([]T) error, failed func([]T, error)) {
	switch err, half := try(items), len(items)/2; {
	case Final(err) && half > 0:
		Split(items[:half], try, failed)
		Split(items[half:], try, failed)
	case err != nil:
		failed(items, err)
	}
}
