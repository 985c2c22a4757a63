package private

import (
	"encoding/base64"
	"strconv"
	"strings"

	"github.com/google/uuid"
)

// HolderPrefix starts the names under which a daemon holds a group in Kafka. The id of its cluster
// follows in the instance id, and its broker id in the client id.
const HolderPrefix = "muster-"

// Muster marks the offsets that it stores in Kafka by their metadata. A mark repeats its offset,
// because a client may echo the metadata with its next commit.
//
// A mark has two forms. CopyMark and LastingMark return the plain one, which Muster 0.5 has left
// in Kafka. EncodeMark returns the one that other clients can bear.

const copyPrefix = "muster-copy:"

// markHeader precedes a mark in its encoded form. Two libraries decode all metadata as Base64, and
// take the first byte for the name of a format:
//
//   - Kafka Streams up to 3.1 stops if the metadata is not Base64. All versions read the formats 1 and 2
//     as a time, and only warn of any other.
//   - Confluent's Parallel Consumer stops at a format that it does not know. For it, these bytes are
//     a set of 0 unfinished records, which means the same as no metadata.
const markHeader = "l\x00\x00"

// encodedHeader starts each encoded mark, because three bytes are a whole unit of Base64.
var encodedHeader = base64.StdEncoding.EncodeToString([]byte(markHeader))

// EncodeMark returns the encoded form of a plain mark.
func EncodeMark(plain string) string {
	return base64.StdEncoding.EncodeToString([]byte(markHeader + plain))
}

// DecodeMark is the inverse of EncodeMark. It returns any other metadata unchanged.
func DecodeMark(metadata string) string {
	if rest, ok := strings.CutPrefix(metadata, encodedHeader); ok {
		if plain, err := base64.StdEncoding.DecodeString(rest); err == nil {
			return string(plain)
		}
	}
	return metadata
}

// CopyMark returns the metadata of a copy of an offset that counts in the registry of a cluster.
func CopyMark(cluster string, offset int64) string {
	return copyPrefix + cluster + ":" + strconv.FormatInt(offset, 10)
}

// IsCopy reports whether metadata is the CopyMark of any cluster, in either form, with or without an epoch.
func IsCopy(metadata string, offset int64) bool {
	plain, _, _ := CutEpoch(metadata)
	return strings.HasPrefix(plain, copyPrefix) && strings.HasSuffix(plain, ":"+strconv.FormatInt(offset, 10))
}

// LastingMark returns the metadata of any other offset that does not expire.
func LastingMark(offset int64) string { return "muster:" + strconv.FormatInt(offset, 10) }

// EpochMark returns a LastingMark that also has the offset's leader epoch. The request that stores a lasting
// offset has no field for the epoch.
//
// An epoch means something only in the log in which it was committed, but a mirror copies metadata to
// other logs. So the mark names the topic's id. It names none if the id is zero, and none of Muster 0.9 does.
func EpochMark(offset int64, epoch int32, topicID uuid.UUID) string {
	return AddEpoch(LastingMark(offset), epoch, topicID)
}

// AddEpoch adds an epoch to a plain mark, as EpochMark does.
func AddEpoch(plain string, epoch int32, topicID uuid.UUID) string {
	mark := plain + "@" + strconv.Itoa(int(epoch))
	if topicID == uuid.Nil {
		return mark
	}
	return mark + ":" + base64.RawURLEncoding.EncodeToString(topicID[:])
}

// A MarkedEpoch is what an EpochMark says.
type MarkedEpoch struct {
	Epoch   int32
	TopicID uuid.UUID // zero if the mark names no topic
}

// CutEpoch undoes EncodeMark and AddEpoch. It reports whether the metadata had an epoch.
func CutEpoch(metadata string) (plain string, _ MarkedEpoch, ok bool) {
	whole := DecodeMark(metadata)
	plain, rest, _ := strings.Cut(whole, "@")
	digits, text, namesTopic := strings.Cut(rest, ":")
	epoch, err := strconv.ParseUint(digits, 10, 31)
	if err != nil {
		return whole, MarkedEpoch{}, false
	}
	m := MarkedEpoch{Epoch: int32(epoch)}
	if namesTopic {
		id, err := base64.RawURLEncoding.DecodeString(text)
		if err != nil || len(id) != len(m.TopicID) {
			return whole, MarkedEpoch{}, false
		}
		m.TopicID = uuid.UUID(id)
	}
	return plain, m, true
}

// ParseEpochMark parses metadata that is a mark of the offset with an epoch, in either form.
func ParseEpochMark(metadata string, offset int64) (_ MarkedEpoch, ok bool) {
	plain, m, ok := CutEpoch(metadata)
	return m, ok && (plain == LastingMark(offset) || IsCopy(plain, offset))
}

// In returns the epoch if it counts in a log, and otherwise -1. leaderEpoch is that log's, or -1 if it is unknown.
//
// A mark that names no topic is believed, because a reader without the epoch might skip records. It is not if the
// log has never had that epoch, since Kafka's Java consumer would wait for the log to reach it.
func (m MarkedEpoch) In(topicID uuid.UUID, leaderEpoch int32) int32 {
	ofOtherTopic := m.TopicID != uuid.Nil && m.TopicID != topicID
	ofLaterLog := m.TopicID == uuid.Nil && leaderEpoch >= 0 && m.Epoch > leaderEpoch
	if ofOtherTopic || ofLaterLog {
		return -1
	}
	return m.Epoch
}
