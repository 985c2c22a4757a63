// Package backups saves the registry to a directory at an interval, and deletes old backups.
//
// # Files
//
// The names of the files are the only state:
//
//	broker1-000017-20260501T120000Z-5f8a0c86[-restored9a570d3a][-empty|-no-offsets].backup
//
// The parts are the broker id, a serial number, the time, a checksum of the cluster id, a checksum
// of the time of the last restore, and what the backup lacks. The serial number gives the order,
// because a clock may jump. A daemon touches only files with such a name and its own broker id,
// so daemons can share a directory.
//
// A backup is written to a hidden file that ends in ".part", and renamed when it is on disk. Old
// backups are deleted only after that, so a failure or a crash costs none. The next start deletes
// what a crash has left.
//
// # Schedule
//
// A backup is due an interval after the newest one, or after the first use of the data directory,
// so restarts do not put it off. If that time lies in the future, the clock has been set back,
// and a backup is due at once. While the daemon runs, only the monotonic clock counts.
//
// The daemons take turns by owning the key /cluster/backup_turn. The turn only spreads the load.
// A daemon that cannot get it, as when etcd is full, goes ahead without it.
// A daemon waits up to 5 minutes for its turn.
//
// # Retention
//
// In four cases, the new backup's name has a mark, and older backups stay beyond the number to keep:
//
//   - It has no offsets: -no-offsets. The backups that have offsets stay; if space is short, at least
//     the newest of them.
//   - It has no offsets, topics or users: -empty. The backups that have any of those stay.
//   - It follows a restore or a recovery: -restored and eight hex digits. The backups from before the
//     restore stay for 7 days.
//   - It belongs to a new cluster, so the checksum of the cluster id differs. The backups of the former
//     cluster stay until an operator deletes them.
//
// A daemon's backups use at most a tenth of their disk. The daemon abandons a backup that does not fit,
// or that would leave less than 96 MiB free. On a disk smaller than 256 MiB, three eighths of the disk
// must stay free instead.
//
// The code of these rules is in [file.replaces] and [choose].
package backups
