package registry

// CoordinatorDetails is the part of a HistoryRecord that only a coordinator writes. Times are
// in Unix milliseconds, and 0 if unknown.
//
// A coordinator writes an entry before the members have their new partitions. It writes the
// entry once more, with Transfers, when the members have those partitions or the next entry
// begins.
type CoordinatorDetails struct {
	Started int64 `json:"started,string,omitzero"` // the time of the first event in HistoryRecord.Reason

	// Continues marks a later round of a cooperative rebalance.
	Continues bool `json:"continues,omitempty"`
	// Restart marks an entry for the restart of a static member (one with a group.instance.id)
	// that needed no rebalance. The group's generation is unchanged.
	Restart bool `json:"restart,omitempty"`

	// Transfers lists the partitions that changed hands in the rebalance. It is nil until the
	// coordinator knows what the members have done.
	Transfers []Transfer `json:"transfers,omitzero"`
	Partial   bool       `json:"partial,omitempty"` // Transfers omits partitions
}

// Transfer is a Handover that has taken place. From and To are equal for partitions that a
// member gave up in the rebalance and then got back.
type Transfer struct {
	Handover
	Stopped int64 `json:"stopped,string,omitzero"` // when From gave the partitions up
	Resumed int64 `json:"resumed,string,omitzero"` // when To got them
}
