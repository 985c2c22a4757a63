package registry

import "slices"

// A TopicSize says that a topic has had a number of partitions since a revision.
type TopicSize struct {
	Partitions int32 `json:"partitions"`
	Revision   int64 `json:"revision,string"`
}

// maxSizes bounds TopicRecord.Sizes. The partitions of a dropped entry count as younger than they are.
const maxSizes = 32

// SizesUpTo returns the Sizes of the record that replaces t, which was read from kv. A record cannot name
// the revision of its own write, so the next one adds it.
func (t TopicRecord) SizesUpTo(kv KV) []TopicSize {
	// A restore gives the key new revisions, and the old ones then mean nothing.
	sizes := slices.DeleteFunc(slices.Clone(t.Sizes), func(s TopicSize) bool { return s.Revision < kv.CreateRevision || s.Revision >= kv.ModRevision })
	if n := int32(len(t.Partitions)); len(sizes) == 0 || sizes[len(sizes)-1].Partitions < n {
		sizes = append(sizes, TopicSize{Partitions: n, Revision: kv.ModRevision})
	}
	return sizes[max(len(sizes)-maxSizes, 0):]
}

// PartitionSince returns the revision that has created a partition, given the key from which t was read. If
// that revision is unknown, it returns a later one.
func (t TopicRecord) PartitionSince(kv KV, number int32) int64 {
	for _, s := range t.SizesUpTo(kv) {
		if number < s.Partitions {
			return s.Revision
		}
	}
	return kv.ModRevision
}
