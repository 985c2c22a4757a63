// Package leaders decides which partitions of a coordinator's topic a daemon leads when they
// are stored in etcd, and moves partitions between disk and etcd.
//
// There is no controller. Each daemon computes the same distribution from the registry and
// takes its own share by compare-and-swap on the partitions' states. Leases, connections and
// clocks only say when that is worth trying. Package etcdlog makes a wrong guess harmless.
//
// # Who leads
//
//   - A partition is vacant if its leader is -1, is not registered, or is known to be dead. It goes
//     to the daemon with the fewest. Every 200 ms the next daemon in line may take it too.
//   - Each daemon keeps a connection to every other one, at its internal address if that works. If
//     that closes and two new ones are refused, the other is known to be dead, for 30 s or until it
//     takes a partition. Where daemons cannot reach each other, they wait for the session to expire
//     instead.
//   - If the peer port of the embedded etcd's leader then refuses connections too, the other
//     members start an election without waiting for its timeout.
//   - The daemon with the most partitions gives up one every 250 ms while it leads two more than
//     another that has been registered for 30 s.
//   - A daemon that has lost its session gives the others one session timeout to register again,
//     because all of them lose theirs in an outage of etcd.
//   - FindCoordinator waits for up to 2 s while the group's partition is vacant. Other requests
//     wait for up to 1 s while it is handed over or loaded.
//
// # Moving to etcd
//
// Each daemon moves its partitions one at a time, and records keep their offsets:
//
//  1. It copies the live records to etcd, and goes on serving from disk.
//  2. It holds new requests, copies the rest, and switches the partition's state in one
//     transaction.
//  3. It loads the partition from etcd. The log stays in stray/ of the data directory for a day.
//
// A crash before the switch leaves the partition on disk, and the move begins again. On the way
// back to disk, the partition's groups wait for about twice the time of a load.
package leaders
