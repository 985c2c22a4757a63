package offsets

// Estimates of the memory that things in a table take beside their strings.
const (
	groupBytes = 256 // with its first topic and its place in the map
	entryBytes = 48  // with the spare capacity of its list
	extraBytes = 96
)

// Bytes estimates the memory of the table's newest state.
func (t *Table) Bytes() int64 {
	return int64(groupBytes*len(t.groups)+entryBytes*t.offsets) + t.strings
}

// Growth estimates by how much a partition of a commit would raise Bytes, apart from a new group.
// exists reports whether the partition has an offset.
func (t *Table) Growth(group string, p *CommitPartition) (bytes int64, exists bool) {
	if p.Metadata != "" {
		bytes = extraBytes + int64(len(p.Metadata))
	}
	if o, e := t.newestEntry(group, p.Topic, p.Partition); o != nil {
		return bytes - o.extra[e.partition].size(), true
	}
	return bytes + entryBytes, false
}

// size returns 0 for nil.
func (e *extra) size() int64 {
	if e == nil {
		return 0
	}
	return extraBytes + int64(len(e.metadata))
}
