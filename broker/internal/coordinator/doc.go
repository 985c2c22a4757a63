// Package coordinator runs a state machine on each partition of a compacted topic, such as the one
// with the offsets of groups. It knows nothing about the machine's state. Only the daemon needs
// this package.
//
// A request is a function that looks at the machine of its partition and returns
// records, and the answer of the request leaves when the high watermark has passed
// them. Records change a machine the same way when they are new and when the log is read
// at the start. State that is not in the log, such as a rebalance in progress, is changed by
// operations that run only once; see Result.Once and Runtime.Hold.
//
// # Adding a coordinator
//
// A coordinator keeps its state in the partitions of a compacted topic. offsets.Table and its
// driver, broker/internal/coord/groupcoord, are the example.
//
//  1. Define the keys and values of its records, in Kafka's schema if there is one.
//
//  2. Implement [Machine], without I/O or a clock.
//
//  3. Write each request as a function of the machine and the time that returns a
//     coordinator.Result, with records and timers. The runtime may call it more than once, so
//     change the state through records. An operation that changes state outside the log sets
//     Result.Once, and learns the outcome of its write through Result.Written. Runtime.Hold keeps a
//     call open until a later operation or timer releases it.
//
//  4. Write the driver in a new package below broker/internal. It creates the runtime with
//     coordinator.New, calls Submit for each request, and responds after Wait returns. A host.Host
//     creates its topic, maps keys to partitions, and starts and stops the runtime as they come and
//     go.
//
//  5. Connect the driver in broker/assemble.go, name its host in api.Options.Locators, and close it
//     before the logs. The reconciler hands out partitions through leaders.Leaders, which adds
//     those in etcd. Name their keys in internal/kafka/coordkeys.
//
//  6. Test the machine without etcd. Check that replaying its log rebuilds the live state, as
//     TestTableIsItsLog does.
//
// State that shares __consumer_offsets needs no runtime of its own: add its machine to
// broker/internal/coord/groupcoord/shard.go, which routes records by key version, as it does for
// txn.Machine. The reconciler drives one cluster.Coordinator and one cluster.Leaders with one
// topic, so a coordinator with another topic must extend it.
package coordinator
