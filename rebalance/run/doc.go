// Package run runs one child process for each partition that a group member owns. It
// implements the command muster run, and works only on Linux.
//
// # Usage
//
//  1. Give the program a mode, such as a hidden subcommand, in which main only calls
//     [Watchdog]. Put the command line of that mode into [Config.Watchdog].
//  2. Fill in the rest of the [Config], and call [New].
//  3. Call [Runner.Run]. To leave the group, cancel its context. [Runner.Hurry] cuts the
//     children's grace period short.
//
// The Runner starts a child when it gets a partition. When the partition must move, it sends
// the child [Config.StopSignal], and SIGKILL after [Config.Grace]. It releases the partition only when
// the child and all its descendants have ended. When it learns that a partition is lost, it kills the
// child at once. docs/limits.md#guarantees has the conditions under which no two members work on one partition.
//
// With Checkpoints in [Config.Membership], the main process reads each child's descriptor 3. It takes
// the last lines before it restarts the child or releases the partition.
//
// # The caller's duties
//
// Start no other child processes. Run makes the process a subreaper, and may kill any of its
// descendants. The watchdog reaps the children's orphans. A program that is the first process of
// a container must reap any others itself, as muster run does.
//
// Use the partition's fencing token in the child's writes to other systems. The child finds
// it in the variable MUSTER_FENCE, or in an argument {fence}.
//
// Children that fail are reported to slog.Default(), or to the Logger of [Config.Membership]. The
// handler of such a Logger must not block.
//
// # Output
//
// A blocked stdout makes the children wait. A closed one gives them SIGPIPE, which ends Run under the policy
// Stop. With [Config.Prefix] it drops their lines instead. Prefix splits a line that is longer than 64 KiB.
//
// Lines for a blocked stderr wait in a buffer of 4 MiB. When that is full and nothing has been read for 1 s,
// further lines are dropped, with a warning. So are the lines for a closed stderr. Without Prefix, the children
// write directly and wait if stderr is a terminal, a file, or the same as stdout. If that shared destination
// closes, they restart with /dev/null. A warning says so, and that output is not counted as dropped.
//
// With checkpoints, a stdout that loses its reader ends the run instead, and no further checkpoint is stored. Output
// that the reader has left in the pipe causes a warning, because the earlier checkpoints stay.
//
// # The watchdog
//
// The children's parent is the watchdog, a second process in its own session. It kills them
// in time even if the main process is suspended or killed. The main process keeps sending it
// a deadline for each child, which moves as the lease is renewed. The watchdog kills a child
// at its deadline. If the main process dies, the watchdog kills all children and then revokes
// the lease. With [Config.LeaseGrace], the watchdog also sends the stop signal before the deadline.
//
// If the watchdog dies, the kernel kills its children. The main process then kills their
// remaining descendants, and starts another watchdog. It does the same to a watchdog that stays
// silent until the last deadline that it has confirmed.
//
// A container or a service unit may kill the watchdog together with the main process. For that case the
// Runner asks a daemon or an agent on its host to watch it. That watcher ends the session when the main
// process has exited, and either it was the first process of its pid namespace, or its control group of
// cgroup version 2 is empty. Move the process to another control group only before [New].
//
// # A child's descendants
//
// The watchdog is a subreaper, so each descendant of a child stays below it. A process belongs to the child of
// its living ancestors. One that has lost its parents is traced by its soft limit of file locks, its process
// group, or the variable MUSTER_CHILD. A daemon that su or sudo has started may have none of these, and a hard
// limit of file locks leaves only the last two.
//
// Such a process counts for every child that is older than it, and ends with the first of them. The others get the
// same signal, or are killed with it, because any of them may need that process. They start again under every
// policy, once all of them have ended. The command of a batch gets no signal: the process waits for it during the
// grace. After that the command is killed too, and its batch comes again.
//
// A subreaper for each child would need no tracing. But each would be a process of this program, which takes
// about 7 MiB of private memory, and 30 ms of processor time to start.
//
// # Limits of the watchdog
//
// The watchdog cannot cover these cases:
//
//   - A child and its watchdog are both frozen past the deadline: by SIGSTOP, a frozen cgroup or a
//     suspend. When they resume, the child runs for about a millisecond before the watchdog checks
//     the clock.
//   - A hypervisor pauses the machine, or restores its snapshot. That may stop all clocks, so the child
//     works on until the member hears from etcd, at most for the rest of its session.
//   - The child only starts its work elsewhere, as docker run, ssh and systemd-run do. That work is no
//     descendant, and SIGKILL ends only the client.
//   - A request that a child sent before it was killed arrives later.
//   - A process cannot be killed: it is stuck in the kernel, for example on a dead network file system, or
//     runs as a user whose processes muster run may not kill. Its partition stays owned while the lease is
//     renewed, also in a stop, and the log names the process.
//   - muster run and the watchdog are both frozen. The children keep running.
//   - Both are killed at the same moment, or the watchdog is killed while muster run is frozen. The
//     kernel kills the children, but their descendants keep running, unless a container or service
//     unit ends all processes together. Killing muster run while the watchdog is frozen is safe,
//     because the kernel wakes the watchdog.
//   - Both are killed, and the child has changed its user or group, or has executed a file with
//     capabilities or a set-id bit. The kernel then no longer kills that child. setpriv --pdeathsig keep
//     changes the user without that effect.
//   - A descendant has moved to another control group, and the watchdog is killed. Nothing ends that
//     descendant, and the watcher does not wait for it.
package run
