// Package grouprecord encodes the records of consumer groups (KIP-848) and share groups (KIP-932),
// in Kafka's schema.
//
// # The records of the offsets topic
//
// __consumer_offsets uses Kafka's schemas, so Kafka's tools can read it.
//
//   - offset. Muster writes key version 1; value version 4, or 1 if the commit has an explicit
//     expiry. Muster reads key versions 0 and 1; value versions 0 to 4.
//   - classic group, registry group. Muster writes key version 2; value version 3. Muster reads key
//     version 2; value versions 0 to 4.
//   - consumer-protocol group. Muster writes key types 3, 5 to 8 and 16; value version 0. Muster
//     reads the same; it deletes records of type 4.
//   - share group. Muster writes key types 10 to 15; value version 0. Muster reads the same.
//   - transactional id, pending offset. Muster writes key types 200 and 201, which are Muster's
//     own; value version 0. Muster reads the same.
//
// The record of a classic group holds its generation, members and assignments, as in Kafka. That of
// a registry group lists no members. Both store the time at which the group became empty, which is
// when the retention of its offsets starts.
//
// A consumer-protocol group has a record for its epoch, one for its target's epoch, three for each
// member and one for each regular expression. So a change rewrites only the members that it
// affects. These records differ from Kafka's in these points:
//
//   - The group's record has the private tag 10021, with the time at which the group became empty,
//     and the empty tag 10022 while it is mixed.
//   - It has no hash of the subscribed topics. After a load, the coordinator checks the target
//     itself.
//   - A conversion writes the new type's records before it deletes the old type's, because a crash
//     can keep the first part of a write. If both exist, the classic record counts.
//   - A classic record with members and an empty leader id is that of a group which has just been
//     converted, and must rebalance.
//
// A share group has records like those of a consumer-protocol group, and one of type 15 that lists
// the partitions with state. Its private tag 10062 is the highest state epoch of a reset. The tag
// 10063 of each topic is its number of partitions when the group began to read it. Both have 8
// bytes. A topic that is being deleted can also be in the other two lists, with the partitions that
// have been started anew.
//
// The records of transactions use Kafka's encoding without tagged fields. Sizes are in bytes, and
// times in milliseconds.
//
//   - Type 200. Key, after the type: transactional id. Value, after the version: producer id (8)
//     and epoch (2); the previous id and epoch; Kafka's number of the state (1); what ended it (1:
//     0 EndTxn, 1 timeout, 2 InitProducerId); the transaction's number (4); timeout (4); start (8);
//     last change (8); an array of topic and partition (4), in which an empty topic repeats the one
//     before.
//   - Type 201. Key, after the type: group, topic, partition (4), producer id (8). Value, after the
//     version: the transaction's number (4); whether a later offset has overtaken it (1); the value
//     of an offset.
package grouprecord
