package coordinator

import "time"

// Listener is told what a runtime does. Every function may be nil. They are called on
// the loops of the partitions, several at once: they must be quick.
type Listener struct {
	Loaded    func(Loaded)
	BadRecord func(BadRecord)
	Appended  func(Appended)
	Failed    func(Failed)
	// Unread is told of each load that has failed and will be repeated. Failed is told only of the first.
	Unread func(Failed)
}

// Loaded tells that the log of a partition has been read.
type Loaded struct {
	Partition int32
	Epoch     int32
	Next      int64 // the offset after the last record
	Records   int64 // applied
	Bad       int64 // records or batches that cannot be read
	Skipped   int64 // in control batches and those of transactions
	Bytes     int64
	Took      time.Duration
}

// BadRecord tells that a record, or all from it to the next that can be read, was
// passed over in a load.
type BadRecord struct {
	Partition int32
	Offset    int64
	Err       error
}

// Appended tells of the records that a turn has appended, with one call of the log.
type Appended struct {
	Partition int32
	Records   int
	Bytes     int
	Queued    int // calls that were unanswered then
}

// Failed tells that records could not be appended, or that the partition is not served
// any more because its log has failed or is written by others; or that it is not served yet
// because its log cannot be read, which is told once and tried again until it can be.
type Failed struct {
	Partition int32
	Err       error
	Append    bool // no more than an append: the partition is still served
}

func tell[T any](f func(T), info T) {
	if f != nil {
		f(info)
	}
}
