package soak

import (
	"flag"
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
