// Package storage is the log of one partition on disk. It has record batches in segments
// with Kafka's file layout, sparse indexes by offset and by time, the state of idempotent
// producers and their transactions, and recovery after a crash.
//
// A caller may rely on the following:
//
//   - Append writes to the operating system and returns. All appends that arrive during one
//     sync share the next. With a Journal, many logs share it, and may buffer appends.
//   - Durable is the offset below which everything is synced. Reads never go past it, so
//     nobody sees a record that a crash may lose.
//   - CommittedRegion stops at the oldest transaction without a durable marker, and lists the
//     aborted ones. An open transaction outlasts retention and the expiry of producers.
//   - A segment, its indexes and the directory are synced before the next segment gets its
//     first byte. So only the newest segment can be torn.
//   - A failed sync is never repeated, because the next one may succeed although the pages
//     are lost. The log cuts off the unsynced records, stays readable, and refuses appends
//     until it is closed and opened again (TryDisk, After).
//   - A full disk is not a failure. The log undoes the write, and refuses appends until there
//     is room.
//   - Read checks every batch against its CRC. A Region is sent unread, so the client finds
//     any damage, by the same CRC. A file stays open until its last Region is released, even
//     if the log is closed or deleted.
//
// All disk access goes through FS, so that tests can inject faults: MemFS forgets what was
// not synced, and FaultFS returns errors.
package storage
