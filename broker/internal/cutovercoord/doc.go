// Package cutovercoord moves groups between the old ZooKeeper and Muster, for --zookeeper-from.
//
// One side has a group. When that side has no members and the other has some, the group changes
// sides with its offsets. One elected daemon, the coordinator, does this for all groups. Package
// cutover has the keys, and the ways to ask for a move.
//
//	decide.go       the facts of a group, and its next step
//	steps.go        the steps
//	blocker.go      the nodes that keep the old ZooKeeper's consumers idle
//	offsets.go      which offsets a take copies
//	writeback.go    which ones go back
//	extra.go        the nodes outside Kafka's layout
//	strategy.go     when the blocker may be small
//	census.go       the keys of the groups that have yet to move
//	term.go         the driver: watches and workers
//	turn.go         how a worker gathers the facts, and reports on the group
//	coordinator.go  the election, and the session in the old ZooKeeper
//	reader.go       the session through which each daemon's clients look there
//
// # Taking a group
//
//  1. Read its offsets in the old ZooKeeper, to see that nothing blocks the move. Write "taking".
//  2. Create the blocker: a registration that is due every partition. The same multi fails if a
//     consumer is registered, unless the take is forced.
//  3. Create each owner node, or wait until its owner has released it. That also keeps out clients
//     which divide partitions by another rule.
//  4. Read the offsets again, and store them. A quiet or added partition gets the start of its log.
//  5. Write "here". The members at Muster wake up.
//
// The blocker is persistent, so a group that is here does not need the old ZooKeeper, and stays here
// while Muster is down. It names its cluster, and no other touches the group until an operator takes it there.
//
// # Returning a group
//
//  1. Write "returning", if nothing reads the group here, and no client reads or waits at Kafka. A forced return idles the
//     members, and waits until they have released their partitions.
//  2. Release the hold in Kafka.
//  3. Write the offsets to the old ZooKeeper.
//  4. Delete the blocker and its owner nodes. Once the blocker is gone, no repeated step writes offsets.
//  5. Write "zookeeper".
//
// # Fencing
//
// Each write to the registry compares the coordinator's key and the group's record. Before it writes
// to the old ZooKeeper, a step raises the version of the group's node there, and then makes those
// comparisons. Each of its multis checks that version. So a former coordinator, or a request that was
// delayed, either has written before the version rose or fails.
//
// # Limits
//
//   - A consumer whose session has expired reads on until it learns that, as it does within one
//     ZooKeeper. Its records come twice.
//   - Muster's consumers do not wait if their etcd user may not read /cluster/, and no daemon with
//     --zookeeper-from is registered. They claim in etcd itself. The first claim
//     forces a take, which sends them back to the old ZooKeeper's offsets. What they have read until then comes twice.
//   - The blocker follows the subscriptions of both sides, but nobody waits for it: a consumer in the old
//     ZooKeeper does not ask, and the members here must not depend on that ZooKeeper. For that moment such
//     a consumer can read a topic that is new to the group. Its offsets are copied if Muster has none.
//   - A take writes only to the registry. A group that reached phase topic before the flag came goes on
//     at the topic's offsets, and repeats what it has read in the old ZooKeeper since.
package cutovercoord
