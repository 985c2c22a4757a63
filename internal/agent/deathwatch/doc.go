// Package deathwatch notices the death of a member's process through a unix socket on its host.
//
// A [Client] runs in the member, and a [Server] in a daemon or an agent. The daemon's Server checks
// and revokes sessions itself. The agent's Server leaves both to a [Relay].
//
// # Members with children
//
// The session of a member that passes a [Tree] is revoked only when its descendants have ended too. Each
// member passes one, unless it promises that no work outlives its process. If the member
// is the first process of its pid namespace, its exit proves that, because the kernel ends the others first. Any
// other member passes its control group of cgroup version 2. The Server then waits until the process has exited
// and that group is empty. Another process in the group, such as a shell, therefore leaves the take-over to the
// lease's expiry. So does a member that has moved to another group. Nobody waits for a descendant that has moved.
package deathwatch
