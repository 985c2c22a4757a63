package keys

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
)

// failurePrefix begins a registry.FailingRecord.Failure that is about a record.
const failurePrefix = "at offset %d:"

// FailureAt returns the registry.FailingRecord.Failure for the record at an offset.
func FailureAt(offset int64, text string) string {
	return fmt.Sprintf(failurePrefix+" %s", offset, text)
}

// ParseFailure returns the offset in a result of FailureAt, and the batch that its text begins with, if any.
func ParseFailure(failure string) (offset int64, b Batch, ok bool) {
	if _, err := fmt.Sscanf(failure, failurePrefix, &offset); err != nil || offset < 0 {
		return 0, Batch{}, false
	}
	_, text, _ := strings.Cut(failure, ": ")
	if b = parseBatch(text); b.First != offset {
		b = Batch{}
	}
	return offset, b, true
}

// A Batch is several records of one partition that a handler has got in one call. It is zero for a single record.
type Batch struct {
	First, Last     int64
	Records         int  // fewer than the offsets, if the log has gaps or transactions
	ReadUncommitted bool // aborted records are among them
}

// Before returns text after the name of the batch, if there is one. That name is also the stored form of a Batch.
// Stored names may lack the parenthesis.
func (b Batch) Before(text string) string {
	if b == (Batch{}) {
		return text
	}
	name := fmt.Sprintf("batch of offsets %d to %d", b.First, b.Last)
	switch {
	case b.ReadUncommitted:
		name += fmt.Sprintf(" (%d records, read_uncommitted)", b.Records)
	case int64(b.Records) != b.Last-b.First+1:
		name += fmt.Sprintf(" (%d records)", b.Records)
	}
	return name + ": " + text
}

// batchName bounds its digits, so that each number fits its field.
var batchName = regexp.MustCompile(`^batch of offsets (\d{1,18}) to (\d{1,18})(?: \((\d{1,9}) records(, read_uncommitted)?\))?: `)

func parseBatch(text string) Batch {
	match := batchName.FindStringSubmatch(text)
	if match == nil {
		return Batch{}
	}
	b := Batch{ReadUncommitted: match[4] != ""}
	b.First, _ = strconv.ParseInt(match[1], 10, 64)
	b.Last, _ = strconv.ParseInt(match[2], 10, 64)
	b.Records = int(min(b.Last-b.First+1, math.MaxInt32))
	if stated, err := strconv.Atoi(match[3]); err == nil {
		b.Records = min(b.Records, stated)
	}
	if b.Records < 2 {
		return Batch{}
	}
	return b
}

// SlowCall follows the callee's name in the consumer's warning about a slow call.
const SlowCall = " is slow; the consumer waits for it"

// CulpritUnknown ends the reason for a stall if any of a member's stalled partitions may have caused it.
const CulpritUnknown = `; one call may hold up the member's other partitions, and Muster's consumer names that call in its log: "the handler` + SlowCall + `"`
