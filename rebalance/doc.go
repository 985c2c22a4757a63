// Package rebalance decides which member of a registry group owns which partition. It has the
// assignment strategies and the state machine of a member, and does no I/O.
//
// To join a group, use package rebalance/consumer, which reads records, or package
// rebalance/membership, which runs any other work. Use this package to compute a group's
// assignment, or to write another driver for a member.
//
// # Registration
//
// A member joins in the five steps of Kafka 0.8. The state machine in rebalance/internal/registration orders
// them (registration.Machine.Step), and package membership carries them out.
//
//  1. Watch the group's members (membership.Membership.takeSeat).
//  2. Watch the brokers (membership.openView).
//  3. Watch the topics, so that a filter finds new ones (membership.openView).
//  4. Create the member's key in its group, bound to its lease (membership.Membership.register).
//  5. Rebalance (Member.Step, with the event [Registered]).
//
// Kafka creates the key first. But that key makes the other members give up partitions, which nobody reads
// until the new member has claimed them. So a member of Muster is ready before it registers, and it does
// not register at all if the group could not be divided with it.
//
// # The rebalance
//
// After each change, every member runs the nine steps of Kafka 0.8 for itself (Member.divide). [Assign] runs
// the first seven (lineup.divideByRange), or another row of the table in strategy_table.go.
//
//  1. Take each topic that the member consumes (lineup.divideByRange).
//  2. List the topic's partitions (newLineup).
//  3. List the group's threads that consume it (newLineup).
//  4. Sort the partitions by broker and number (byHome).
//  5. Sort the threads (lineup.firstThreads).
//  6. Divide the number of partitions by that of threads (lineup.divideByRange).
//  7. Give each thread the slice at its position (slice).
//  8. Delete the owner keys of the partitions that the member gives up (Member.sendRelease).
//  9. Create those of its new ones, as their owners release them (Member.sendClaim).
//
// steps_test.go has a test for each step.
//
// # Large groups
//
// In a group of more than 32 members without sticky, the members rebalance after a join only when
// the joins have paused, or after 2 s at the latest. They rebalance after a leave at once. A member
// of such a group releases and claims its partitions together, and waits up to 20 ms for the slower
// partitions.
//
// A member starts no partition by an outdated assignment. In a group of up to 32 members, etcd
// refuses a claim if another member has joined meanwhile. In a larger group, the member waits until
// its watch has reached the claim, and deletes the owner key again if the group has changed.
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
//  1. Watch the group's registrations, its target record and its topics, and pass a
//     [Snapshot] at the start and after each change. To obey pauses, add them with
//     [Reader.ReadPauses], and make each claim conditional on Claim.Paused.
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
