package api

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Clients retry only some error codes, and each request has its own set. On another code a
// consumer may start at the end of the log, or never read, and a producer drops its records.
// The daemon's parts therefore say only what kind of failure they have met, by the code that
// their error wraps, and the table here chooses the code for the client. testdata/error-codes.txt
// tells what each client does with it.

// failure is a kind of error that is not the client's fault, and may pass.
type failure int

const (
	// notReady: the partition loads, too many requests wait, or the registry cannot be read.
	notReady failure = iota
	// elsewhere: another daemon leads the partition or is about to, or this one is stopping.
	elsewhere
	// unavailable: no daemon can take the request now.
	unavailable
	// timedOut: the disk, etcd or another daemon has not answered in time.
	timedOut
	// diskFailed: the log cannot be opened, read or written.
	diskFailed
	// unexpected: any error that is none of these and no refusal.
	unexpected
	failures
)

// passingCodes has the codes of each request, by failure. A row counts from its version on,
// and the rows of a request are in ascending order.
var passingCodes = [...]struct {
	key   kmsg.Key
	from  int16
	codes [failures]int16 // notReady, elsewhere, unavailable, timedOut, diskFailed, unexpected
}{
	// Error 56 came with Kafka 1.0. Java's consumer fails on 5 and 7 in a fetch.
	{kmsg.Produce, 0, [...]int16{6, 6, 6, 7, 6, -1}},
	{kmsg.Produce, 4, [...]int16{6, 6, 6, 7, 56, -1}},
	{kmsg.Fetch, 0, [...]int16{6, 6, 6, 6, 6, -1}},
	{kmsg.Fetch, 6, [...]int16{6, 6, 6, 6, 56, -1}},
	{kmsg.ListOffsets, 0, [...]int16{6, 6, 6, 6, 6, -1}},
	{kmsg.ListOffsets, 3, [...]int16{6, 6, 6, 6, 56, -1}},
	{kmsg.OffsetForLeaderEpoch, 0, [...]int16{6, 6, 6, 6, 56, -1}},
	{kmsg.ShareFetch, 0, [...]int16{6, 6, 6, 6, 56, -1}},
	{kmsg.ShareAcknowledge, 0, [...]int16{6, 6, 6, 7, 56, -1}},
	// This row also serves the other two requests for share state, which only daemons send.
	{kmsg.InitializeShareGroupState, 0, [...]int16{14, 16, 15, 15, 15, -1}},
	{kmsg.Metadata, 0, [...]int16{5, 5, 5, 5, 5, -1}},
	// After 15 or 16, Java's producer would look for a transaction coordinator.
	{kmsg.InitProducerID, 0, [...]int16{14, 14, 14, 14, 14, -1}},

	// Any daemon serves version 0 of both requests, so its clients are not sent elsewhere.
	{kmsg.OffsetCommit, 0, [...]int16{5, 7, 7, 7, 7, -1}},
	{kmsg.OffsetCommit, 1, [...]int16{14, 16, 15, 7, 16, -1}},
	{kmsg.OffsetFetch, 0, [...]int16{14, 14, 14, 14, 14, -1}},
	// The consumer of 0.8.2 takes any code but 14 and 16 for "no offset", even -1.
	{kmsg.OffsetFetch, 1, [...]int16{14, 16, 16, 14, 14, 14}},
	{kmsg.FindCoordinator, 0, [...]int16{15, 15, 15, 15, 15, -1}},

	// Java's consumer fails on 7 and 56 here, and on 14 in SyncGroup. After a timeout the member
	// looks for its coordinator, because this daemon may be cut off and have a successor.
	{kmsg.JoinGroup, 0, [...]int16{14, 16, 15, 15, 16, -1}},
	{kmsg.SyncGroup, 0, [...]int16{27, 16, 15, 15, 16, -1}},
	{kmsg.Heartbeat, 0, [...]int16{14, 16, 15, 15, 16, -1}},
	{kmsg.LeaveGroup, 0, [...]int16{14, 16, 15, 15, 16, -1}},
	{kmsg.ConsumerGroupHeartbeat, 0, [...]int16{14, 16, 15, 15, 16, -1}},
	{kmsg.ShareGroupHeartbeat, 0, [...]int16{14, 16, 15, 15, 16, -1}},

	// Java's Admin retries only 14, 15 and 16, and in ListGroups not even 16.
	{kmsg.ListGroups, 0, [...]int16{14, 14, 14, 14, 14, -1}},
	{kmsg.DescribeGroups, 0, [...]int16{14, 16, 15, 14, 16, -1}},
	{kmsg.ConsumerGroupDescribe, 0, [...]int16{14, 16, 15, 14, 16, -1}},
	{kmsg.ShareGroupDescribe, 0, [...]int16{14, 16, 15, 14, 16, -1}},
	{kmsg.DescribeShareGroupOffsets, 0, [...]int16{14, 16, 15, 14, 16, -1}},
	{kmsg.AlterShareGroupOffsets, 0, [...]int16{14, 16, 15, 14, 16, -1}},
	{kmsg.DeleteShareGroupOffsets, 0, [...]int16{14, 16, 15, 14, 16, -1}},
	{kmsg.DeleteGroups, 0, [...]int16{14, 16, 15, 14, 16, -1}},
	{kmsg.OffsetDelete, 0, [...]int16{14, 16, 15, 14, 16, -1}},
	{kmsg.ListTransactions, 0, [...]int16{14, 14, 14, 14, 14, -1}},
	{kmsg.DescribeTransactions, 0, [...]int16{14, 16, 15, 14, 16, -1}},

	// This row serves all requests of a transactional producer to its coordinators. Older versions of
	// Java's producer fail on 7.
	{kmsg.EndTxn, 0, [...]int16{14, 16, 15, 15, 16, -1}},
	{kmsg.WriteTxnMarkers, 0, [...]int16{6, 6, 6, 6, 56, -1}},
}

// failureOf returns the kind of an error, or false for a refusal, which keeps its own code.
func failureOf(err error) (failure, bool) {
	if errors.Is(err, kerr.KafkaStorageError) { // a coordinator wraps it in a code of its own
		return diskFailed, true
	}
	switch code, _ := errors.AsType[*kerr.Error](err); code {
	case kerr.CoordinatorLoadInProgress:
		return notReady, true
	case kerr.NotCoordinator, kerr.NotLeaderForPartition:
		return elsewhere, true
	case kerr.CoordinatorNotAvailable, kerr.LeaderNotAvailable:
		return unavailable, true
	case kerr.RequestTimedOut:
		return timedOut, true
	case kerr.UnknownServerError:
		return unexpected, true
	case nil:
	default:
		return 0, false
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return timedOut, true
	case errors.Is(err, context.Canceled): // the daemon is stopping
		return elsewhere, true
	}
	return unexpected, true
}

// codeFor is like code, for a version of a request in passingCodes.
func (h *handlers) codeFor(key kmsg.Key, version int16, err error, what ...any) (code int16) {
	if err == nil {
		return 0
	}
	kind, passing := failureOf(err)
	if !passing || kind == unexpected {
		code = h.code(err, what...)
	}
	for i := range passingCodes {
		if row := &passingCodes[i]; passing && row.key == key && row.from <= version {
			code = row.codes[kind]
		}
	}
	return code
}
