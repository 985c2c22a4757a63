package soak

import (
	"flag"
	"runtime/debug"
	"strconv"
)

// SetParallel lets n parallel tests run at a time, unless -parallel was given.
// The default of one per processor is too low for tests that mostly wait. Call
// it from TestMain, before the flags are parsed.
func SetParallel(n int) {
	if err := flag.Set("test.parallel", strconv.Itoa(n)); err != nil {
		panic(err)
	}
}

// CollectLess trades memory for time in a package whose tests make much garbage and keep little.
// Call it from TestMain. It leaves a full run alone, whose heaps can be large.
func CollectLess() {
	if !Enabled() {
		debug.SetGCPercent(400)
	}
}
