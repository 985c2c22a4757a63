package groupcoord

import (
	"cmp"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

const (
	// keyBytes is about what an offset in etcd takes there and in the observer.
	keyBytes = 512
	// traceBytes is about what a Kafka group leaves in the registry: its migration record and a short history.
	traceBytes = 4096
	// maxOverhead is more than the table needs for an offset, its topic and its group, without their text.
	maxOverhead = 1024
	// ordinaryMetadata is the size up to which metadata keeps no running client from committing.
	ordinaryMetadata = 256
)

var errOffsetMemory = fmt.Errorf("offsets have used up their share of the daemon's memory; delete groups, or give it more: %w", kerr.CoordinatorNotAvailable)

var errEtcdShare = fmt.Errorf("groups have used up their share of etcd's quota; delete groups, or raise the quota: %w", kerr.CoordinatorNotAvailable)

// offsetMemory is a shard's part of Manager.offsetMemory and Manager.etcdBytes.
type offsetMemory struct {
	m         *Manager
	own, etcd charge
	perOffset int64 // outside the table
}

// A charge is a part of a total.
type charge struct {
	total *atomic.Int64
	bytes int64
}

func (m *Manager) newOffsetMemory() *offsetMemory {
	m.shards.Add(1)
	return &offsetMemory{m: m, own: charge{total: &m.offsetMemory}, etcd: charge{total: &m.etcdBytes}}
}

func (o *offsetMemory) free() {
	o.own.set(0)
	o.etcd.set(0)
	o.m.shards.Add(-1)
}

func (m *Manager) exportOffsetMemory() {
	metric.GaugeFunc(m.opts.Metrics, "offsets_memory_bytes", "Estimated memory of the offsets that this daemon coordinates.", m.offsetMemory.Load)
	metric.GaugeFunc(m.opts.Metrics, "offsets_memory_limit_bytes", "Limit of the memory of offsets. New groups without members are refused from half of it.",
		func() int64 { return m.opts.MaxOffsetMemory })
}

// chargeOffsets brings the shard's part of the memory up to date.
func (t *shard) chargeOffsets() {
	keys := t.memory.perOffset * int64(t.Stats().Offsets)
	t.memory.own.set(t.Bytes() + keys)
	if t.memory.perOffset > 0 { // the share of etcd limits only the partitions that are there
		t.memory.etcd.set(keys + traceBytes*int64(t.groups.Len()))
	}
}

func (c *charge) set(bytes int64) {
	if bytes != c.bytes {
		c.total.Add(bytes - c.bytes)
		c.bytes = bytes
	}
}

// etcdShare returns the part of Options.EtcdShare that belongs to this daemon's partitions, or 0 for no limit.
func (m *Manager) etcdShare() int64 {
	if m.opts.EtcdShare == nil {
		return 0
	}
	topic, _ := m.opts.Cluster.Snapshot().Topics.Get(registry.OffsetsTopic)
	return m.opts.EtcdShare() / int64(max(len(topic.Partitions), 1)) * m.shards.Load()
}

// shortFrom is the percentage of the room for new groups from which Shortage reports it.
const shortFrom = 75

// Shortage says which room for new groups runs short, and how to make room. It returns "" if there is enough.
// Idle groups fill that room, and the Manager never drops one unasked.
func (m *Manager) Shortage() string {
	var short []string
	for _, room := range []struct {
		name        string
		used, limit int64
	}{
		{"the memory for offsets", m.offsetMemory.Load(), m.opts.MaxOffsetMemory},
		{"the memory for Kafka groups", m.opts.GroupMemory.Load(), cmp.Or(m.opts.Groups.MaxMemory, group.DefaultMaxMemory)},
		{"the share of etcd's quota", m.etcdBytes.Load(), m.etcdShare()},
	} {
		forNewGroups := room.limit / 2
		if forNewGroups <= 0 {
			continue
		}
		if percent := float64(room.used) / float64(forNewGroups) * 100; percent >= shortFrom {
			short = append(short, fmt.Sprintf("%s is %d%% full", room.name, int(min(percent, 100))))
		}
	}
	if len(short) == 0 {
		return ""
	}
	text := strings.Join(short, ", ") + ", and new groups are refused at 100%; delete unused groups with muster groups delete"
	if m.opts.Holds != nil { // Kafka's own retention applies to the offsets
		return text + ", or give the daemon more memory"
	}
	return text + ", or let offsets expire with --offsets-retention-minutes, which applies to every idle group"
}

// checkMemory refuses a client's commit that needs more memory than offsets have left. Those who
// are reading can go on in any case, since their commits need none or little.
func (c *topicCommit) checkMemory(t *shard) error {
	limit, hasMembers := c.m.opts.MaxOffsetMemory, c.isMember || c.table.Members
	if limit == 0 || offsetstore.SenderOf(c.req.Commits) == nil && c.req.Transaction == nil {
		return nil
	}
	if !hasMembers && !t.Has(c.req.Group) {
		limit /= 2
		if share := c.m.etcdShare(); t.memory.perOffset > 0 && share > 0 && c.m.etcdBytes.Load() > share/2 {
			return errEtcdShare
		}
	}
	// Far from the limit, an upper bound spares the lookups.
	bound := c.m.offsetMemory.Load() + int64(len(c.req.Group))
	for i := range c.table.Partitions {
		p := &c.table.Partitions[i]
		bound += maxOverhead + t.memory.perOffset + int64(len(p.Topic)+len(p.Metadata))
	}
	if bound < limit/2 {
		return nil
	}
	var growth int64
	for i := range c.table.Partitions {
		p := &c.table.Partitions[i]
		if p.Refused != offsets.CodeNone || hasMembers && len(p.Metadata) <= ordinaryMetadata {
			continue
		}
		switch bytes, exists := t.Growth(c.req.Group, p); {
		case !exists:
			growth += bytes + t.memory.perOffset
		case len(p.Metadata) > ordinaryMetadata:
			growth += bytes
		}
	}
	t.chargeOffsets()
	if growth > 0 && c.m.offsetMemory.Load()+growth > limit {
		return errOffsetMemory
	}
	return nil
}
