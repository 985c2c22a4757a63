package offsets

// Estimates of the bytes that a Table needs for a group, an offset and a commit's metadata,
// not counting the text of their strings.
const (
	groupBytes = 256 // with its first topic and its place in the map
	entryBytes = 48  // with the spare capacity of its list
	extraBytes = 96
)

// Bytes estimates the memory that the table's groups and offsets take, without the old values
// that it saves for records above the high watermark.
func (t *Table) Bytes() int64 {
	return int64(groupBytes*len(t.groups)+entryBytes*t.offsets) + t.strings
}

// Growth estimates by how much committing p would raise [Table.Bytes], not counting the cost
// of adding the group if it is new. exists reports whether the partition already has an
// offset.
func (t *Table) Growth(group string, p *CommitPartition) (bytes int64, exists bool) {
	if p.Metadata != "" {
		bytes = extraBytes + int64(len(p.Metadata))
	}
	if o, e := t.newestEntry(group, p.Topic, p.Partition); o != nil {
		return bytes - o.extra[e.partition].size(), true
	}
	return bytes + entryBytes, false
}

// size estimates the bytes of memory that e takes. It returns 0 for a nil e.
func (e *extra) size() int64 {
	if e == nil {
		return 0
	}
	return extraBytes + int64(len(e.metadata))
}
