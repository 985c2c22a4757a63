package client

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/private"
)

// SetTransactionNumber adds the number of a transaction to a marker in WriteTxnMarkers, or to a
// transaction in the response to AddPartitionsToTxn. That request asks for it with an empty field.
func SetTransactionNumber(tags *kmsg.Tags, number int32) {
	tags.Set(private.TagNumber, binary.BigEndian.AppendUint32(nil, uint32(number)))
}

// TransactionNumber returns what SetTransactionNumber has added, if that is a valid number.
func TransactionNumber(tags *kmsg.Tags) (number int32, ok bool) {
	value, _ := Field(tags, private.TagNumber)
	if len(value) != 4 {
		return 0, false
	}
	number = int32(binary.BigEndian.Uint32(value))
	return number, number >= 0
}
