// Package inspect finds and repairs inconsistencies in a registry, describes its events, and lists
// its brokers. It writes only the repairs that its caller asks for.
//
//	tree.go      the keys at one revision, read as records
//	check.go     what is wrong with them (check_topics.go, check_groups.go, check_classic.go,
//	             check_consumer.go)
//	finding.go   what each finding means, and what to do
//	confirm.go   which suspicions are still true at a second look
//	repair.go    what can be repaired without harm
//	doctor.go    the driver of all that: it reads, asks the brokers, waits
//	narrate.go   changes as sentences; follow.go brings the changes
//	brokers.go   the brokers, and whether they answer
//
// Check, Confirm and Narrator are functions of what was read; only the drivers
// talk to the store and the brokers.
package inspect
