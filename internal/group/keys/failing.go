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
