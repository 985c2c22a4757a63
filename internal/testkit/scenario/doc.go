// Package scenario plays written conversations between group members and a broker, for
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
//	topic $orders 2              create a topic with two partitions
//	restart                      close all connections and restart the broker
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
package scenario
