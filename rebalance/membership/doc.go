// Package membership shares the partitions of topics among the processes of a group, for work
// of any kind. Each partition has one owner, and moves when a process joins, leaves or dies. The
// members coordinate through etcd. To read the partitions' records, use package
// rebalance/consumer instead.
//
// An owner stops before the next one starts, under the conditions in docs/limits.md#guarantees.
//
// # Usage
//
// Add the module with "go get github.com/muster-io/muster". Whole programs are in
// docs/workers.md.
//
//  1. Open a registry.Store with package registry/etcdclient.
//  2. Create the topic. If its partitions only stand for shards of work, it needs no log and
//     no daemon: muster topics create shards --partitions 12 --no-log.
//  3. Fill in a [Config]. Store, Group and Subscription are required.
//  4. Call [Run] with a function that works on one partition. Run calls it on a new goroutine
//     for each partition that the member owns.
//  5. To leave the group, cancel Run's context. Close the Store after Run has returned.
//
// Give the process a container or a systemd unit of its own. A daemon or an agent on the same host
// then ends the session as soon as the process and its descendants have ended. A process that shares
// its control group, as with a shell, needs [Config.Watched] for that; otherwise the other members wait
// for the session timeout. Warnings, such as that of a misspelled topic, go to slog.Default() unless [Config.Logger] is set.
//
// With [Config.Retry], an error in one partition does not end the member. With
// [Config.RestartWindow], a restart moves no partition. Callers find a partition's owner with
// [OpenOwners]. Every member obeys muster groups pause and muster groups drain. With
// [Config.Checkpoints], work continues at the number that its previous owner has reported.
//
// # The caller's duties
//
// Return from the work function soon after its context ends. The partition's next owner
// waits until then, or until [Config.ReleaseTimeout].
//
// Fence writes to other systems with [Ownership.Token]. A suspended or disconnected process
// loses its partitions, and may notice that too late. Where fencing is impossible, check
// [Ownership.Alive] just before each action that must not happen twice.
//
// Leave Watched unset if the work can outlive the process, as a child process can. Keep such children
// in the control group that the process has when it calls Run, because nobody waits for a process elsewhere.
//
// Give each member its own [Config.ID], or leave it empty for a random one.
//
// # More control
//
// To schedule the work yourself, implement [Work], call [New], and pass the Work to
// [Membership.Run]. For each ownership the member calls Begin, and then either Drain and
// Revoked, or Lost. Only Drain may block.
//
// Several members of one group in the same process should share a [View]; see [OpenView].
// [Metrics] exports the members' counters to Prometheus.
//
// # What a member reads and watches
//
//   - A member that names its topics and uses range watches only those topics.
//   - With sticky or roundrobin, it also watches the topics of the other members.
//   - If it names more than 128 topics, it watches every topic whose name has their common prefix.
//   - With a topic filter, it reads the names of all topics, and watches all changes of topics.
//   - With a [Work] that is no [NarrowWork], it watches all topics.
//
// An idle member sends little more than its renewals, which also serve as its probes. Only a late
// renewal or call makes it ask whether its node can still serve.
package membership
