// Package muster is Kafka's consumer coordination on etcd. It has no code of its own: the program is
// cmd/muster, and Go programs join a group with rebalance/consumer or rebalance/membership.
//
// To learn how it works, read these files in order:
//
//	registry/doc.go               the keys, and the leases that end them
//	rebalance/doc.go              the steps of registration and of the rebalance
//	rebalance/strategy_range.go   the rule by which each member computes its share
//	registry/claim.go             how an owner key fences a partition
//	offsets/dual.go               how a commit reaches both stores during a migration
package muster
