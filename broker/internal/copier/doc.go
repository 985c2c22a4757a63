// Package copier copies the offsets of groups that have moved to Muster into Kafka, so that a consumer which
// starts at Kafka without a migration repeats records instead of skipping them. One elected daemon does
// this for all groups, with or without --zookeeper-from. That daemon also records each move to and from Kafka.
//
//	facts.go     what is known of a group, and the states that follow from it
//	moves.go     the moves that are recorded, and the doubts about the next move
//	plan.go      what is written
//	pass.go      how the facts are gathered, and how a plan is carried out
//	logs.go      the bounds of the logs, and offsets that have left them
//	withdraw.go  the end of the copies, after a return to the old ZooKeeper
//	copier.go    the election, and when a pass is due
//
// The first three files do no I/O.
//
// A copy does not expire, and has a mark by which the holder reports it as no offset. So a copy changes
// neither where a consumer at Muster starts nor what a migration does. When all daemons read encoded marks,
// the copier replaces the plain marks of earlier releases, on copies and on other lasting offsets.
//
// Kafka has no conditional commit. It refuses a copy while the group has members. But a client without
// membership may commit between the holder's read and the holder's write, and then repeats records.
//
// # States
//
// Each pass finds the whereabouts of a group. Copies.AtKafka carries them to the next pass.
//
//	atMuster -> arriving    Kafka's own clients are members, or have newly committed larger offsets
//	arriving -> atKafka     the pass has recorded the move, with what those clients may have skipped
//	atKafka -> returning    Kafka's clients have left, and Muster has members, a hold or a newer commit
//	returning -> atMuster   the pass has recorded the move, and has made all keys due
//
// Each partition has a counterpart in Kafka, which decides what is written. A key is due if it was written
// after the last complete copy. Nothing is written to Kafka while Kafka clients are members, at either address.
//
//	missing       phase registry: a copy, if the key is due or the group has members
//	              phase dual: the key's offset, during a hold
//	ownCopy       follows its key up and down, and is deleted with its key
//	onlyInKafka   is made to last, if the group has brought it to Muster
//	smaller       phase registry: is raised after a new commit at Muster, or if the log has dropped it;
//	              until then it is treated as equal, because the group may have offsets.storage=kafka
//	equal         is made to last if the key is due, unless the group's clients commit to Kafka
//	larger        is never lowered
//
// A key gets Kafka's offset in two cases: a restore has lost the key of a copy, or the log has dropped the key's
// offset in phase registry while Kafka has a copy or a commit of the group's own clients within the log.
package copier
