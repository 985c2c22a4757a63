// Package offsets stores how far a group has read each partition. An offset is always that of
// the next record to read.
//
// Most programs need only these names:
//
//   - [NewManual] returns a [Manual], which fetches and commits a group's offsets.
//   - [Claim] names a partition, and carries the token of the partition's owner.
//   - [Manual.Resume] tells where to start reading, or [None] if nothing is committed.
//   - [Manual.Commit] stores an offset.
//   - [ErrFenced] means that another process may own the partition now.
//
// A group keeps its offsets in the registry ([InRegistry]), in the topic __consumer_offsets
// ([InTopic]), or in both while it migrates ([InBoth]). The registry needs only etcd. The
// topic needs a daemon, and is where Kafka groups commit.
//
// Package rebalance/consumer commits offsets by itself. Use this package in a program that
// chooses its own partitions, or that reads records with another client.
//
// # Usage
//
//  1. Call [NewManual] with the group's storage and a registry.Store.
//  2. If other processes may read the same partition, call [registry.Own] on its owner key,
//     and put the ownership's token into the [Claim]. A partition's only reader uses token 0.
//  3. Call [Manual.Resume] to learn where to start. [None] means that nothing is committed.
//  4. Process records, and call [Manual.Commit] with the offset after the last finished one.
//  5. Release the ownership after the last commit, and call [Manual.Close].
//
// # The caller's duties
//
// Fetch only after the claim. An earlier fetch can miss the previous owner's last commit.
//
// Never treat an error as "nothing committed", or the group will skip or repeat records.
//
// Stop reading a partition after [ErrFenced], because another process may own it. After any
// other error the commit may or may not be stored, so try again.
//
// Use one Manual for an ownership, from its first fetch to its last commit. The Manual
// keeps its commits in order, so that a delayed one cannot overwrite a later one.
//
// Give each call a context with a deadline. While the group's coordinator is unreachable,
// the calls retry until the context ends.
//
// # Lower layers
//
// [Store] is the interface below Manual, and leaves the retries of commits to its caller.
// [Registry], [Topic] and [Dual] implement it, and [New] chooses among them.
//
// The rest of the package serves daemons and tools. [Table] is the coordinator's state
// machine for one partition of the offsets topic, and [PartitionOf] maps a group to its
// partition. [ReadKey], [ReadValue], [AppendKey] and [AppendValue] convert the topic's
// records. [Fence] orders the commits of successive owners.
package offsets
