// Package vigil lets a daemon notice at once that a member on its host has died. The daemon
// watches the member's process, and revokes the lease of its session when it exits. The
// member's partitions are then free within milliseconds. On a host without a daemon, muster agent
// takes its place, and reports the death to a daemon. Without either, the partitions are free
// when the lease expires.
//
// Most programs do not need this package: rebalance/consumer always uses it, and
// rebalance/membership does if Config.Watched is set.
//
// # Usage
//
//  1. Call [Ask], and tell the [Client] the ids of the live brokers.
//  2. Call [NewSecret] for each registration, and put its notice into the registration.
//  3. After registering, call [Client.Add]. Before leaving, call [Client.Remove].
//
// The Client tries the agent's unix socket, /run/muster-agent/local, and then those of the daemons,
// until one of them watches. It names the lease, the key of the
// registration and the secret. The registration holds the secret's SHA-256, so nobody can
// have another member's lease revoked. The daemon learns the caller's process from the
// kernel, as a pidfd, so a reused process id cannot mislead it. A suspended process counts
// as alive.
//
// # The caller's duties
//
// Do all work in the process that connects. If a child outlives it, another member takes
// over while the child still works.
//
// The package needs Linux. Elsewhere a Client does nothing.
package vigil
