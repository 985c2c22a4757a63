package offsets

// An Epoch is the leader epoch of the record before an offset. With it, a reader can ask the partition's
// leader whether the log still has that record.
//
// The zero value means that there is no epoch. It differs from EpochOf(0), which is a log's first.
type Epoch struct {
	number int32
	known  bool
}

// EpochOf returns the Epoch with that number. A negative number means none, as in Kafka's protocol.
func EpochOf(number int32) Epoch {
	if number < 0 {
		return Epoch{}
	}
	return Epoch{number, true}
}

// Number returns the epoch's number, or -1 if there is none.
func (e Epoch) Number() int32 {
	if !e.known {
		return -1
	}
	return e.number
}

// older returns the older of two epochs of one offset, or the only one. If a log has lost the offset in
// between, only the older epoch shows that.
func older(a, b Epoch) Epoch {
	if !a.known || b.known && b.number < a.number {
		return b
	}
	return a
}
