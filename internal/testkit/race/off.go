//go:build !race

// Package race tells tests whether the race detector is on.
package race

// Enabled is whether this program has the detector, which makes it ten times slower.
const Enabled = false
