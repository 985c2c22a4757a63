// Package zookeeper serves ZooKeeper's protocol from the registry, for the consumers and
// tools of Kafka 0.8.
//
// A daemon acts like a ZooKeeper follower:
//
//	conn --write--> writer --plan--> one transaction --> etcd
//	 ^  \--read--> tree <--apply-- one watch <------------/
//	 \---events----/
//
// A zxid is a revision, and a session is a lease. One mutex covers the tree, the watches and
// the output buffers, so a client gets the event for a change before any reply that shows it.
//
// The tree and the plan do no I/O. In them, a path is spelled as a registry key, and the root
// is "". A wire path is what a client sends; names.go translates.
//
// # Paths
//
//   - /consumers: The rules of groups apply. A group's "history" and "epochs" are hidden, and are deleted with the
//     group. An offset's epoch is also deleted with the offset.
//   - /brokers, /config, /admin, /cluster, /producer_ids: Read-only (error -102). A client can create a
//     topic as AdminUtils does; see topics.go. Change topics with "muster topics". A broker of Kafka 0.8 cannot join.
//   - /controller, /controller_epoch: Read-only, and not in the registry. The first names the live
//     broker with the lowest id, as Metadata does. The second is always 1.
//   - /zookeeper, /coordination: Reserved. Their keys are hidden. The port does not watch the
//     commits to a topic in etcd.
//   - /restoring: Reserved for the marker of a running restore.
//   - any other path below the root: A node is the etcd key of the same name. Each daemon holds all of them
//     in memory. At the root "/", the keys of other programs are no nodes, and no node can be created
//     at, above or directly below one (error -102); see foreign.go.
//   - outside the root: No node (error -101).
//
// For a topic in Kafka, the port names its own daemon as the only replica and the leader of each
// partition. A topic that is gone is hidden, but its owners can still commit and release. Each
// read of its node below /config/topics asks Kafka for the settings, and no watch on that node fires.
//
// Names below /consumers are translated:
//
//   - partition 3, or 1-3 with any broker id. In the registry: <home>-3. Both name one node. A
//     listing uses the form of its creator, and 3 for Muster's consumers.
//   - group 50% off. In the registry: 50%25%20off. A name that ZooKeeper forbids, such as a/b,
//     stays escaped on the wire.
//   - owners/b'orders', as pykafka writes on Python 3. In the registry: owners/orders.
//
// The registry has no keys for directories. A directory exists while something is below it, and
// remains once a client has created it or has changed its children. For the tools of 0.8,
// getChildren without a watch also lists a group's missing "ids" and "offsets", which are empty,
// and its missing "owners", which has the topics with offsets. "muster offsets import --zookeeper"
// creates "ids" and "owners".
//
// # Rights
//
// With --acls enforce, a client is the user that its address makes it at the Kafka port. It needs these rights:
//
//   - /consumers/<group>: describe on the group to read, and read to write.
//   - /brokers/topics/<topic>, /admin/delete_topics/<topic>: describe on the topic.
//   - /config/topics/<topic>, /config/groups/<group>: describe-configs on it.
//   - /brokers/ids, /cluster/id, /controller, /controller_epoch: none, as for Metadata.
//   - the rest of /cluster, /producer_ids: cluster-action on the cluster.
//   - a node with a spout's offset, outside /consumers: describe on its topic to read, and read to write.
//   - any other node: describe on some topic or group to read, and read or write on one to write. The log
//     names the topic "*".
//   - the words cons, wchc and wchp, and the clients in stat: describe on the cluster. crst and srst: alter.
//
// Without the right, the answer is error -102, whether or not the node exists. Only a topic seems to be missing.
// Lists and words omit what the client may not read, although counts include it. A watch on such a node is silent
// until a grant. A connection that was refused an offset must read it before it sets it, unless it is a member.
//
// # Groups
//
// The daemon makes up for these faults of the old consumer:
//
//   - A partition's owner is slow, and the consumer gives up after four tries. When an owner key
//     that it was refused becomes free, the consumer gets a child event on "ids" and divides again.
//     This survives a change of daemon.
//   - It reads an offset before its claim, and the previous owner commits in between. The claim
//     fails once (error -110), so the consumer reads the offset again. It also
//     fails once if the consumer has reconnected since. With offsets.storage=kafka alone, this is
//     certain only after a Kafka client.
//   - It commits to a partition that it has lost or that was deleted, or it commits -1. The commit
//     is acknowledged, logged and not stored. After an error, the consumer could never rebalance
//     again. This also covers OffsetCommit with a member's id, as pykafka sends it.
//   - It cannot parse an offset node without a value, as Flink creates them. A registered consumer
//     reads -1 there, which it takes as no offset.
//   - It releases a partition that another session owns by now. The owner key stays (error -101).
//
// The daemon refuses these writes:
//
//   - a registration or claim in a Kafka group with members, unless it can be mixed (error -102).
//   - a change of another session's registration or owner key; setData on any owner key (error
//     -102).
//   - a child of a registration, owner key or offset (error -102).
//   - a tool's write that moves an offset of a running group backwards, or changes one that
//     Muster's consumer owns (error -102).
//   - an offset or owner of a partition that does not exist (error -8; -110 for a member's claim).
//   - an offset that is not a number of at least 0, in digits or as a serialized string of Java;
//     a new node may be empty (error -8).
//
// An application may commit forwards through a second session, as Spark's receiver does.
//
// In phases dual and topic, a write of an offset goes to the registry and then to the topic. An
// owner's goes to both in one transaction, if this daemon coordinates the group and the topic is in etcd.
//
//   - These requests wait while the group has no coordinator. The daemon closes the connection, and
//     the client reconnects and tries again. It keeps its session, and goes on reading unless it
//     rebalances.
//   - Only the partition's owner, or a tool while the group has no members, moves the topic's
//     offset backwards. Any other write below that offset is refused or has no effect.
//   - Deleting a node leaves the topic's offset. Use "muster offsets delete".
//
// # Groups that the old ZooKeeper has
//
// While a daemon has --zookeeper-from, a group waits until its record in package cutover says "here".
//
//   - A session that is registered in such a group sees topics without partitions, and its claims
//     fail (error -110). It gets a child event on "ids" when the group changes sides.
//   - Another session that reads the group's offsets gets those of the old ZooKeeper, or error -1 if that
//     does not answer. Its watches do not fire for commits there.
//   - Its first change of an offset has an idle group taken. While consumers are registered in the old
//     ZooKeeper, the change is refused (error -102).
//
// # Spouts of Storm
//
// A spout that finds no offset, or gets an error, begins at its startOffsetTime. The port refuses the commits
// that would make that skip last (error -102). Storm then restarts the worker, which reads its offsets again.
//
//   - While a daemon has --zookeeper-from, a spout cannot create an offset that the old ZooKeeper has, until
//     "muster cutover copy-spout" has copied it. If the old ZooKeeper does not answer, the connection closes.
//   - A session cannot set an offset that was copied after the session began.
//
// # Positions beside a Kafka group
//
// An application may be a member of a Kafka group and keep its own position in the offset nodes of
// the same group, as secor does. While the group has such members, a write to an offset node stores
// a position. Only ZooKeeper clients see it, and it never moves the group's offsets.
//
//   - The group has Kafka clients as members. An offset node shows its position, if it has one. A
//     write sets the position.
//   - The group has no members. An offset node shows the same. A write sets the position if the
//     node has one, or else the group's offset.
//   - The group has members in the registry, also beside Kafka clients. An offset node shows the
//     group's offset. A write sets the group's offset, and drops the position.
//
// A position is deleted with its node, so also with the group or the topic. "muster offsets reset"
// drops it, and with --to-position makes it the group's offset.
//
// # Readers that never register
//
// A write to an offset node of a group without registrations notes its session in the node's
// metadata. keys.FindUnregistered tells from that whether such a reader is at work.
//
// # Sessions
//
// A session is an etcd lease. Only the client's packets renew it, and it never ends earlier than
// its timeout after the last one.
//
//   - The client's process dies. Its nodes vanish at most one timeout after its connection closes.
//   - The client hangs or is cut off. Its nodes vanish up to 2 s after its timeout. A change of
//     etcd's leader restarts the timeout.
//   - The daemon stops or dies. The client reattaches to any daemon. Its watches fire only for what
//     has changed, so it does not rebalance. If etcd has compacted the last revision that it saw, a
//     restarted daemon fires its child watches.
//   - The session attaches elsewhere. The old connection closes, and its pending writes fail.
//   - etcd is slow, or has lost its quorum. After 2.5 s without an answer the daemon refuses new
//     connections. It closes each of the others after half of its session's timeout, but no sooner. After
//     20 s, or if etcd has compacted a change that its watch has missed, it loads the registry again.
//   - Many clients connect at once. 32 new sessions and 128 old ones are served at a time. A new one
//     waits up to a second more while others queue for etcd. While a renewal has taken more than
//     500 ms, only one new session opens in each second.
//   - The outcome of a write is unknown. The connection closes.
//
// # Differences from ZooKeeper
//
// Muster answers as ZooKeeper 3.8 does, except in these points:
//
//   - A zxid is an etcd revision. Concurrent writes of different sessions may share one, and a
//     failed write takes none.
//   - A reattached session keeps its first timeout. A wrong password does not close the session's
//     connection.
//   - A multi cannot delete a node and create it again (error -6).
//   - Watches see only the outcome of a multi, in any order. A node that it creates and deletes
//     fires none, and one that it changes and deletes fires as deleted.
//   - As in ZooKeeper 3.4, a watch fires even if its client may not read the node. The "ip" scheme
//     also takes IPv6.
//   - A malformed request, such as one with a null path, may get another error. A null list in
//     setWatches counts as empty.
//   - For keys that others write, "ctime" and "mtime" are the times at which the daemon saw the
//     change, or started. "cversion" does not count their deleted children.
//   - After a daemon starts, "pzxid" omits earlier deletions.
//   - Empty containers and expired TTL nodes are deleted within 5 s.
//
// A multi is one etcd transaction. It may touch about 1,300 nodes, or about 40 with an external
// etcd, so zkCli's deleteall needs -b 30 there. The ACLs of nodes bind only clients of this port. The
// four-letter words have the formats of ZooKeeper 3.4, and show paths regardless of those ACLs.
//
// # The size of the tree
//
// --zookeeper-max-bytes limits the nodes that clients can write. Its default is a quarter of the
// heap's limit or of etcd's quota at the daemon's start, whichever is less: 64 MiB in a container
// of 512 MiB. A node counts 1 KiB, four times its path, its data and its ACL, so the limit also
// bounds the number of nodes. Keys of other writers count too, except those in the read-only and
// reserved paths. The limit is divided into three accounts, so that running consumers can register,
// claim and commit when other nodes have used up their room:
//
//   - members (1/4): ephemeral registrations and owner keys, with the first 64 KiB of their data.
//   - groups (1/2): directories and offsets of groups; their first 256 bytes of data are free. A bulk
//     write may fill half of this share, and a new group three quarters. A group with offsets always gets
//     its directories.
//   - other (1/4; without the flag, at most 32 MiB): all other nodes, and the rest of the data
//     above.
//
// The daemon refuses a create, setData, setACL or multi that would take an account beyond its
// share. It logs the reason, and counts the refusal. The error is -1, because clients before
// ZooKeeper 3.7 do not know the code for quotas. A tree above the limit still loads. Deletions,
// writes that shrink a node, and commits to an existing offset always work.
//
// Old values stay in etcd's history and log, so large writes have a limit too. What requests hold
// beyond their first 1 KiB may add up to twice the account's share on each daemon in a minute. An
// external etcd needs memory for its 5,000 latest writes.
//
// # Keys below /zookeeper
//
//   - sessions/<lease>: JSON with timeout_ms, password_sha256, the client's "host" and the "broker"
//     that it is connected to. Each connection rewrites it, and each write compares its revision.
//     Just before a daemon revokes the lease, it removes the password, and sets "closed" if the
//     client asked for that.
//   - nodes/consumers/<path>: The data of a node below /consumers that docs/registry.md does not
//     list, such as a directory, or a persistent registration or owner node; see inert.go.
//   - stats/<path>: JSON with what etcd does not store of a node: "ctime", "mtime", and optionally
//     "null", "creations" of children, merged_writes that shared a put, "acl", "aversion",
//     "container", ttl_ms, a partition's "name", and an offset's "position", "writer", "repeated",
//     "serialized" and gap_ms. It is ignored if it is older than the node. Daemons delete it within 5 s if the
//     node is gone.
//   - ports/<broker>: A zkport.Report.
//   - refusals/<group>/<lease>: A JSON object of up to 32 owner keys that the session waits for,
//     with their create revisions.
package zookeeper
