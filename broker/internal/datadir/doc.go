// Package datadir locks a daemon's data directory and stores its identity.
//
// # Layout
//
//   - muster.json: format version, broker id, cluster id and the daemon's last lease.
//   - lock: the lock that keeps a second daemon out; a start waits a second for it.
//   - reserve: no data; it holds space for a full disk.
//   - etcd/: the embedded etcd's data, and a muster.json with the member's name and etcd version;
//     the empty file "recovered" lets it run alone after a recovery, and "joins" keeps it from
//     founding a cluster. Its PEM files are the checked copies that etcd reads.
//   - etcd/member/before-<time>/: etcd's data from before "muster recover" or a rejoin; you may delete
//     it, as well as the etcd.before-<time>/ of earlier releases. A recovery works in etcd/member/recovering/.
//   - access.json: the node's copy of the users and ACLs, with the cluster id and a revision; see access.Copy.
//     access.json.before is the copy from before the last restore, which nothing reads.
//   - backups/: backups of the registry; see package backups.
//   - logs/<topic>-<number>/: one partition's log.
//   - journal/: the journal of the internal topics.
//   - stray/, deleting/: logs of vanished and deleted topics, and of partitions that have moved to
//     etcd.
//
// # Versions
//
// A daemon refuses a directory with a newer version than it knows. It writes version 4, and
// opens the versions 1 to 4, which have the same layout.
package datadir
