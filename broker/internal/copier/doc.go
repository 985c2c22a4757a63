// Package copier copies the offsets of groups that run at Muster into Kafka during a cut-over. If a consumer then starts at
// Kafka without a migration of its offsets, it repeats records instead of skipping them. One elected daemon, the copier, does
// this for all groups, with or without --zookeeper-from. The copier also records each move of a group to and from Kafka.
//
// The copier works in passes. In one pass, it compares a group's offset keys in the registry with the group's
// offsets in Kafka, makes the writes that are needed, and stores its state for the group as a cutover.Copies.
//
//	facts.go     what the copier knows about a group, and the states that it derives from that knowledge
//	moves.go     the group's moves to and from Kafka, and the records that a start at Kafka might skip
//	overtaken.go the records that the log drops while a group runs
//	usage.go     which topics a group reads, and for how long it stays unused
//	topics.go    the topics that a group has had offsets in
//	plan.go      which offsets are written to Kafka and to the registry
//	fill.go      the offsets for quiet and added partitions
//	expiry.go    the offsets that Kafka has expired, which are committed again
//	groups.go    which groups get copies
//	pass.go      how the copier reads the facts about a group, and how it makes the planned writes
//	logs.go      the start and end offsets of the logs, and the check of a consumer's offsets just before it starts
//	returns.go   the checks before a group returns to the old ZooKeeper
//	withdraw.go  the removal of the copies after a group has returned to the old ZooKeeper
//	copier.go    the election of the copier, and when it compares which groups
//
// The code in facts.go, moves.go, overtaken.go, usage.go and plan.go does no I/O.
//
// A copy does not expire. Its metadata has a mark, which carries the offset's leader epoch, and makes the daemons report the partition as having no offset in Kafka.
// So a copy changes neither where a consumer at Muster starts nor what a migration does. Earlier releases wrote marks as plain
// text. The copier replaces those by marks in Base64, on copies and on other lasting offsets.
//
// Kafka has no conditional commit, so a daemon first reads Kafka's offset and then writes the copy.
// Kafka refuses the copy while the group has members at Kafka. But a client that is not a member may commit
// between the read and the write. The copy then overwrites that commit, and the client repeats records.
//
// # States
//
// Each pass finds out whether the group's consumers last ran at Muster or at Kafka, and stores the answer in Copies.AtKafka.
//
//	atMuster -> arriving    Kafka's own clients are members, or have newly committed larger offsets than the registry has
//	arriving -> atKafka     the copier has recorded the move to Kafka, with the records that Kafka's clients may have skipped
//	atKafka -> returning    Kafka's clients have left, and Muster has members, a hold or a newer commit
//	returning -> atMuster   the copier has recorded the move to Muster, and treats all offset keys as not yet copied
//
// What the copier writes for a partition depends on how Kafka's offset compares with the registry's. The table lists the
// cases. An offset key is called due if it was written after the group's offsets were last copied completely. The copier
// writes nothing to Kafka while Kafka clients are members of the group, whether they have joined at Kafka or at Muster.
//
//	missing       Kafka has no offset. In phase registry it gets a copy if the offset key is due or the group has members,
//	              unless the group is ignored. In phase dual it gets the registry's offset, during a hold.
//	              An offset that Kafka has just expired is committed again.
//	ownCopy       Kafka has a copy. The copy follows the offset key up and down, and is deleted with the offset key.
//	onlyInKafka   Only Kafka has an offset. It is made lasting if the group had it when Muster took the group.
//	smaller       Kafka's offset is smaller. In phase registry it is raised after a new commit at Muster, or if retention
//	              has passed it and the group last ran at Muster. Until then it is treated as equal, because the group
//	              may use offsets.storage=kafka.
//	equal         Kafka's offset is made lasting if the offset key is due, unless the group's clients commit to Kafka.
//	larger        Kafka's offset is larger. It is never lowered.
//
// If a group began at Muster, the offsets that Kafka has under its name may belong to another group of the same name. In
// phase registry, the copier therefore replaces only the copies and lasting offsets that Muster has written for such a group.
//
// A partition without an offset in either store gets the start of its log, if the group is idle and cannot have read the partition;
// see fill.go. For any other such partition, the copier reports in Copies.Doubts that a consumer may skip its records.
//
// The copier writes Kafka's offset into an offset key in the registry in three cases:
//
//   - Kafka has a copy, but its offset key was lost when etcd was restored from a backup.
//   - In phase registry, retention has passed the registry's offset, while Kafka has an offset within the log
//     that is a copy or a commit of the group's own clients.
//   - Kafka's clients or Kafka's reset tool have rewound the group to a smaller offset, and nothing has written
//     the offset key since. After a time without daemons, Copies.Behind shows whether the smaller offset is new.
//     If Kafka has no offset at all, the offset key stays, because Kafka's may have expired.
//
// A consumer of a group that last ran at Kafka gets no offset until the offset keys have been compared with Kafka's offsets.
// If etcd or Kafka fails during that comparison, the consumer waits; see Copier.Rescue and cutover.ReadToStart.
//
// If Kafka's own clients use the group's name only for other topics, the group has not moved to Kafka. But
// Kafka refuses the copies while those clients are members, and the copier reports the refusal in Copies.Problem.
package copier
