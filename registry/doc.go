// Package registry records in etcd which processes are alive and which keys they own.
// Muster's daemons and groups are built on it, and any program can use it for its own keys.
//
// Most programs need only these names:
//
//   - [Store] is the connection to etcd.
//   - [Announce] tells other processes that this process is alive.
//   - [OpenView] follows the keys of other processes, and a [View] shows those keys.
//   - [OpenSession] starts a [Session], which keeps a lease alive.
//   - [Own] waits until this process owns a key, and returns an [Ownership].
//
// Most other names serve Muster's daemons and tools.
//
// # Usage
//
// First open a [Store]. Package registry/etcdclient connects to an etcd cluster. For tests,
// package registry/memory is a Store in memory, and package registry/registrytest starts a
// real etcd. Close the Store after everything that uses it.
//
// To tell others that this process is alive, call [Announce]. It creates a key that
// disappears when the process dies, and creates it again after a lost session. Call
// [Announcement.Close] to delete the key. [Register] creates such a key once, for a caller
// that manages its own session.
//
// To follow other processes, call [OpenView] with the prefixes of their keys. Wait on
// [View.Changed], then read [View.Snapshot]. A snapshot shows all prefixes at one revision.
// Call [View.Close] at the end.
//
// To own a key exclusively:
//
//  1. Call [OpenSession]. The session renews a lease in the background.
//  2. Call [Own]. It waits until the key is free, and creates it under that lease.
//  3. Do the work under [Ownership.Context], which ends when the key is lost.
//  4. Call [Ownership.Release], and finally [Session.Close].
//
// # The caller's duties
//
// Fence every write that depends on an ownership. A process can be suspended between a check
// and a write, and wake up after another process has taken the key. Add [Ownership.Fence] to
// the conditions of each transaction on the same Store. Pass [Ownership.Token] to any other
// system, and have it reject a token that is lower than one it has seen.
//
// Check [Session.Alive] or [Ownership.Alive] before an action that cannot be fenced. A
// session's deadline is earlier than the expiry of its lease, so Alive turns false before
// the lease expires.
//
// Treat the loss of a session as final. Close the session, open a new one, and call Own again.
//
// Expect that a failed call of the Store may have taken effect, if only its reply was lost.
//
// Without a Logger, sessions and announcements send their warnings to slog.Default(). A [View] reports
// its troubles only to a Logger or a Listener in its options. Listeners must not block.
//
// # Muster's own keys
//
// [Root] and [GroupPaths] build the keys of brokers, topics and groups, and [Root.Locate]
// parses them. Record types such as [TopicRecord] describe the values. [CreateTopic],
// [GrowTopic], [ChangeTopicConfig] and [DeleteTopic] manage topics. [Backup] or [StreamBackup],
// and [Restore], copy a whole registry.
//
// [Claim] and [Release] create and delete the owner keys of many partitions at once. To
// share partitions within a group, use package rebalance/membership, which calls them.
package registry
