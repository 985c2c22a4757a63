// Package logs manages the partition logs on this node's disk. It opens and closes them
// on request, retries after disk errors, compacts them and applies retention. Package
// cluster decides which logs the node should have.
//
// # Changes in the registry
//
// This is what a daemon does with a log in each case:
//
//   - The topic is deleted. The daemon closes the log, moves it to deleting/ and removes it.
//   - The topic vanishes without a deletion request: keys were deleted by hand, or the daemon was
//     down during the deletion. The daemon moves the log to stray/ and logs that. It removes the log
//     after 24 hours, but only if the registry has this cluster's /cluster/id.
//   - The registry does not know a log that this cluster has never served, or has not served since
//     the registry was restored. The daemon moves the log to stray/, and muster status names it
//     until an operator deletes it.
//   - The topic reappears with the same id. The daemon moves the log back from stray/.
//   - A topic has the same name but another id. The daemon starts a new log and treats the old one
//     as above.
//   - The topic record has no id, because a person or a 0.8.2 tool wrote it. The daemon keeps the
//     log. It adds the id that it remembers or finds in the log, or else a new one.
//   - The topic record or a partition state is unreadable. The daemon logs that and continues as
//     before.
//   - Another broker becomes the leader. The daemon closes the log and keeps it. Clients get error
//     6.
//   - The partition state has an older leader epoch than the log, because it was deleted, edited or
//     restored. The daemon serves reads, refuses appends with FENCED_LEADER_EPOCH and logs that.
//     Write the state with the log's epoch or a later one.
//   - The log fails to open. The daemon retries after 1 s, backing off to once a minute. Clients
//     get error 56, and every daemon shows the partition without a leader.
//
// To keep a stray log for more than a day, move it out of the data directory. To restore it by
// hand, stop the daemon and move it to logs/, without the extra number at the end of its name. The
// registry must have the topic with the id given in partition.metadata.
//
// # Lost records
//
// When a log may have lost records, the daemon raises the partition's leader epoch and logs the
// reason. This happens if:
//
//   - a log with flush settings was not closed cleanly;
//   - recovery cuts off a damaged or incomplete batch;
//   - a log is shorter than it was at its last clean close, or before a failed sync;
//   - the log of an existing topic is missing or emptied when the daemon starts, unless the registry
//     shows that the daemon has never opened it, and no group has an offset above 0 there.
//
// A fetch in the old epoch gets FENCED_LEADER_EPOCH, and OffsetForLeaderEpoch tells the client
// where that epoch ends. franz-go then reports ErrDataLoss and continues there. Clients without
// leader epochs, and committed offsets without one, cannot detect the loss.
//
// A missing log is replaced only after package lostlogs has chosen the first offset of the new log,
// far above those of the lost one. Until then, it is like a log that fails to open. That package also
// marks the groups that have read beyond the end of a log that is there.
//
// The daemon serves the new epoch at once and writes it to the registry in the background. Other
// daemons show it after that write.
package logs
