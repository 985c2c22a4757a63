package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"math/big"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// A missing log is lost, unless it never existed: the disk was full, the daemon had too few files, or it ended
// before it got to the partition. The disk cannot tell these cases apart, because it may be empty or an older
// copy. So the daemon keeps an openedLogs in the registry, and writes it before it serves a new log.

// openedLogs says that a daemon has served no partition that was created after Revision, and none in Unopened.
// The zero value says nothing.
type openedLogs struct {
	Version  int32 `json:"version"`
	Revision int64 `json:"revision,string"`
	// Unopened has a big-endian set of bits for each topic id, with one bit for each partition's number.
	Unopened map[uuid.UUID][]byte `json:"unopened,omitempty"`
}

// maxUnopenedBytes keeps the record within a transaction. A log that does not fit counts as one that has existed.
const maxUnopenedBytes = 256 << 10

func newOpenedLogs(revision int64, unopened []keys.LogID) openedLogs {
	bits := map[uuid.UUID]*big.Int{}
	for _, log := range unopened {
		if bits[log.Topic] == nil {
			bits[log.Topic] = new(big.Int)
		}
		if log.Number < registry.MaxPartitions {
			bits[log.Topic].SetBit(bits[log.Topic], int(log.Number), 1)
		}
	}
	record, room := openedLogs{Version: 1, Revision: revision, Unopened: map[uuid.UUID][]byte{}}, maxUnopenedBytes
	for topic, set := range bits {
		if room -= len(uuid.Nil.String()) + len(set.Bytes()); room >= 0 {
			record.Unopened[topic] = set.Bytes()
		}
	}
	return record
}

// neverOpened reports whether the record proves that a log was never served. created is the revision that has
// created its partition, or an earlier one.
func (o openedLogs) neverOpened(log keys.LogID, created int64) bool {
	isListed := new(big.Int).SetBytes(o.Unopened[log.Topic]).Bit(int(log.Number)) == 1
	return o.Revision > 0 && (created > o.Revision || isListed)
}

// readOpened returns the daemon's record, and the revision of the registry's last restore or 0.
func (r *Reconciler) readOpened(ctx context.Context) (_ openedLogs, restored int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	root := r.opts.Root
	res, err := r.opts.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(root.OpenedLogs(r.state.brokerID)), registry.Get(root.Restored())}})
	if err != nil {
		return openedLogs{}, 0, fmt.Errorf("read which logs the daemon has opened: %w", err)
	}
	for _, kv := range res.Items[1].KVs {
		restored = kv.ModRevision
	}
	for _, kv := range res.Items[0].KVs {
		r.openedRevision = kv.ModRevision
		var record openedLogs
		// A record from before a restore may be outdated, and may count the revisions of another etcd.
		if json.Unmarshal(kv.Value, &record) == nil && restored <= record.Revision && record.Revision < kv.ModRevision {
			return record, restored, nil
		}
	}
	return openedLogs{}, restored, nil
}

// writeOpened records that the daemon may serve all of its logs but the given ones. It returns the record's Revision.
func (r *Reconciler) writeOpened(ctx context.Context, unopened []keys.LogID) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	key := r.opts.Root.OpenedLogs(r.state.brokerID)
	value, err := registry.Encode(newOpenedLogs(r.applied, unopened))
	for err == nil {
		// The condition keeps a write that has timed out from replacing a later one.
		var res registry.TxnResult
		res, err = r.opts.Store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.ModifiedAt(key, r.openedRevision)},
			Then: []registry.Op{registry.Put(key, value, 0)}, Else: []registry.Op{registry.Get(key)}})
		switch {
		case err != nil:
		case res.Succeeded:
			r.openedRevision = res.Revision
			return r.applied, nil
		case len(res.Items[0].KVs) == 0:
			r.openedRevision = 0
		default:
			r.openedRevision = res.Items[0].KVs[0].ModRevision
		}
	}
	return 0, fmt.Errorf("note in the registry which logs are open: %w", err)
}

// expectLogs tells the logs' manager what earlier runs may have done with each log, and returns those that they
// have never opened. No earlier run has seen a topic that is newer than this run's registration.
func (r *Reconciler) expectLogs(initial []registry.Event, record openedLogs) (unopened []keys.LogID) {
	root, created := r.opts.Root, map[string]int64{}
	for _, e := range initial {
		created[e.Key] = e.CreateRevision
	}
	registered := created[root.Broker(r.state.brokerID)]
	for _, e := range initial {
		at := root.Locate(e.Key)
		if at.Kind != registry.KindTopic || e.Deleted {
			continue
		}
		topic, _ := r.planner.catalog.Topic(at.Topic)
		led := ledBy(topic, r.state.brokerID)
		if len(led) == 0 {
			continue
		}
		_, rec, _, _ := root.ParseTopic(e.KV) // the planner reports errors
		for _, p := range led {
			log := keys.LogID{Topic: topic.ID, Number: p.Number}
			// Either of these two revisions may be later than the partition's, after an edit of its key.
			added := min(rec.PartitionSince(e.KV, p.Number), created[root.PartitionState(p.Topic, p.Number)])
			switch {
			case registered > 0 && e.CreateRevision > registered:
			case record.neverOpened(log, max(e.CreateRevision, added)):
				r.logs.Expect(p, logs.NeverOpened)
			default:
				r.logs.Expect(p, logs.MayHaveExisted)
				continue
			}
			unopened = append(unopened, log)
		}
	}
	return unopened
}
