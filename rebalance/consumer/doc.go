// Package consumer reads topics as a member of a registry group. The members share the
// partitions. Each one fetches the records of its partitions, passes them to the application
// in order, and commits the offsets of those that the application has finished.
//
// # Usage
//
// Add the module with "go get github.com/muster-io/muster". Whole programs are in
// docs/records.md.
//
//  1. Open a registry.Store with package registry/etcdclient. The consumer finds the daemons
//     through it.
//  2. Fill in a [Config]. Store, Group and either Topics or a filter are required.
//  3. Call [New] with a [Handler], or [NewBatch], and then [Consumer.Run].
//  4. To stop, cancel Run's context. Run waits for the current records, commits, and leaves
//     the group. Close the Store after Run has returned.
//
// A new group reads the records that already exist, unless [Config.Reset] says otherwise.
// Warnings, such as that of a misspelled topic, go to slog.Default() unless [Config.Logger] is set.
//
// To pull records instead, pass a nil Handler, start Run on another goroutine, and read each
// of [Consumer.Streams] in its own loop.
//
// # The caller's duties
//
// Expect duplicates. After a crash or a lost session, the next owner starts at the last
// committed offset. To reject the writes of a former owner, pass [Record.Token] to the system
// that you write to, or at least check [Record.Owned] just before the write.
// docs/limits.md#guarantees says when a former owner may still be at work.
//
// Return nil from the handler only when the record is fully processed, because its offset
// may then be committed. An error stops the consumer, and Run returns it. Return [ErrStop] to
// stop without an error.
//
// Make the handler safe for concurrent use if the consumer has several topics or streams, or
// reads batches.
//
// Do not block forever. A partition cannot move while a handler has one of its records, unless
// [Config.ReleaseTimeout] is set. The functions of [Listener] must not block at all.
//
// Start no work that outlives the process. A consumer always sets [membership.Config.Watched],
// so a daemon or an agent on the same host lets the others take over as soon as the process dies.
//
// # More control
//
// [Record.Hold] lets a handler finish a record later, and so work on several at once.
// [Consumer.Pause], [Consumer.Resume] and [Consumer.Seek] control the position.
// [Config.ManualCommit] leaves all commits to [Consumer.Commit]. [Consumer.WaitEnd] waits
// until the consumer has caught up. [BatchError] describes a batch that cannot be read.
//
// For tests, [NewRecord] makes a record, and package broker/brokertest starts a daemon.
package consumer
