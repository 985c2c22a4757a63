//go:build !linux

package children

// ReapOrphans does nothing, because the Runner refuses the platform.
func ReapOrphans() (stop func()) { return func() {} }
