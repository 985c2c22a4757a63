// Package tests tests whole daemons through their sockets and their exported methods. The folder
// upstream has the tests of daemons with --kafka. Tests that need a daemon's insides, such as the
// simulations in virtual time, are in package broker.
//
// All tests here have the build tag integration.
package tests
