// Package offsetroute decides which store serves a commit, a fetch or a deletion of offsets: the
// registry, the topic, or both while a group migrates. It reads and writes the registry itself.
// It reaches the topic through a TopicStore, or through the daemon that coordinates the group.
//
// # Late commits
//
// A client may give up on a connection while a commit is on its way, and TCP may deliver that
// commit after later ones on the next connection. In Kafka it then sets the offset back. Muster
// refuses it, in both stores and in every version of OffsetCommit. Within a group, it knows a
// client by its member id. Without one it goes by client id, host and partition, so that parallel
// tasks with one client id do not disturb each other.
//
//   - A connection cannot move an offset back once its client has committed on a newer connection.
//   - A connection cannot commit at all once its client has moved an offset back on a newer
//     connection.
//   - A connection must raise an offset before it can move it back, if another daemon may have
//     stored it since the connection was opened. That is so when the coordinator has moved or
//     restarted, or somebody else has written the registry's key.
//
// Otherwise the commit that arrives last counts, so a client can step back on its current
// connection. Muster's own consumers number their commits, and need only the last rule. On the
// ZooKeeper port, a connection cannot write at all once its session has a newer one.
//
// A daemon that was paused finds commits whose clients have given up meanwhile. On both ports, a
// commit whose connection is closed already is dropped if it may undo another one. Only on Linux
// does a daemon see the close before it has read the requests in front of it.
//
// A refused commit gets NOT_COORDINATOR, or REQUEST_TIMED_OUT in version 0. The second refusal
// closes the connection, with a line in the log. The rule can also hit a living client, such as one
// of two processes on one host that commit the same partition with one client id. Its retry
// succeeds on a new connection.
//
//   - A daemon remembers 250,000 members and partitions of other clients. Beyond that it forgets
//     them, and no connection that is open by then moves an offset back.
//   - Two daemons compare their clocks to order the connections of a version 0 client whose commits
//     they pass on to the coordinator.
//   - A daemon dates a connection by a read of the registry after it has accepted it. While the
//     client keeps the connection open, its commit counts as newer than what was stored before that
//     read.
//   - A late commit that raises an offset still counts if its connection is open, and the client's
//     step back went to another daemon.
//   - librdkafka may send the retry of a failed commit after a newer one, on its current
//     connection. That sets the offset back until its next commit.
//
// # Switching the kind of a group
//
// The coordinator takes three steps before it answers the first join of a Kafka group, and again
// after the last member has left. It repeats them after a crash.
//
//  1. It writes the effective offset to the topic.
//  2. It sets the registry's existing offset keys to the same values, for consumers with
//     offsets.storage=registry.
//  3. It writes the migration record with phase topic. Muster's consumers then use the topic by
//     default. A group in phase dual stays in that phase, and a group without keys keeps an
//     operator's record of phase topic.
//
// A group without offsets, reset requests or an operator's migration in the registry needs only
// step 3. It gets the record when its last member leaves, if it has offsets. While etcd is full,
// the record cannot be written, and the group stays closed to Muster's consumers.
//
// That record is deleted when the group is deleted or expires, unless the registry still has
// members, offsets or reset requests of the group.
//
// If a registry key that would count is unreadable, nothing is written and no Kafka client can
// join. The clients retry, and the daemon logs the key. Replace it with muster offsets reset, or
// remove it with muster offsets delete. With --kafka, they also wait while Kafka has larger offsets
// than a group in phase registry.
//
// A consumer with offsets.storage=registry and one that uses only the topic do not see each other's
// commits. After muster offsets migrate, the first switch does not see that consumer's commits
// either.
package offsetroute
