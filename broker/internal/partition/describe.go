package partition

import "github.com/muster-io/muster/broker/internal/storage"

// Producer is what a partition remembers of an idempotent producer.
type Producer = storage.ProducerState

// EpochEnd implements Partition.
func (p *Local) EpochEnd(epoch int32) (known int32, end int64) { return p.log.EpochEnd(epoch, p.epoch) }

// Producers implements Partition.
func (p *Local) Producers() []Producer { return p.log.Producers() }

// GapEnd implements Partition.
func (p *Local) GapEnd() int64 { return p.log.GapEnd() }
