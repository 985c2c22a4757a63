// Package holds keeps the offsets of a daemon's groups in the groups of the same names in Kafka.
//
// While a group's consumers read through the daemons, its coordinator holds the group in Kafka: it
// is a static member that owns all partitions of the group's topics, and commits as that member.
// Clients of Kafka itself wait without partitions. All daemons of a cluster use one
// instance id, so a daemon that takes over fences the former holder.
//
//	request.go   what the coordinator asks
//	state.go     the state of one group
//	machine.go   its next action
//	classic.go   how clients of the classic protocol wait
//	optional.go  the hold of a group in phase registry
//	batch.go     how commits are decided and merged
//	results.go   how the result of an action changes that state
//	holds.go     the driver
//	member.go    the requests of a member to Kafka
//	session.go   the search for a session timeout that Kafka allows
//	lasting.go   offsets that do not expire
//	marks.go     the metadata by which Muster knows those offsets
//	describe.go  the questions that need no membership
//
// # States
//
// A leave, a lapse or Kafka's word that the member is gone sets the first three back to their start.
//
//	standing   unproven -> holding          the member has read the offsets
//	           any -> outvoted              a join shows that others have the group; a leave follows
//	genState   upToDate -> rebalancing      a heartbeat says so, an action fails, or an assignor is added
//	           any -> stale                 Kafka refuses the generation, or a commit may still arrive
//	           any -> upToDate              a join succeeds
//	doubt      noDoubt <-> aboutMembers     a heartbeat suggests a change; a look succeeds or fails
//	           any -> aboutPartitions       a join ends without the lead; a successful look ends it
//	protocol   any -> newer, converted      a look shows the newer protocol to an outsider, or to a member
//	           converted -> reverted        a look shows classic clients; their eviction leads to classic
//	           any -> classic               any other look
//	local      any -> noMembers             a survey finds none, or the group is released
//	           noMembers -> someMembers     a survey finds some
//	           any -> takenMembers          a survey finds some, and a cut-over has taken the group
//	           any -> kafkaMembers          they use Kafka, have committed to it, or have a hold that is not optional
//	           any -> orphaned              another daemon coordinates; a request or survey ends it
//
// # When a hold begins and ends
//
// Reading offsets takes no hold. A lag monitor gets Kafka's offsets, whoever has the group. A hold
// begins with a join, a commit, or the fetch of a member for a topic to which it subscribes. So a
// consumer that assigns its own partitions is held from its first commit. ZooKeeper members do not
// name themselves in a fetch: one of version 1 or 2 counts as theirs during their rebalance (with
// pykafka, if it has that client id), unless it names other topics or its connection has listed or described groups.
// The hold of a group with a pause or a drain has all subscribed topics, because nobody may fetch theirs.
//
// The holder's session is 60 s, or a time that Kafka's group.min.session.timeout.ms and
// group.max.session.timeout.ms allow. Without DescribeConfigs on the cluster it finds one by trial.
// The 45 s below change in proportion.
//
//   - A client joins at Kafka. It waits without partitions until the release. With the classic
//     protocol it needs the assignor range, roundrobin, sticky or cooperative-sticky, or the one of
//     the members here. Others, and Kafka Streams, fail with INCONSISTENT_GROUP_PROTOCOL.
//   - Another cluster of Muster joins at the same time. Kafka makes the first one the leader, and the
//     other leaves.
//   - A member starts at Muster while Kafka's clients have the group. It waits for its offsets
//     until they have left.
//   - Another daemon becomes the coordinator. It takes the holder's place, and Kafka refuses the
//     former holder's commits.
//   - Kafka has not confirmed the hold for 45 s, or its clients have got the group. The daemon
//     makes the members rejoin, and they wait for their offsets. They repeat their uncommitted
//     records.
//   - A daemon cannot enter the group of its members, as in a take-over. It stops them in the same way:
//     at once if Kafka refuses, and after 10 s of other failures.
//   - Kafka hides the members, because a client with group.protocol=consumer has a topic that the daemon
//     may not describe. The daemon takes the holder's place only if a heartbeat proves that there is one.
//
// The holder releases the group on muster offsets release, or 30 s after the last member has left.
// It skips those 30 s if a client of Kafka waits. After a commit by a client that is no member, it
// keeps the group for 30 s, and after commits over 5 s or more, for 10 minutes. The commit of an admin
// client takes no hold, and neither does any while the old ZooKeeper has the group.
//
// Consumers in phase registry never ask Kafka for offsets, so they never wait for its clients. Those clients wait for
// them only under the hold of optional.go. The doctor reports a group that both sides read. Holds also have these limits:
//
//   - A daemon cannot stop a running consumer that is no member of its group, such as one that
//     assigns its own partitions. Once Kafka's clients have left, its next commit can move their
//     offsets back. The group with the empty name is never held.
//   - While a client with group.protocol=consumer waits, it gets the partitions and topics that are
//     added. Old consumers that need those wait until one side stops.
//   - While Kafka hides the members, a daemon that takes over assumes that the hold has all partitions of
//     the topics of the members here. Both sides then read those that the waiting client has got before.
//   - For up to 3 s after the last such client has left, a new one can get partitions and read
//     beside the old consumers. Kafka has cut the holder's assignment, and tells it only at a heartbeat. Such a
//     client can also get the group if it comes just as another daemon takes over a group that rebalances.
//   - Kafka may make a classic client the leader if it joins just before the holder evicts the others, or
//     if the holder has missed the whole stay of the client with the newer protocol. The classic clients
//     then have the group, and the old consumers are stopped.
//   - A classic client that was killed keeps a rebalance open until its session ends. Commits go on,
//     but further partitions and a take-over by another daemon wait that long.
//   - For up to 3 s after Kafka has moved the group's coordinator, it refuses classic clients that lack
//     the group's chosen assignor, which is range while nobody waits.
//   - If the holder's daemon dies and no other has seen a member of the group, clients of Kafka wait
//     until the holder's session ends. The hold may serve a consumer that is no member.
//   - A former coordinator keeps the hold of a consumer that is no member until the new one gets a request.
//     It completes no rebalance, so a classic client waits in its join until the hold ends or is released.
//   - A former coordinator that stands still just before it joins can displace the holder. A client
//     that waits then gets the group, and reads beside the old consumers for a few seconds, until
//     they are stopped.
package holds
