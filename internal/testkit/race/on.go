//go:build race

package race

// Enabled is whether this program has the detector, which makes it ten times slower.
const Enabled = true
