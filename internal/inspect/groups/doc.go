// Package groups describes the members, owners, offsets and history of groups, and deletes groups
// that have no members.
//
// A group is either a registry group or a Kafka group, which a daemon coordinates. A Kafka
// group is a classic group, a consumer-protocol group (KIP-848) or a share group (KIP-932). During
// a migration, a mixed group has members of both.
//
// [Survey], [Describe], [Verify], [History] and [MakePlan] each take one look at the registry
// and the coordinators. An [Observer] follows all groups over time. [Read] does no I/O: it
// judges the partitions for callers that have the keys already.
//
// # Files
//
//	picture.go, standing.go  who owns each partition, and whether that is right
//	describe*.go, layout.go  one look at a group, with its offsets and lag
//	elsewhere.go             its owners in the old ZooKeeper and at Kafka
//	facts.go, list.go        the summary that tools, metrics and the page share
//	history*.go, moves*.go   why partitions moved
//	plan*.go, verify.go      what would move, and whether the group has settled
//	observer*.go             how a daemon follows all groups, and within which limits
//	progress.go              the samples for internal/inspect/lag, which finds stalls and trends
//	losses.go                records that a log drops before the group has read them
//	transactions.go          how transactions count in lag
//	troubles*.go, status*.go what needs an operator
//
// The manual for operators is docs/inspect.md.
package groups
