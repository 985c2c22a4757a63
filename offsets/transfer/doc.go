// Package transfer is not for users' programs: it is the inside of "muster offsets". It shows, resets,
// imports and exports the offsets of groups, in the registry and in the topic __consumer_offsets.
//
// # Files
//
// "import" and "reset --from-file" recognize these files, up to 1 GiB:
//
//   - muster offsets export, or ExportZkOffsets of Kafka 0.8 to 0.10.
//   - muster offsets show or "lag" with -o json.
//   - the same with -o csv; the metadata "-" means none. It needs --group.
//   - kafka-consumer-groups --reset-offsets --export. It needs --group if it has three columns.
//   - ConsumerOffsetChecker.
//   - kafka-consumer-groups --describe of Kafka 0.9 or later, or the table of --reset-offsets. It
//     needs --group if it has no GROUP column.
//   - a spreadsheet with the columns TOPIC, PARTITION and OFFSET, separated by commas, semicolons
//     or tabs. It needs --group if it has no GROUP column.
//
// A file may be UTF-8, or UTF-16 with a byte-order mark, and may have any line ends, empty lines
// and spaces around values. Except in JSON, # starts a comment line. A file without offsets is
// refused, because a failed export leaves one; a JSON export with an empty list is accepted.
//
// In the tables of Kafka's tools, "-", -1 and "unknown" mean that a partition has no offset. So
// does "null" in a line of ExportZkOffsets. The notes and warnings around a table may stay in the
// file. A line that says that an offset could not be fetched makes the command refuse the file,
// until you delete it.
//
// # Imports
//
//   - In front of Kafka, a topic that ACLs or --kafka-topics hide is not missing. It fails the
//     import too, but --skip-missing writes its offsets to the registry, so that the group goes on
//     there once the daemons see the topic. Until then the group cannot migrate. Kafka members that
//     are running when the topic appears get these offsets where Kafka has none. Only Kafka's
//     ZooKeeper tells a denied topic from a deleted one; with other sources, both count as hidden.
//   - An import ignores the broker id in a partition's name and uses the partition's home in this
//     cluster.
//   - Each offset goes to the store that it came from, or else to the store that its group uses;
//     that is the registry for a new group, or one that uses both. The command warns if a group
//     uses a store that stays unchanged. --store chooses the stores instead.
//
// Topics without a log take any offset. If no broker reports a log, an import writes the offset and
// says that it was not checked. With "earliest", "latest", "nearest" or --to-earliest it fails
// instead.
//
// Leader epochs are not copied, because they belong to another log.
//
// # Resets
//
// "muster offsets reset" can move a running registry group. It writes the offset of an unowned
// partition directly, on condition that the partition is still unowned. For an owned partition it
// writes a request under /consumers/<group>/resets/. The owner then pauses, moves to the new offset
// and commits it to the stores that it uses. If the partition moves first, the new owner applies
// the request.
//
// During and after a migration, these rules apply:
//
//   - If the migration record names one store, a reset or undo also lowers a larger offset in the
//     other store. Otherwise that offset would win during the next migration. With --store the
//     other store is unchanged, and the NOTE column says so.
//   - An owner may not yet write to the store that the phase requires, because it lags behind or
//     its settings prevent it. The command then writes that store itself.
//   - A reset aborts if the migration changes phase meanwhile. A migration is refused while reset
//     requests are pending.
//
// A reader that commits through the ZooKeeper port and never registers cannot be asked, so a reset or
// undo is refused while one is at work. If it has its own position in a partition, a reset drops that,
// and an undo gives it back. --to-position makes it the group's offset.
//
// --to-latest stops at the first record of a log's oldest open transaction, so that the group reads
// all of that transaction or none.
//
// A reset, an undo, an import and a migration wait while a transaction has pending offsets of the
// group. After at most 15 s they fail, and name its producer. "show", "lag", "export" and "migrate
// status" do not wait, and use the last committed offsets.
package transfer
