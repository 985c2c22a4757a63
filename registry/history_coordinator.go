package registry

// CoordinatorDetails is the part of a HistoryRecord that only a coordinator writes.
type CoordinatorDetails struct{}
