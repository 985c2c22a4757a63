package cluster

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/registry"
)

// A step is one of the following actions. Reconciler.execute performs them in order.
type step any

type (
	// reportInvalid logs a record or setting that cannot be parsed.
	reportInvalid struct{ err error }
	// blockCommits makes the coordinator refuse commits for a topic until purgeCommits.
	blockCommits struct{ topic string }
	// reconfigureLogs applies new settings to open logs.
	reconfigureLogs []logs.Entry
	// publish shows clients a snapshot and hides the logs that are about to be closed.
	publish struct {
		snapshot api.Snapshot
		lease    registry.LeaseID
		withdraw []logs.Removal
	}
	// syncCoordinator makes the coordinators use exactly the open logs of their topics, with
	// some exceptions. It must precede the closing of a log.
	syncCoordinator struct{ except []logs.Entry }
	// retireLogs closes withdrawn logs.
	retireLogs []logs.Removal
	// enqueueLogs adds logs to the backlog.
	enqueueLogs []logs.Entry
	// openBatch opens the next logs of the backlog.
	openBatch struct{}
	// reopenLogs closes failed logs and opens them again.
	reopenLogs []logs.Entry
	// purgeCommits removes the offsets and the share state of a deleted topic.
	purgeCommits struct {
		topic string
		id    uuid.UUID
	}
	// setCount updates the number of a topic's partitions on this broker.
	setCount struct {
		topic      string
		partitions int32
		created    int64
	}
	// scheduleAdoption has the janitor give a topic an id: the former one, else the one
	// stored with a log, else a new one after the delay. Without logs it cancels that.
	scheduleAdoption struct {
		topic, former string
		logs          []registry.TopicPartition
		delay         time.Duration
	}
	// scheduleDeletion has the janitor finish a deletion after the delay, or cancels that.
	scheduleDeletion struct {
		topic  string
		cancel bool
		delay  time.Duration
	}
)

const (
	// deletionTurn is how long a daemon leaves a deletion to whoever began it, and to each
	// live daemon with a smaller id. Concurrent attempts are harmless but wasteful.
	deletionTurn = 5 * time.Second
	// adoptionTurn is how long a daemon waits before it invents a topic id. Another daemon
	// may have a log with the former id.
	adoptionTurn = 30 * time.Second
)

// planner decides how the node follows the catalog. It does no I/O and changes nothing.
type planner struct {
	brokerID      int32
	topicDefaults map[string]string
	catalog       *catalog.Catalog
	logs          interface {
		Get(registry.TopicPartition) *logs.Entry
		Backlog() int
	}
}

// logChanges is the difference between the logs that the node has and should have.
type logChanges struct {
	reconfigure, open []logs.Entry
	remove            []logs.Removal
}

