// Package rig has what the modules conformance, deploy and bench need to run real programs.
// It is a module without dependencies, so that they can share it without depending on the product.
package rig

import "flag"

// DisableResultCache keeps go test from storing the result of this run. TestMain calls it before m.Run.
//
// The cache sees neither what a child process reads nor any file outside the module. So a test that
// builds the product in a child process would print "ok (cached)" after the product has been broken.
// The go command stores a result only together with the log of what the test has read, and this
// function turns that log off.
func DisableResultCache() {
	flag.Parse() // m.Run would otherwise parse the flags, and turn the log on again
	if err := flag.Set("test.testlogfile", ""); err != nil {
		panic("rig: turn off the test log: " + err.Error())
	}
}
