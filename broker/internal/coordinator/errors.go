package coordinator

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
)

// What a Call can end with. Each wraps the Kafka error that a client is told.
var (
	// ErrLoading: the partition is still being read. The client asks again.
	ErrLoading = fmt.Errorf("the partition of the coordinator is being loaded: %w", kerr.CoordinatorLoadInProgress)

	// ErrOverloaded: as many calls wait as may. It has the code of ErrLoading, on
	// which every client waits a little and asks again.
	ErrOverloaded = fmt.Errorf("too many requests wait for the coordinator: %w", kerr.CoordinatorLoadInProgress)

	// ErrNotCoordinator: the partition is not led here, or not any more. What was
	// asked for may have been done nevertheless, if it waited to be committed.
	ErrNotCoordinator = fmt.Errorf("not the coordinator: %w", kerr.NotCoordinator)

	// ErrTimedOut: the records are in the log, but were not committed within
	// Options.CommitTimeout. Nothing is undone.
	ErrTimedOut = fmt.Errorf("not committed in time: %w", kerr.RequestTimedOut)

	// ErrTooLarge: a record does not fit a batch. Nothing was changed.
	ErrTooLarge = fmt.Errorf("a record is larger than a batch may be: %w", kerr.MessageTooLarge)
)

// errForeign tells that records came into the log from elsewhere, so that it has to
// be read anew. It is never returned to callers of the package.
var errForeign = errors.New("somebody else writes to the log")

// errUnread tells that the log cannot be read, which may pass.
var errUnread = errors.New("the log cannot be read now")

// errMissing tells of an offset below the high watermark from which nothing can be read.
var errMissing = errors.New("no record can be read between this offset and the high watermark")

// forClient puts into an error of the log the code that a client of a coordinator
// understands: whom the partition has left, or whose disk fails, is not the
// coordinator any more, so that the client looks for it anew.
func forClient(err error) error {
	code, _ := errors.AsType[*kerr.Error](err)
	switch code {
	case kerr.NotLeaderForPartition, kerr.KafkaStorageError, kerr.FencedLeaderEpoch, kerr.UnknownLeaderEpoch:
		return fmt.Errorf("%w: %w", ErrNotCoordinator, err)
	case kerr.UnknownTopicOrPartition, kerr.NotEnoughReplicas, kerr.NotEnoughReplicasAfterAppend:
		return fmt.Errorf("%w: %w", kerr.CoordinatorNotAvailable, err)
	case kerr.NotCoordinator, kerr.CoordinatorLoadInProgress, kerr.RequestTimedOut, kerr.MessageTooLarge, kerr.RecordListTooLarge:
		return err
	}
	return fmt.Errorf("%w: %w", kerr.UnknownServerError, err)
}
