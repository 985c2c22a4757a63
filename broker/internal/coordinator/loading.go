package coordinator

import "errors"

// Loading reports whether a partition refuses operations with ErrLoading.
func (r *Runtime[M]) Loading(p int32) bool {
	r.mu.RLock()
	l := r.leaders[p]
	r.mu.RUnlock()
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return errors.Is(l.refuse, ErrLoading)
}
