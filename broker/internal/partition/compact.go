package partition

import (
	"context"

	"github.com/muster-io/muster/broker/internal/storage"
)

// Compact removes records that newer ones with their keys replace.
func (p *Local) Compact(ctx context.Context, opts storage.CompactOptions) (storage.Compacted, error) {
	return p.log.Compact(ctx, opts)
}

// Roll begins a new segment, so that what is in the active one can be compacted.
func (p *Local) Roll() error { return p.log.Roll() }

// Dirt tells how much there is to compact.
func (p *Local) Dirt() (storage.Dirt, error) { return p.log.Dirt() }

// Segments appends to list what is known of the segments, in order.
func (p *Local) Segments(list []storage.SegmentInfo) ([]storage.SegmentInfo, error) {
	return p.log.Segments(list)
}

// RemoveSegments removes the segments of which all records were deleted.
func (p *Local) RemoveSegments() (storage.Removed, error) { return p.log.RemoveSegments() }
