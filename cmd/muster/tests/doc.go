// Package tests runs the whole program against real daemons. It also tests the packages that link
// the daemon or etcd, because each further test binary of that size takes seconds to link.
package tests
