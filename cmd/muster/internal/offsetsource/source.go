// Package offsetsource reads the offsets of an import from the old ZooKeeper or from a spout.
package offsetsource

import (
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// Source is what an import has read.
type Source struct {
	Lines      []transfer.Line
	Partitions map[string]int32
	Bad        []error  // what was left out
	Running    []string // the groups whose consumers still commit to the source
	SameLogs   bool     // the offsets are those of the Kafka behind the daemons
	KnowsLogs  bool     // the source tells checkpoints from the offsets of a log

	serialized map[string]bool                             // see transfer.ZooKeeper
	times      map[registry.TopicPartition]map[int64]int64 // of the lines' offsets, after ReadTimes
}

// MaxNotes is how many offsets outside the log are named.
const MaxNotes = 10
