//go:build !race

// Package race tells tests of the race detector.
package race

// Enabled is whether this program has the detector, which makes it ten times slower.
const Enabled = false
