package recordbatch

import "encoding/binary"

// Marker is the record of a control batch that ends a transaction.
type Marker struct {
	Commit           bool
	CoordinatorEpoch int32
}

// A marker's key is a version and a type. Its value is a version and the coordinator's epoch.
const (
	abortKey  = "\x00\x00\x00\x00"
	commitKey = "\x00\x00\x00\x01"
)

// Encode returns the control batch of m. The log assigns its offset.
func (m Marker) Encode(producerID int64, epoch int16, timestamp int64) (Header, []byte) {
	r := Record{Key: []byte(abortKey), Value: binary.BigEndian.AppendUint32(make([]byte, 2, 6), uint32(m.CoordinatorEpoch))}
	if m.Commit {
		r.Key = []byte(commitKey)
	}
	h := Header{
		Attributes: Transactional | Control, NumRecords: 1, FirstTimestamp: timestamp, MaxTimestamp: timestamp,
		LeaderEpoch: -1, ProducerID: producerID, ProducerEpoch: epoch, BaseSequence: -1,
	}
	batch := h.Encode(r.Append(make([]byte, 0, 32)))
	return h, batch
}

// ParseMarker reads the body of a control batch. It reports false if that is no marker.
func ParseMarker(body []byte) (Marker, bool) {
	var r Record
	if _, err := r.Parse(body); err != nil || len(r.Value) < 6 || string(r.Key) != abortKey && string(r.Key) != commitKey {
		return Marker{}, false
	}
	return Marker{Commit: string(r.Key) == commitKey, CoordinatorEpoch: int32(binary.BigEndian.Uint32(r.Value[2:]))}, true
}
