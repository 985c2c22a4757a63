package api

import (
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/messageset"
	"github.com/muster-io/muster/broker/internal/partition"
)

// What Produce 0-2 have of their own.

// converted returns the record batches of a message set.
func (h *handlers) converted(p partition.Partition, set []byte) ([]byte, error) {
	h.converting <- struct{}{}
	defer func() { <-h.converting }()
	return messageset.ToBatches(set, p.MaxBatchBytes())
}

// produceCode replaces a refusal that came later than a version by one that its clients know.
func produceCode(version, code int16) int16 {
	switch {
	case code == kerr.InvalidRecord.Code && version < produceRecordBatches:
		return kerr.CorruptMessage.Code
	case code == kerr.UnknownTopicID.Code && version < produceTopicID:
		return kerr.UnknownTopicOrPartition.Code
	}
	return code
}
