// Command muster is Kafka's consumer coordination on etcd: the daemon and all
// tools. Each command is a package below internal/commands; docs/architecture.md has the tree.
//
// # Names in the output
//
// Names and metadata from clients can hold any bytes:
//
//   - Tables and messages show control characters, direction marks and invalid UTF-8 as Go escapes.
//     A cell with such characters, or with a space at either end, is quoted. In a pipe, spaces
//     within a name become "_", or \x20 if it is quoted.
//   - JSON and YAML are exact, except that invalid UTF-8 becomes U+FFFD.
//   - CSV keeps every byte, unless it goes to a terminal. A cell that begins with "=", "+", "-",
//     "@", tab, CR or LF, after any spaces and apostrophes, gets an apostrophe in front, so that no
//     spreadsheet runs it. Remove that one to get the text back. Numbers and a lone "-" get none.
//
// # JSON of status
//
//   - healthy: false if the exit status is 1.
//   - troubles: "subject", "kind", "what", "why" and "since"; the "broker" or "group" that has it;
//     the groups that it "affects"; a group's first "stall".
//   - daemons: "broker", its "partitions", and its "state": "up", "silent" or "down".
//   - agents: the number of agents that have a key, or null if that cannot be read.
//   - groups: the number of groups, or null if they cannot be observed.
//   - quorum: the number of the embedded etcd's "voters", the names of the "silent" ones, and how many more
//     may fail, as "reserve". It is null with an external etcd, without a quorum, or until a daemon has told of the present members.
//   - unknown: a sentence for each thing that cannot be observed.
//
// # JSON of cutover status
//
//   - zookeeper_needed_by: how many groups and spouts need ZooKeeper. The exit status is 0 if that is 0.
//   - zookeeper, zookeeper_brokers: its address, and how many brokers are registered there.
//   - verdict, "first", "unknown": whether it may be switched off, what to do before any group can
//     move, and what could not be found out.
//   - totals: for each value of "at", the "groups" and how many are "idle" and "blocked".
//   - offsets_retention_minutes: the smallest offsets.retention.minutes of Kafka's brokers.
//   - groups: all, including the idle ones: "group", "at", "idle", needs_zookeeper, ran_at_kafka, former_topics,
//     "clients", "phase", last_commit, "lag" and "next"; blocked_by and "accepted" with "kind", "what" and "do"; and
//     "zookeeper", "muster" and "kafka", each with "members", "hosts" and "unregistered".
//   - spouts: those of Storm in ZooKeeper, unless groups are named: "spout" (its path), "at",
//     needs_zookeeper, "topology", "topics", "partitions", last_commit and "next".
//   - zookeeper_others: the nodes at its top that belong neither to this Kafka nor to a spout.
//
// # JSON of cutover verify, accept and finish
//
// "verify" lists moves: "group", "time", "from", "to", "result", "causes" and "ranges". "possible" marks one that
// has not happened, "fails" one that makes the exit status 1, and "accepted" one that would otherwise fail.
// "accept" lists "group", "finding", "items", "what", "time", "by" and "reason".
//
// "finish" has "finished", the "reasons" against it, "warnings", what is "unseen", the groups that are
// never_at_kafka, and the lists "moves" and "accepted".
//
// # JSON of cutover copy-spout
//
// For each "spout": its path at Muster in "to"; how many offsets are "written", "unchanged" and
// "kept"; and by how many records the kept ones are "ahead".
//
// # JSON of groups
//
// For several groups, "describe" prints a list of "group", "result" and "error".
//
//   - state: One of the states of "describe".
//   - ownerless: Partitions that the members subscribe to and nobody owns.
//   - lag, "topics": The records between the committed offsets and the ends of the logs, in the
//     store that counts. Markers do not count, and a partition without an offset adds nothing.
//     While the group has members, neither does a topic that none of them reads; it is in "topics"
//     with "unsubscribed".
//   - lag_partial: A broker did not answer, so the lag is at least this. The table shows 1200+.
//   - never_committed: The number of owned partitions that have records and no offset. It is
//     omitted if 0.
//   - trend: How the lag develops.
//   - oldest_unread: The "topic" and "partition" of the oldest unread record, "since" when it has
//     waited, and at_least if it may be older. "describe" has the same for each partition with
//     lag in "unread". Both are omitted if there is no lag, or if they are unknown.
//   - caught_up_at: About when a group that is catching up will have no lag. "offsets lag" also
//     has this field and the two before.
//   - at_kafka: The group is empty at Muster, and its clients read at Kafka. It is omitted if false.
//   - last_commit, "observed": When an offset last changed. The registry stores no times, so this
//     is null if no offset there has changed since the daemon began to observe the group. The table
//     then shows >5m00s.
//   - last_move: The time and the cause of the newest change of ownership.
//   - stalls: The partitions that are stalled.
//   - troubles: Why the group needs an operator: "kind", "what", "why" and "since". A trouble
//     about a record also has the "record", with "topic", "partition" and "offset".
//   - batch (records and stalls): The offset is the first of a batch, of which any record may be at
//     fault. It has last_offset and "records". A member reports the batch of only one partition.
//   - waits_for: The daemons, or Kafka, whose problem blocks the group. It is omitted if there are
//     none.
//
// These fields depend on the kind of group. In parentheses is where they appear.
//
//   - kind ("describe", "list"): "classic", "consumer", "mixed", "share" or "registry"; "list"
//     omits it for registry groups.
//   - kind (members of "describe"): the member's kind, in a mixed group.
//   - store (partitions of "describe"): the source of "offset"; registry_offset and topic_offset
//     hold both values.
//   - transaction (partitions of "describe"): the transaction that it waits for: producer_id and
//     "since"; if they apply, transactional_id, timeout_ms, "pending", "decided" and in_kafka.
//   - warnings ("describe"): in a Kafka group: members in the registry, and members whose bytes
//     cannot be read.
//   - runs_at ("describe"): "zookeeper", "muster" or "kafka"; null if it runs nowhere, or if that is
//     unknown. "state" and "members" are always those at Muster.
//   - outside ("describe"): for each other address that has the group, or cannot be asked: "at",
//     "members", "strategy" and "error".
//   - owner_at, also_owned (partitions of "describe"): the address of "owner" if that is not Muster,
//     and the owners at further addresses.
//   - pid (members of "describe", "owner"): of one of Muster's own members.
//   - at_latest, "after" ("history"): "time" is only an upper bound; the lower bound if "time" is null.
//   - group, "broker" ("history" without a name): the subject of the entry; one of them is null.
//   - in_kafka ("describe"): with --kafka, who has the upstream group: "summary", "known",
//     "holder", "clients" and "error".
//   - cutover ("describe"): with --zookeeper-from, which side has the group: "state", "summary",
//     in_zookeeper, "hosts" and "blocked".
//   - classic ("describe", "list", "verify"): of a classic group: Kafka's "state", such as
//     PreparingRebalance; "since", protocol_type, "assignor", "generation", "leader", "rebalance"
//     and "error".
//   - consumer ("describe", "list", "verify"): instead of "classic", for a consumer-protocol group:
//     "state", "since", "assignor", group_epoch, assignment_epoch, "reason", "rebalance", "problem"
//     and "error".
//   - share ("describe", "list"): instead of "classic", for a share group: group_epoch, "problem"
//     and "error"; "true" in "history".
//   - records ("describe", "list", and their "topics"): of a share group: in_flight, "redelivered"
//     and given_up.
//   - share (partitions of "describe"): those three counts, "members", "finished", "oldest" and
//     "failing"; if they apply, finished_at, full_since, up to 100 dead_letters, "problem" and
//     "error". The partition's "offset" is the start offset, and its "owner" only the first member.
//   - assigned (members of "describe"): the partitions of a share group's member, by topic.
//   - watched (members of "describe"): yes, no or unknown, only for Muster's own members.
//   - client_id, instance_id (members of "describe"): as a Kafka client states them.
//   - consumer (members of "describe"): "protocol", "epoch" (-2 if away), "rack", "current",
//     "target", "revoking", "asked" and "deadline".
//   - pattern, "filter" (members of "describe"): "regex" and the expression, if the member has one.
//   - generation, "members" ("history"): the new generation or assignment epoch, and the group's
//     size.
//   - moved ("history"): how many partitions have another member in the target.
//   - moves, moves_omitted ("history"): "topic", "partitions", "from" and "to", either of which is
//     absent for nobody; and how many partitions are not recorded.
//
// # Commands by kind of group
//
// For a Kafka group, "groups verify" fails during a rebalance, and for a partition with no owner or
// several. For a mixed group it also needs the coordinator's answer. A stall never fails it.
//
// "groups plan" refuses a share group, and a classic group because its assignor runs in the leader.
// For a mixed group it refuses a change that leaves only Kafka clients, because their assignor
// would take over. With --add it makes up member ids, so real members may get other partitions.
//
// "groups watch" asks a coordinator every 200 ms, so it can miss a shorter state. When a group
// becomes mixed or ceases to be, it shows the partitions of Kafka clients as claimed again,
// although they have not stopped.
//
// # While a daemon is down
//
// "list" and "describe" show everything else, name the broker on stderr, and exit with status 0.
// They wait 5 s for a broker that hangs, and "describe" 4 s more to hear who is watched.
// If __consumer_offsets is in etcd, another daemon takes
// over the broker's groups, and only its log ends stay unknown.
//
//   - Offsets that the broker coordinates are "unknown". In JSON they are null, and "describe" sets
//     offset_unknown and topic_error.
//   - The members and owners of its Kafka groups are "unknown". In JSON they are null, and
//     classic.error, consumer.error or share.error has the reason. "verify" and "plan" fail for
//     these groups, and "watch" prints an "unknown" line.
//   - Where the larger offset counts, OFFSET is the registry's, so LAG may be too high.
//   - Its log ends, and the lags that depend on them, are "-".
//   - list lacks the broker's groups that have no key in the registry, and "describe" fails for
//     them.
//   - delete leaves the broker's groups unchanged, deletes the others, and exits with status 1. If
//     etcd is full, it deletes their keys in the registry anyway, to make room, unless they may
//     have Kafka clients as members.
//
// "history" needs no broker. For a registry group, neither do "plan", "verify" and "watch";
// "verify" then knows of no stalls.
//
// # The configuration file
//
// If two lines set the same value, the last one wins, as in Kafka, and the daemon logs a warning
// with both line numbers. Two different values of "data-dir" are refused, because the wrong one
// would start an empty daemon. Flags and environment variables override the file. --topic-config
// overrides only the topic settings that it names.
//
// The syntax is that of Java's properties, in UTF-8 or in UTF-16 with a byte-order mark. Unlike in
// Java, a # after a space starts a comment, and text between quotes is taken as written.
// A path such as "disk #2" is refused without quotes, because its end may be a comment. So is a line that
// names an existing path as it is written, but would mean another one.
//
// A path, a name or "kafka-topics" with a backslash that Java would not have written there is taken
// as written: C:\temp, CORP\nancy, orders\..*. Such a value also keeps a backslash at its end, unless
// the next line looks like its rest.
package main
