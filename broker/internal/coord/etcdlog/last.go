package etcdlog

import (
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
)

// Monitors of lag become ready when they have read the record before a partition's end, so that
// record is always served.

// complete adds the record before the end, if that is not a live one. tombstone is the latest
// that has ended the partition, or nil.
func (found *listing) complete(tombstone *coordkeys.Record) {
	last := coordkeys.Record{Offset: -1, Time: -1}
	if n := len(found.records); n > 0 {
		last = found.records[n-1]
	}
	switch at := found.end - 1; {
	case last.Offset == at:
	case tombstone != nil && tombstone.Offset == at:
		found.records = append(found.records, *tombstone)
	default: // an older version or a compaction has dropped it
		found.records = append(found.records, coordkeys.Record{Offset: at, Time: last.Time, Epoch: last.Epoch, Key: coordkeys.Nothing()})
	}
}

// LacksLastRecord reports whether a log on disk is known to have no record before its end. Older
// versions have left such logs, by a compaction or a move from etcd.
func LacksLastRecord(log partition.Partition) bool {
	last := log.HighWatermark() - 1
	if last < log.Start() {
		return false
	}
	b, err := log.Read(last, 1)
	if err != nil {
		return false // its readers report that
	}
	records, err := decode(b)
	return err == nil && (len(records) == 0 || records[len(records)-1].Offset < last)
}
