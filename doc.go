// Package muster is Kafka's consumer coordination on etcd. It has no code of its own. The daemon and
// its tools are cmd/muster, and a Go program needs at most three packages:
//
//   - [github.com/muster-io/muster/registry/etcdclient] connects to the registry.
//   - [github.com/muster-io/muster/rebalance/consumer] reads records in a group, singly or in batches.
//   - [github.com/muster-io/muster/rebalance/membership] shares out partitions for any other work.
//
// Each ownership comes with a fencing token, by which a database can refuse a former owner;
// docs/limits.md#guarantees says when that is needed. For tests,
// [github.com/muster-io/muster/broker/brokertest] starts a daemon. docs/workers.md has whole programs.
//
// # A worker
//
// This worker calls crawl for each partition that it owns. The context of a call ends when the worker
// must give that partition up. If crawl fails, the worker keeps the partition and calls crawl again.
// If the worker stops cleanly and is back within 30 s, no partition moves.
//
//	err = membership.Run(ctx, membership.Config{
//		Store:         store,
//		Group:         "crawl",
//		Subscription:  membership.Subscription{Topics: map[string]int32{"shards": 1}},
//		Retry:         true,             // an error restarts only that partition's work
//		ID:            "web-1",          // the same after each restart
//		RestartWindow: 30 * time.Second, // the partitions wait that long for the next web-1
//	}, crawl)
//
// The example "Worker" has the whole program.
//
// # How it works
//
// To learn how Muster works, read these files in order:
//
//	docs/registry.md              the keys
//	registry/doc.go               the sessions whose leases end them
//	rebalance/doc.go              the steps of registration and of the rebalance
//	rebalance/strategy_range.go   the rule by which each member computes its share
//	registry/claim.go             how an owner key fences a partition
//	offsets/dual.go               how a commit reaches both stores during a migration
package muster
