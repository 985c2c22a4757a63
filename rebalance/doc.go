// Package rebalance decides which member of a registry group owns which partition. It has the
// assignment strategies and the state machine of a member, and does no I/O.
//
// To join a group, use package rebalance/consumer, which reads records, or package
// rebalance/membership, which runs any other work. Use this package to compute a group's
// assignment, or to write another driver for a member.
//
// # Computing an assignment
//
// Describe the group in a [Snapshot], either by hand or with a [Reader] from the registry's
// keys. Then call [Assign], which uses the strategy that [Agree] chooses from the members'
// lists. Every member computes the same [Assignment] from the same snapshot, so the group
// needs no leader. A program that only observes groups should call [CheckFilters],
// [Reader.ReadInTime] and [AssignWithinLimits], which refuse a group that is too costly.
//
// # Driving a member
//
// Create a [Member] with [NewMember]. Pass each [Event] to [Member.Step], and carry out the
// returned [Action] values in order. The driver must:
//
//  1. Watch the group's registrations, its target record and the topics, and pass a
//     [Snapshot] at the start and after each change.
//  2. Open a session, register, and pass [Registered]. Register again after [Reregister].
//  3. Answer each [Claim], [Release] and [Propose] exactly once, even if the outcome is
//     unknown. [registry.Claim], [registry.Release] and [registry.WriteTarget] make the writes.
//  4. Report the changes of an owner key as [OwnerSeen], from [Watch] until [Unwatch].
//  5. Work on a partition only after [Deliver]. After [Revoke], finish, commit and pass
//     [Drained]. After [Lose], stop at once and commit nothing.
//  6. Call [Member.Wake] after each step, and pass [Tick] at the time that it returns.
//  7. Pass [SessionLost] as soon as the session ends, and drop the answers that belong to
//     that session. Then continue at step 2.
//  8. To stop, pass [Leaving] and continue until [Left]. Then delete the registration and
//     close the session.
//
// Call Step from one goroutine at a time, with a clock that never goes back.
package rebalance