// plan returns the steps that lead from the published snapshot to the catalog after ch.
func (p *planner) plan(published api.Snapshot, ch catalog.Change) []step {
	var steps, last []step
	for _, err := range ch.Errors {
		steps = append(steps, reportInvalid{err})
	}
	next := publish{snapshot: p.nextSnapshot(published, ch), lease: p.catalog.BrokerLease(p.brokerID)}
	var changes logChanges
	for _, name := range slices.Sorted(maps.Keys(ch.Topics)) {
		before, _ := published.Topics.Get(name)
		after, exists := next.snapshot.Topics.Get(name)
		deleted := p.catalog.Deleted(name, before.ID, ch)
		if before.ID != uuid.Nil && before.ID != after.ID && (exists || deleted) {
			// Block before clients see a successor, and purge when they cannot commit for
			// the old topic any more.
			steps, last = append(steps, blockCommits{name}), append(last, purgeCommits{name, before.ID})
		} else if id, dropped := ch.Dropped[name]; dropped && id != after.ID { // it was hidden before
			steps, last = append(steps, blockCommits{name}), append(last, purgeCommits{name, id})
		}
		settings, err := logs.ParseSettings(registry.TopicConfigs{Topic: name, ID: after.ID, Own: p.catalog.Config(name), Broker: p.topicDefaults})
		if err != nil {
			steps = append(steps, reportInvalid{fmt.Errorf("settings of topic %s: %w", name, err)})
		}
		p.diffTopic(&changes, before, after, settings, deleted)
		n, created := p.catalog.Count(name, p.brokerID)
		last = append(last, setCount{name, n, created}, p.planAdoption(name, after))
	}
	if len(changes.reconfigure) > 0 {
		steps = append(steps, reconfigureLogs(changes.reconfigure))
	}
	if len(changes.remove) > 0 {
		steps = append(steps, publish{next.snapshot, next.lease, changes.remove}, syncCoordinator{}, retireLogs(changes.remove))
	}
	if len(changes.open) > 0 {
		steps = append(steps, enqueueLogs(changes.open))
		// Open logs before clients see them, unless so many would delay other changes.
		if len(changes.open)+p.logs.Backlog() <= logs.BatchSize {
			steps = append(steps, openBatch{})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(ch.Deletions)) {
		last = append(last, p.planDeletion(name, next.snapshot))
	}
	return append(append(steps, next, syncCoordinator{}), last...)
}

// planBacklog returns the steps that open the next logs of the backlog.
func planBacklog() []step { return []step{openBatch{}, syncCoordinator{}} }

// planReopen returns the steps that replace failed logs.
func planReopen(failed []logs.Entry) []step {
	if len(failed) == 0 {
		return nil
	}
	return []step{syncCoordinator{except: failed}, reopenLogs(failed), syncCoordinator{}}
}

func (p *planner) nextSnapshot(s api.Snapshot, ch catalog.Change) api.Snapshot {
	if ch.Brokers {
		s.Brokers, s.Controller = p.catalog.Brokers(), -1
		if len(s.Brokers) > 0 {
			s.Controller = s.Brokers[0].ID // any daemon serves the controller's requests
		}
	}
	var put []api.Topic
	var gone []string
	for name := range ch.Topics {
		if topic, ok := p.catalog.Topic(name); ok {
			put = append(put, topic)
		} else {
			gone = append(gone, name)
		}
	}
	if len(ch.Topics) > 0 {
		s.Topics = s.Topics.Change(put, gone)
	}
	return s
}

// diffTopic adds the log changes of one topic. before or after is zero if the topic did
// not or does not exist. A topic without an id has no open logs.
func (p *planner) diffTopic(c *logChanges, before, after api.Topic, settings logs.Settings, deleted bool) {
	for _, info := range before.Partitions {
		if _, stays := after.Partition(info.Number); before.ID == uuid.Nil || before.InKafka || stays && before.ID == after.ID {
			continue
		}
		// Even a partition that is led elsewhere may have left a directory here.
		r := logs.Removal{TopicPartition: registry.TopicPartition{Topic: before.Name, Number: info.Number}, Reason: logs.Vanished}
		if deleted {
			r.Reason = logs.Deleted
		}
		if have := p.logs.Get(r.TopicPartition); have != nil {
			r.Log = have.Log
		}
		c.remove = append(c.remove, r)
	}
	for _, info := range after.Partitions {
		id := registry.TopicPartition{Topic: after.Name, Number: info.Number}
		want := logs.Spec{TopicID: after.ID, Epoch: info.LeaderEpoch, Settings: settings}
		led := info.Leader == p.brokerID && after.ID != uuid.Nil && !info.InEtcd
		was, existed := before.Partition(info.Number)
		switch have := p.logs.Get(id); {
		case have == nil && info.InEtcd && existed && !was.InEtcd && before.ID == after.ID:
			// A former leader may still have a directory. One that appears later belongs to a move
			// back to this disk, and must stay.
			c.remove = append(c.remove, logs.Removal{TopicPartition: id, Reason: logs.Moved})
		case have == nil || have.TopicID != after.ID: // none, or removed above
			if led {
				c.open = append(c.open, logs.Entry{TopicPartition: id, Spec: want})
			}
		case info.InEtcd:
			c.remove = append(c.remove, logs.Removal{TopicPartition: id, Log: have.Log, Reason: logs.Moved})
		case led && have.Spec == want: // open, in the backlog, or waiting for a retry
		case led && have.Log != nil && (have.Epoch == want.Epoch || have.Log.LeaderEpoch() == want.Epoch):
			changed := *have
			changed.Spec = want
			c.reconfigure = append(c.reconfigure, changed)
		default:
			c.remove = append(c.remove, logs.Removal{TopicPartition: id, Log: have.Log, Reason: logs.LeaderChanged})
			if led {
				c.open = append(c.open, have.Successor(want))
			}
		}
	}
}

// planAdoption lets the leaders of a topic without an id give it one. Only the leader of
// the first partition invents one without delay.
func (p *planner) planAdoption(name string, topic api.Topic) scheduleAdoption {
	s := scheduleAdoption{topic: name}
	if former, missing := p.catalog.MissingID(name); missing {
		s.former, s.logs = former, ledBy(topic, p.brokerID)
		if i := slices.IndexFunc(topic.Partitions, func(info api.PartitionInfo) bool { return info.InEtcd }); i >= 0 && len(s.logs) == 0 {
			s.logs = []registry.TopicPartition{{Topic: name, Number: topic.Partitions[i].Number}} // any daemon may lead it
		}
		if len(s.logs) > 0 && topic.Partitions[0].Leader != p.brokerID {
			s.delay = adoptionTurn
		}
	}
	return s
}

// planDeletion gives the daemons turns at a deletion, in the order of their ids.
func (p *planner) planDeletion(name string, s api.Snapshot) scheduleDeletion {
	turns := slices.IndexFunc(s.Brokers, func(b api.Broker) bool { return b.ID == p.brokerID })
	if turns < 0 {
		turns = len(s.Brokers)
	}
	// If the topic still exists, the marker was written by hand and nobody is at work.
	if _, exists := s.Topics.Get(name); !exists {
		turns++
	}
	return scheduleDeletion{name, !p.catalog.Deleting(name), time.Duration(turns) * deletionTurn}
}

// ledBy returns the partitions of a topic that a broker leads on its disk.
func ledBy(topic api.Topic, broker int32) (ids []registry.TopicPartition) {
	for _, p := range topic.Partitions {
		if p.Leader == broker && !p.InEtcd {
			ids = append(ids, registry.TopicPartition{Topic: topic.Name, Number: p.Number})
		}
	}
	return ids
}
