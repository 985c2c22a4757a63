// Package vigil notices the death of a member's process through a unix socket on its host. The
// importable package of the same name describes the protocol, and exports its released part.
//
// A [Client] runs in the member, and a [Server] in a daemon or an agent. The daemon's Server checks
// and revokes sessions itself. The agent's Server leaves both to a [Relay].
package vigil
