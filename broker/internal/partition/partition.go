// Package partition defines a partition of a topic for the rest of the daemon: it appends record
// batches, reads them up to the high watermark, and waits for more. Local keeps a partition in a
// log of this daemon; other homes (a replicated log, a topic of another Kafka cluster) fit behind
// the same interface. Only the daemon needs this package.
package partition

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/muster-io/muster/broker/internal/storage"
)

// A Partition is safe for concurrent use. Offsets count records; an offset is
// always that of the next record unless said otherwise. Errors that a client is
// to be told are (or wrap) a *kerr.Error, whose code goes onto the wire.
type Partition interface {
	// Append stores one or more record batches (magic 2, back to back, as a
	// producer sent them) at the end of the log. Every batch is checked before the
	// first is stored: all of them are stored, or none. Base offsets and the leader
	// epoch are written into the given bytes, which belong to the partition from
	// then on, unless it gives them back at once.
	//
	// The records are acknowledged only when AwaitHighWatermark(ctx, Next) has
	// returned nil. A batch that an idempotent producer sends again is not stored
	// twice: Append answers with the offsets of the first time.
	Append(batches []byte) (Appended, error)

	// Read returns whole batches, beginning with the one that holds offset, and
	// never any that reach past the high watermark. It stops before maxBytes is
	// exceeded, but returns at least one batch if there is one. At the high
	// watermark it returns nothing and no error; outside [Start, End] the error
	// is kerr.OffsetOutOfRange.
	Read(offset int64, maxBytes int) ([]byte, error)

	// Region is Read for who passes the batches on as they are: it says where they lie,
	// and copies nothing. Only Read checks them against their CRCs. It is nil where Read
	// would return nothing; else the caller must release it.
	Region(offset int64, maxBytes int) (Region, error)

	// AwaitHighWatermark returns when the high watermark is at least offset, or
	// with an error when ctx ends, the partition is closed, or its disk failed.
	AwaitHighWatermark(ctx context.Context, offset int64) error

	// Grown returns a channel that is closed once the high watermark is past
	// offset, or once the partition is closed or failed.
	Grown(offset int64) <-chan struct{}

	// Follow has f called whenever the high watermark or the start has moved, when the
	// partition fails, and when it is closed, until stop is called. It is for those who wait
	// for many partitions for long. f must be quick, and must not use the partition.
	Follow(f func()) (stop func())

	// OffsetForTime returns the first record whose timestamp (milliseconds since
	// 1970) is ts or later, below the high watermark; ok is false if there is none.
	OffsetForTime(ts int64) (at TimedOffset, ok bool, err error)

	// MaxTimestamp returns the record with the largest timestamp below the high
	// watermark; ok is false if the partition is empty.
	MaxTimestamp() (at TimedOffset, ok bool, err error)

	// LatestEpoch is the leader epoch that was written last, or -1. After a restore of the registry it may
	// exceed LeaderEpoch.
	LatestEpoch() int32

	// EpochEnd returns the largest leader epoch up to the given one that the partition
	// has, and the offset at which it ended, or End if it has not. Both are -1 for an
	// epoch that is still to come.
	EpochEnd(epoch int32) (known int32, end int64)

	// Producers are the idempotent producers that are remembered, by id.
	Producers() []Producer

	// DeleteRecords makes an offset the first that can be read, for good; -1 stands for the
	// high watermark. It returns the one that is: the same, or a higher one that was there
	// before. Beyond the high watermark the error is kerr.OffsetOutOfRange.
	DeleteRecords(offset int64) (start int64, err error)

	// Segments appends to list the parts in which the partition is kept, in order.
	Segments(list []storage.SegmentInfo) ([]storage.SegmentInfo, error)

	Start() int64         // the first offset that can be read
	GapEnd() int64        // the first offset that has had a record, if the log replaces a lost one; else 0
	End() int64           // one past the last record stored, acknowledged or not
	HighWatermark() int64 // one past the last record that readers may see
	LeaderEpoch() int32   // the epoch that Append writes into batches
	MaxBatchBytes() int   // no larger batch is appended

	// Close makes what was appended durable and releases the files.
	Close() error
}

// Region is whole batches, back to back, that can be read and stay what they are until
// Release, whatever becomes of the partition. It is used by one goroutine at a time.
type Region interface {
	io.ReaderAt  // from positions in the region
	fmt.Stringer // where it is, for errors
	Size() int   // in bytes, more than 0
	Next() int64 // the offset after the last record
	Release()

	// Compacted reports whether some of the batches may have no records.
	Compacted() bool

	// File is the open file in which the region begins at a position, nil if it lies
	// elsewhere. It is not to be closed, nor used after Release.
	File() (f *os.File, position int64)
}

// Appended tells where batches were stored.
type Appended struct {
	Base          int64 // offset of the first record
	Next          int64 // offset after the last record; acknowledged once the high watermark reaches it
	LogAppendTime int64 // milliseconds, or -1 where the records keep the producer's timestamps
	Duplicate     bool  // an idempotent producer had sent these before
	Free          bool  // the given bytes are the caller's again
}

// TimedOffset is a record's offset with the timestamp and leader epoch of its batch.
type TimedOffset struct {
	Offset    int64
	Timestamp int64 // milliseconds since 1970
	Epoch     int32
}
