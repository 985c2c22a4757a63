// Package agent watches the members on a host that has no daemon.
//
// An [Agent] serves deathwatch's socket, but has no right over leases. It keeps one connection to the Kafka port
// of any daemon, whose [Desk] checks each session when the member asks, and revokes it when the agent reports
// the member's death. The messages are JSON in a tagged field of ApiVersions, which earlier daemons ignore.
//
// The agent shows a member's secret only with its death. Until then it sends the secret's hash, which is
// in the registration anyway, so nobody who reads an unencrypted connection can end a live session.
//
// A daemon remembers an agent's sessions only with the connection. The agent names them again to the
// next daemon, and repeats each report until one has finished it. If no daemon takes the agent, it tells
// its members that they are not watched, and they ask again by themselves.
//
// Each agent also keeps one key, so that the operator sees it while no daemon takes it. Nothing else
// depends on that key. Clones with the same host name and /etc/machine-id share a key, so muster status
// counts them as one agent. [List] and [AskWatched] serve the tools.
//
// An agent may need 15 s to notice that its daemon is frozen, or that an ACL no longer admits it. A report
// does not wait for that, and goes to the next daemon after 1 s.
package agent
