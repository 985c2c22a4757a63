// Package zookeeper serves ZooKeeper's protocol from the registry, for the consumers and
// tools of Kafka 0.8. docs/reference/kafka-0.8.md describes what clients see.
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
package zookeeper
