// Package group has the state machines of classic, consumer-protocol and share groups. The files of the
// last two begin with "consumer" and "share". The package does no I/O, reads no clock and starts no goroutine.
//
// A driver loads the log with Load and Loaded, and then passes in requests and events. Each
// returns an Output, which the driver must carry out. The driver reports the end of a write,
// claim or release with Written, Claimed or Released, and calls Tick when a timer fires.
//
// No member learns an assignment before the log has it. Of a classic group the log has only
// complete generations and empty groups, as in Kafka; a rebalance is kept in memory. Of a
// consumer group or share group it has every step; see dirty_records.go.
//
// # Held heartbeats
//
// heartbeat.go and consumer_pace.go have the holds and intervals of each client library. Any other
// request on the connection ends a hold. Share groups are not held, nor are classic members of
// libraries other than Java, librdkafka and franz-go. Nor is a member held in these cases:
//
//   - It has partitions to give back. It could not report that during a hold.
//   - It is franz-go with transactions, which ends each transaction only after the response to a
//     heartbeat.
//   - It is a static classic Java member, or Kafka Streams. These close without LeaveGroup, and
//     would wait for the hold.
//   - Its group is not one of consumers, as with Kafka Connect. Such clients are not tested.
//   - It has never sent a request during a hold, and has twice in a row sent one right after a
//     hold. The client or a proxy allows only one request at a time.
//   - Its connection has ended during a hold, or right after one. A timeout may be too short. Holds
//     resume after a minute, and that pause doubles each time. If the hold had lasted 500 ms, later
//     ones are half as long, and the next such end stops them.
//   - It is librdkafka or an unknown client with the consumer protocol, and its round trip is 150
//     ms or more. The response would come after its timeout. The daemon measures the round trip at
//     ApiVersions.
//
// A classic rebalance needs every member, so one that cannot be reached delays it by up to its
// interval, as with Kafka. That is likely in a large group whose members commit often. Use the
// consumer protocol there, or lower heartbeat.interval.ms.
//
// In a cooperative rebalance whose first round only takes partitions away, the syncs of unchanged
// members wait up to 500 ms for the second round. That saves a heartbeat interval.
//
// Holds have these costs:
//
//   - franz-go, and any client of the consumer protocol, reports a new subscription only when the
//     hold ends.
//   - With the consumer protocol, Java and librdkafka send a heartbeat every second, and librdkafka
//     reconnects if a response takes longer than that. franz-go sends one more for each request
//     that ends a hold, up to 10 a second.
//   - A client does not state its limits. One whose request timeout is below its heartbeat interval
//     times out once, and one that allows a single request at a time waits twice.
//   - A held member notices even a short outage of its proxy or daemon. A classic franz-go member
//     joins again if it then reaches no broker.
//   - Classic librdkafka and franz-go members measure their patience from the response, so their
//     sessions start again when a hold is answered. If such a member hangs or loses its host, it is
//     removed up to one hold later. A process that dies closes its connection, and gains no time.
//
// # Conversions
//
// A classic group cannot be converted in these cases. The new client then gets GROUP_ID_NOT_FOUND
// with the reason, on Kafka 4.4 as on Muster:
//
//   - Its members are not consumers.
//   - An assignor other than cooperative-sticky passes user data to them, as sarama's sticky does.
//   - It has a member of kafka-go, whose subscription is malformed.
//
// A consumer-protocol group does not become a classic group if it exceeds the limits of one.
//
// # Pauses
//
// The history records when each partition stopped and resumed, as far as the coordinator can see
// it. If its member stays, a partition stops at the next classic join that does not list it as
// owned, or when the member reports its revocation. Otherwise it stops when the member leaves, is
// removed or closes its connection, or at the last sign of life of one that has died.
//
// In a classic group, a partition resumes when its member gets the response to SyncGroup. A client
// stops reading shortly before it joins, so the real pause is somewhat longer. In a
// consumer-protocol group, a partition resumes when the coordinator gives it to the next member, or
// to a static member's new process. Groups of other protocol types, such as connect, have no such
// record.
//
// # Failures and limits
//
// After a load, all sessions and deadlines start again. A classic group continues in its last
// stable generation, and a consumer-protocol group where it was.
//
// A classic group counts a JoinGroup that arrives after its own repetition, as Kafka does. That join
// lacks the partitions which the member has got since, so the leader may give them to others. They
// have two readers until the member's next heartbeat, and its commits are refused meanwhile.
//
// In a consumer-protocol group, every change is in __consumer_offsets before a member learns of it.
// While a change cannot be written, the group's heartbeats get COORDINATOR_NOT_AVAILABLE, which
// clients retry, and the coordinator repeats the write every second. These heartbeats still renew
// their sessions, and the time to give partitions back starts only when a member is told.
//
// A consumer-protocol group can outgrow a limit without a request:
//
//   - If new topics give an expression too many matches, its members keep the old ones.
//   - If topics grow or members leave, and the next target does not fit a record or the group's
//     memory, the group keeps its old target. Members go on reading what they have, but no other
//     partition gets a reader. The coordinator tries again every second, so more members or a
//     higher max.message.bytes help at once.
//
// Regular expressions have RE2's syntax, and also match internal topics. They are matched in the
// background, so a member's first assignment lacks the matches.
//
// # Differences from Kafka 4.4
//
// In a classic group:
//
//   - A static member that restarts with other topics starts a rebalance. Kafka keeps the old
//     assignment, so nobody reads the new topics.
//   - OffsetDelete protects the topics of the current members. Kafka uses the subscriptions from
//     the start of the generation.
//   - A restarted static member gets its new session timeout at once, and its SyncGroup counts for
//     its predecessor's.
//   - A join phase ends as soon as the last awaited member is refused by a full group.
//   - A commit to an empty group, or with its own retention, can expire later than in Kafka.
//   - A group that never had members disappears when its last topic is deleted.
//   - A join or sync that a later one replaces gets an error. Kafka never answers it.
//
// In a consumer-protocol group:
//
//   - A new topic matches an expression. Kafka 4.4: after a heartbeat, and at most every 10 s.
//     Muster: at once.
//   - A member changes to an expression that matches nothing, and others keep the old one. Kafka
//     4.4: Nobody reads its partitions until the next rebalance. Muster: They move.
//   - A running static member joins again under its own id. Kafka 4.4: UNRELEASED_INSTANCE_ID,
//     which stops a Java consumer. Muster: It gets its assignment back.
//   - A static member's successor commits with an epoch from before the instance had the partition.
//     Kafka 4.4: It is accepted, so a late commit can set the offset back. Muster:
//     STALE_MEMBER_EPOCH.
//   - A static franz-go member leaves without its instance id. Kafka 4.4: The leave is refused, and
//     the next process waits for the session's end. Muster: It is accepted.
//   - A response to librdkafka is lost. It then does not ask for its assignment again. Kafka 4.4:
//     It is fenced, or never learns of the change. Muster: It keeps its place, and every response
//     has its assignment. It is not asked for a partition before it has reported it, for up to 10
//     s.
//   - A heartbeat from a connection that the member has given up arrives after later ones. Kafka
//     4.4: The protocol has no order within an epoch. Muster: NOT_COORDINATOR.
//   - Two responses to a member in a row are lost. Kafka 4.4: It may be fenced. Muster: It keeps
//     its place.
//   - A group with classic members is loaded. Kafka 4.4: They get the session timeout of the
//     consumer protocol. Muster: They keep their own.
//   - A group becomes a consumer-protocol group while a cooperative member gives partitions up.
//     Kafka 4.4: These count as free. Muster: They stay with the member until it has joined again.
//   - A group becomes a classic group while a member has an older epoch. Kafka 4.4:
//     ILLEGAL_GENERATION; the member loses its partitions without a commit. Muster: It may commit,
//     and is told to join again.
//   - A client joins a group that librdkafka leads with cooperative-sticky. Kafka 4.4:
//     GROUP_ID_NOT_FOUND, because of that assignor's user data. Muster: The group is converted.
//   - A conversion comes within a rebalance, or only classic members remain under the policy
//     upgrade. Kafka 4.4: Partitions can stay without a reader until the next rebalance. Muster:
//     They are assigned.
//   - A topic is deleted and created again while a classic member reads it. Kafka 4.4: Another
//     member may get the same partition numbers at once. Muster: They stay with that member until
//     it has joined again.
//   - A member that has just dropped a topic subscribes to it again. Kafka 4.4: It waits for the
//     next target. Muster: It gets its part of the old target back.
//   - A group is empty. Kafka 4.4: Its offsets expire from their commits, perhaps minutes after a
//     stop. Muster: They expire from when it became empty.
package group
