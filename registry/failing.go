package registry

// Failing returns the key of a member's [FailingRecord].
func (g GroupPaths) Failing(consumer string) string { return g.base + "/failing/" + element(consumer) }

// FailingRecord is the value of /consumers/<group>/failing/<consumer>. A member keeps it under
// its lease while its work on some partitions keeps failing. For example
//
//	{"version":1,"partitions":["shards/0","shards/1"],"more":4,"failure":"exit status 1"}
type FailingRecord struct {
	Version    int32    `json:"version"`
	Partitions []string `json:"partitions"`     // the first few, each as topic/number
	More       int      `json:"more,omitempty"` // further partitions
	Failure    string   `json:"failure"`        // the latest of the first partition
}

// ParseFailing reads a FailingRecord.
func ParseFailing(kv KV) (rec FailingRecord, err error) {
	err = decode(kv, &rec)
	return rec, err
}
