package registry

import (
	"context"
	"errors"
	"fmt"
)

// WriteTarget writes at key a group's target record, the assignment that a sticky group moves
// towards, and returns the revision of the write. The existing record must have been last
// written at the revision replace; 0 means that there must be none. g must hold too, so that
// no target is based on an outdated group. Otherwise the error wraps [ErrStale].
//
// A call whose reply was lost may have taken effect. A retry then returns ErrStale.
func WriteTarget(ctx context.Context, st Store, g Guard, key string, value []byte, replace int64) (revision int64, err error) {
	if len(value) == 0 {
		return 0, errors.New("write target: the record would be empty")
	}
	res, err := st.Txn(ctx, Txn{
		If:   append([]Cond{ModifiedAt(key, replace)}, g.conds()...), // a loser fails before the costly check
		Then: []Op{Put(key, value, 0)},
	})
	if err != nil {
		return 0, fmt.Errorf("write target: %w", err)
	}
	if !res.Succeeded {
		return 0, fmt.Errorf("write target: %w", ErrStale)
	}
	return res.Revision, nil
}
