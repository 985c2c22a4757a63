package private

import (
	"strconv"
	"strings"
)

// HolderPrefix starts the names under which a daemon holds a group in Kafka. The id of its cluster
// follows in the instance id, and its broker id in the client id.
const HolderPrefix = "muster-"

// Muster marks the offsets that it stores in Kafka by their metadata. A mark repeats its offset,
// because a client may echo the metadata with its next commit.

const copyPrefix = "muster-copy:"

// CopyMark returns the metadata of a copy of an offset that counts in the registry of a cluster.
func CopyMark(cluster string, offset int64) string {
	return copyPrefix + cluster + ":" + strconv.FormatInt(offset, 10)
}

// IsCopy reports whether metadata is the CopyMark of any cluster.
func IsCopy(metadata string, offset int64) bool {
	return strings.HasPrefix(metadata, copyPrefix) && strings.HasSuffix(metadata, ":"+strconv.FormatInt(offset, 10))
}

// LastingMark returns the metadata of any other offset that does not expire.
func LastingMark(offset int64) string { return "muster:" + strconv.FormatInt(offset, 10) }
