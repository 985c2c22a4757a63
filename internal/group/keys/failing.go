package keys

import "fmt"

// failurePrefix begins a registry.FailingRecord.Failure that is about a record.
const failurePrefix = "at offset %d:"

// FailureAt returns the registry.FailingRecord.Failure for the record at an offset.
func FailureAt(offset int64, text string) string {
	return fmt.Sprintf(failurePrefix+" %s", offset, text)
}

// FailureOffset returns the offset in a result of FailureAt.
func FailureOffset(failure string) (offset int64, ok bool) {
	_, err := fmt.Sscanf(failure, failurePrefix, &offset)
	return offset, err == nil && offset >= 0
}

// SlowCall follows the callee's name in the consumer's warning about a slow call.
const SlowCall = " is slow; the consumer waits for it"

// CulpritUnknown ends the reason for a stall if any of a member's stalled partitions may have caused it.
const CulpritUnknown = `; one call may hold up the member's other partitions, and Muster's consumer names that call in its log: "the handler` + SlowCall + `"`
