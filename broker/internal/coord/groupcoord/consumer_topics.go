package groupcoord

import (
	"context"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/assignor"
)

// While many topics are being created, the pause after each round gathers them. It grows by
// topicsRest times the round's duration, which matters only with very many groups.
const (
	topicsPause    = 50 * time.Millisecond
	topicsRest     = 4
	maxTopicsPause = time.Second
)

// clusterTopics looks topics up for the groups.
type clusterTopics struct{ Cluster }

// byName returns a topic as a consumer-protocol group sees it. Members know topics by id, so one
// that has yet to get its id does not count.
func (c clusterTopics) byName(name string) (assignor.Topic, bool) {
	t, _ := c.Snapshot().Topics.Get(name)
	if t.ID == uuid.Nil || len(t.Partitions) == 0 {
		return assignor.Topic{}, false
	}
	return assignor.Topic{Name: t.Name, ID: t.ID, Partitions: int32(len(t.Partitions))}, true
}

func (c clusterTopics) nameOf(id uuid.UUID) string {
	t, _ := c.Snapshot().Topics.ByID(id)
	return t.Name
}

// leaders implements group.Env.Leaders.
func (c clusterTopics) leaders(name string) (hash uint64) {
	const prime = 1099511628211
	t, _ := c.Snapshot().Topics.Get(name)
	for _, p := range t.Partitions {
		hash = (hash*prime+uint64(p.Leader))*prime + uint64(p.LeaderEpoch)
	}
	return hash
}

// topicsLoop tells consumer-protocol groups and share groups of changed topics until ctx ends.
func (m *Manager) topicsLoop(ctx context.Context) {
	for seen := m.opts.Cluster.TopicsVersion(); m.opts.Cluster.AwaitTopics(ctx, seen) == nil; {
		seen = m.opts.Cluster.TopicsVersion()
		began := time.Now()
		for _, p := range m.host.Led() {
			call := m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
				for name := range t.groups.Outdated() {
					m.post(t, func(now time.Time) group.Output { return t.groups.TopicsChanged(name, now) })
				}
				return coordinator.Result{Once: true}
			})
			select { // after an error, the groups notice the change with their next heartbeat
			case <-call.Done():
			case <-ctx.Done():
			}
		}
		if !pause.Sleep(ctx, min(topicsPause+topicsRest*time.Since(began), maxTopicsPause)) {
			return
		}
	}
}

// resolve matches a group's regular expressions with the topics. Each group has a goroutine of
// its own for that, so that a costly expression delays no other group.
func (m *Manager) resolve(t *shard, name string, r *group.Resolution) {
	m.workers.Go(func() {
		topics := m.opts.Cluster.Snapshot().Topics
		r.Matches = make([][]string, len(r.Regexes))
		for i, expr := range r.Regexes {
			re, err := group.CompileRegex(expr)
			if err != nil { // only from the log; requests are checked
				m.opts.Logger.Warn("a group's regular expression matches nothing", "group", name, "error", err)
				continue
			}
			for topic := range topics.All() {
				if m.ctx.Err() != nil {
					return
				}
				if re.MatchString(topic.Name) && (r.Viewers[i] == nil || r.Viewers[i].Sees(topic.Name)) {
					r.Matches[i] = append(r.Matches[i], topic.Name)
				}
			}
		}
		m.post(t, func(now time.Time) group.Output { return t.groups.Resolved(name, r, now) })
	})
}
