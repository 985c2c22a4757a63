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
// # Lag and transactions
//
// A transaction ends with a marker, which takes an offset and is no record. Lag counts up to a
// log's last plain or committed record, and omits the markers on the way. A group at offset 11 of a
// log that ends at 12 can therefore be caught up.
//
//   - A log remembers its latest 1,000 markers. Older ones count as lag.
//   - Aborted and open records count only if a plain or committed record follows them.
//   - Kafka's tools subtract the offsets, and so show more lag.
//
// A partition waits for an open transaction in these cases:
//
//   - The transaction has uncommitted records, and the group has read all that precedes them or has
//     no offset. The lag may be 0.
//   - The transaction has pending offsets of the group, so the partition's next owner cannot know
//     where to start. It does not count while the present owner goes on committing.
//
// When the transaction is 5 s old, "muster groups describe" and the page name its producer. At 30 s
// the group has the trouble "transaction", and the doctor reports "transaction-awaited". That also
// applies to a healthy producer whose transactions take so long. The wait does not count towards a
// stall. The daemon cannot see a member's isolation level, so a reader of uncommitted records that
// hangs just before an open transaction also seems to wait for it.
//
// With --kafka, Muster has only Kafka's own requests. It fetches from a group's offset, and omits
// the markers and aborted records that precede the next record:
//
//   - Later markers and open records count as lag. Pending offsets and owners without an offset are
//     not recognized, and can show as "stalled".
//   - A daemon fetches once an offset has stood for 7 s, and not again after it has found a record.
//     A command fetches for offsets within 1,000 of the end. Either examines up to 200 offsets at a
//     time, for up to 2 s.
//   - The producer is named by its producer id, and the age counts from when the daemon first saw
//     the wait.
//
// # Stalls
//
//   - Time without an owner does not count. A group that starts on an old backlog gets its full
//     time.
//   - A new owner does not start the count again, so a consumer that crashes on one record over and
//     over is found. Before the first commit, it must return within 10 min. The trouble stays for
//     30 s after an owner has left, and then becomes no_members.
//   - A log whose records have all been deleted gives no trouble, because librdkafka skips them
//     without a commit. The lag still counts them, as in Kafka.
//   - A partition without an offset is behind once its log has grown under an owner. The stall has
//     never_committed, and its "offset" and "lag" count from the log's end when the daemon first
//     saw that owner. Members that only hold partitions, such as those of "muster run", need not
//     commit.
//
// In a share group, a partition's offset is its start offset, that of the first unfinished record.
// Lag is the log end minus the start offset and the finished records after it. With read_committed,
// the log ends at the last stable offset. Each finished record counts as a commit.
//
// In a share group, a stall takes two lock durations in place of the owner's interval, which is 60
// s by default. Several members on one partition are no trouble, and neither are members that come
// and go.
//
// # Pauses, drains and reserved places
//
// Each is a [Placement], and no trouble. A paused or reserved partition has a standing of its own. Its
// lag is in the group's lag, but not in the trend. A pause ends a stall, and a restart does not.
// Drains and restarts within the window do not count as a group that keeps rebalancing.
//
// A drained member keeps the topics that it had: it is described with them, and their lag counts.
//
// # Wrong keys
//
// An Observer shares those checks of the doctor that need only one group's keys, such as that for a
// member which commits to another store. A partition whose offset such a key keeps still is no stall.
//
// # Jobs
//
// A job commits without being a member, as a client does that calls "assign". It gets the same time
// for its next commit as a member. A reset or import with "muster offsets" is no job; one with
// Kafka's tools looks like a job that has died. If a running job commits nothing of a topic with
// lag for 90 s, it counts as no longer reading that topic. If it commits only some of a topic's
// partitions, it is falling_behind, and the trouble names the others.
//
// # How a daemon observes
//
// One look cannot tell a trend, so daemons observe the groups: every daemon with --http, and the
// one that has been registered longest. The commands read members, offsets and lag themselves, and
// ask the five oldest daemons for the rest. Without one, trends and troubles are unknown.
//
// What a daemon has observed is in its memory. After a restart it needs up to 90 s to find a stall
// again, and "since" starts anew. It also forgets the jobs that commit to the registry, and which
// topics a stopped group read last.
//
// A daemon that has not read a group's change within 6 s is behind. It then reports that, and none
// of that group's troubles, which may have ended.
//
// A daemon follows at most 5,000 groups, and takes no more once they have 50,000 partitions. With
// --http it then prefers the groups with members, and the page counts the others. Without --http it
// stops observing, and checks again every 10 minutes. "muster groups" shows the state and lag of
// all groups in either case.
//
// # Costly groups
//
// To check an assignment, daemons and tools expand a registry group's filters and divide its
// partitions, as its members do. They do that only within these limits:
//
//   - characters of all different filters, with repetitions such as {1000} written out: 200,000.
//   - topics in the cluster times the different pairs of filter and number of streams: 1,000,000.
//   - time for the filters to match: 250 ms for all topics, 100 ms for one.
//   - members times the sets of topics with different subscribers: 1,000,000.
//   - streams times those sets, while "sticky" has no current target: 100,000.
//
// With "range" and "roundrobin", streams without a partition cost nothing. A group whose members
// all subscribe alike has one set of topics.
//
// Beyond a limit the group is too costly to check. Its members have no such limit, and work as
// before. It is shown with its members, owners, offsets and lag, and with the reason, but any
// registered owner counts as right. Beyond one of the first three limits, the topics of its filters
// are unknown too. "muster groups verify" and "plan" fail, and the doctor reports
// "group-too-costly".
//
// # ZooKeeper members
//
// Libraries other than the JVM consumer have the strategy "client-defined", because Muster does not
// know their rule. So do JVM consumers whose owners fit neither range nor the roundrobin of any release.
// The group is "stable" when every subscribed partition has a registered owner,
// DUE is "-", and "plan" needs --strategy. If a member states no subscription, the topics in which
// it owns a partition count.
//
// "watch" and the metrics may count one change as several rebalances, because the group can look
// stable before the last member has reacted.
package groups
