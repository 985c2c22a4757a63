// Package tests runs the whole program against real daemons. It also tests the packages that link
// the daemon or etcd, because each further test binary of that size takes seconds to link.
//
// Most files have the build tag integration. The files without it run each command at least once, and
// follow each of Muster's uses from end to end:
//
//   - An operator asks who owns what, and why: groups_test.go, status_cluster_test.go and doctor_test.go.
//   - Old consumers migrate: cutover_test.go, migration_page_test.go and the scene "replace" of TestDemoScenes.
//   - Workers share out partitions: groups_orders_linux_test.go.
//
// A helper that both kinds of files need belongs in a file without the tag, such as run_rig_linux_test.go.
package tests
