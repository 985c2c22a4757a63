package storage

import (
	"fmt"
	"math"
	"math/rand/v2"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// Import creates a log in a new directory from batches that keep their offsets and leader
// epochs. Each must begin where the one before it ends. The log is durable when Import returns,
// and must be opened with a Journal. After an error the directory must be removed.
func Import(fs FS, dir string, id TopicID, batches []byte) error {
	if err := EnsureIdentity(fs, dir, id); err != nil {
		return err
	}
	var list epochs
	for len(batches) > 0 {
		var base int64
		size := 0
		for rest := batches; len(rest) > 0; size = len(batches) - len(rest) {
			b, after, err := recordbatch.Cut(rest)
			if err != nil {
				return fmt.Errorf("import %s: %w", dir, err)
			}
			if size == 0 {
				base = b.BaseOffset
			} else if size > math.MaxInt32 || b.Next()-base > math.MaxInt32 { // the limits of an index
				break
			}
			if b.LeaderEpoch > list.latest() {
				list = append(list, epochStart{b.LeaderEpoch, b.BaseOffset})
			}
			rest = after
		}
		if err := writeAll(fs, fileName(dir, base, logSuffix), batches[:size]); err != nil {
			return fmt.Errorf("import %s: %w", dir, err)
		}
		batches = batches[size:]
	}
	if err := replaceFile(fs, dir, epochsName, list.encode()); err != nil {
		return err
	}
	// The journal may still have records of an earlier log of the partition.
	return writeSmallFile(fs, dir, incarnationName, fmt.Appendf(nil, incarnationFormat, rand.Uint64()))
}
