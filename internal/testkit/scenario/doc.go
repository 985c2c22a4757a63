// Package scenario plays written conversations between clients and a broker, for
// tests. A scenario holds requests, and the responses that Apache Kafka gave:
//
//	# A comment.
//	a> JoinGroup v3
//	a< NONE Generation=1 Protocol=range LeaderID=@a MemberID=@a Members=[{MemberID=@a ProtocolMetadata=a}]
//	a> SyncGroup v3 GroupAssignment=[{MemberID=@a MemberAssignment='for a'}]
//	a< NONE MemberAssignment='for a'
//
// # Steps
//
//	a> Request v3 Field=value    client a sends a request on its own connection and waits
//	a> Request v3 ... &          the same, but the next step follows after 0.2 s
//	wait a b                     wait for the outstanding responses of a and b
//	... not before 2s within 4s  when a response is due, counted from its request
//	quiet a b 500ms              neither client gets a response in this time
//	sleep 2s                     let time pass
//	close a                      close a's connection, and lose its outstanding response
//	topic $orders 2 name=value   create a topic with two partitions, and any settings
//	produce $orders 0 3 2        append batches of three and two records to partition 0
//	set name=value ...           change settings of the group $g
//	restart                      close all connections and restart the broker
//	alone                        do not record this scenario together with others
//
// # Requests
//
// Requests and fields have their names in package kmsg. Lists are in brackets, structs in
// braces, and strings with spaces in single quotes. A time may have a unit, and null is
// null. Bytes are a string, 0x00ff, subscription{Topics=[$orders]} or
// assignment{Topics=[{Topic=$orders Partitions=[0]}]}.
//
// $orders is a name that only this run uses, or the id of the topic with that name. If
// the topic is created again, its first id is $orders.old. @a is the first member id that
// client a received, and @a2 the second.
//
// Omitted fields are those of an ordinary client: group $g, and the member id, generation,
// instance id and protocol of its last join. A join has timeouts of 10 s, type consumer,
// protocol range, and the client's name as metadata. A ConsumerGroupHeartbeat has the
// epoch of the last response, or 0 at first. With epoch 0 it also has a member id, a
// rebalance timeout of 10 s, and Topics=[].
//
// # Responses
//
// The error's name comes first, then the fields that are neither empty nor the default.
// Lists are sorted. @? is a member id that no client has received. The broker's id,
// address and error messages are left out.
//
// # Records and transactions
//
//	a> InitProducerID v5
//	a< NONE ProducerID=%a ProducerEpoch=0
//	a> Produce v12 Topics=[{Topic=$t Partitions=[{Records=txn{x y}}]}]
//	a> EndTxn v5 Commit=false
//	r> Fetch v12
//	r< ... RecordBatches=[0:txn{%a/0 x y} 2:abort{%a/1}]
//
// %a is the first producer id that client a received, and %a2 the second. Transactional
// ids begin with $tx.
//
// A batch is txn{x y}, idempotent{x y} or plain{x y}, with a record for each value or key:value, or the
// forged marker control{x}. It has the client's producer id, epoch and next sequence, unless
// fields follow the values: txn{x ProducerID=%b ProducerEpoch=0 FirstSequence=5}. A fetched
// batch is offset:kind{producer/epoch values}, where a marker's kind is commit or abort.
//
// Omitted fields are the transactional id of the client's last InitProducerID or $tx, the
// producer id and epoch that it last received, a timeout of 60 s, and Acks=-1. Without
// Topics, AddPartitionsToTxn, DescribeProducers, Fetch and ListOffsets name partition 0 of $t.
//
// A request goes to the coordinator of the transactional ids, to the leader of its first
// partition, or to the coordinator of the groups. The player repeats it after
// CONCURRENT_TRANSACTIONS, and sends none while the markers of a transaction are under way.
//
// Responses leave out offsets, producer ids and epochs that are -1 or belong to an error, a
// log start of 0, the coordinator's epoch, and aborted transactions after the last batch.
//
// # Share groups
//
//	a> ShareFetch v2
//	a< ... Records=[0-2 3-4] AcquiredRecords=[0-4#1]
//	a> ShareAcknowledge v2 Acks=[0-2:accept 3-4:release,reject]
//
// 0-4#1 is a range of offsets with its delivery count, and Records are the batches that hold
// them. Acks stands for the AcknowledgementBatches of partition 0 of $t. Both requests go to
// the leader of that partition, with the next epoch of the client's session. A ShareFetch
// waits 1 s for up to 500 records, unless it renews.
//
// Without Topics, a ShareFetch with epoch 0 names that partition, AlterShareGroupOffsets sets
// it to 0, and DeleteShareGroupOffsets names $t. In the coordinator key g:$t:0, $t is the id.
package scenario
