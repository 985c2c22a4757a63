package offsetmgr

import (
	"context"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/group"
	"github.com/muster-io/muster/internal/assignor"
	"github.com/muster-io/muster/internal/pause"
)

// topicsPause gathers the changes of topics, such as the creation of many.
const topicsPause = 50 * time.Millisecond

// lookUpTopic returns a topic as a consumer group sees it. Members know topics by id, so one
// that has yet to get its id does not count.
func (m *Manager) lookUpTopic(name string) (assignor.Topic, bool) {
	t, _ := m.opts.Cluster.Snapshot().Topics.Get(name)
	if t.ID == uuid.Nil || len(t.Partitions) == 0 {
		return assignor.Topic{}, false
	}
	return assignor.Topic{Name: t.Name, ID: t.ID, Partitions: int32(len(t.Partitions))}, true
}

func (m *Manager) topicName(id uuid.UUID) string {
	for t := range m.opts.Cluster.Snapshot().Topics.All() {
		if t.ID == id {
			return t.Name
		}
	}
	return ""
}

// topicsLoop tells consumer groups of changed topics until ctx ends.
func (m *Manager) topicsLoop(ctx context.Context) {
	for seen := m.opts.Cluster.TopicsVersion(); ctx.Err() == nil && m.opts.Cluster.AwaitTopics(ctx, seen) == nil; pause.Sleep(ctx, topicsPause) {
		seen = m.opts.Cluster.TopicsVersion()
		for _, p := range m.ledPartitions() {
			m.runtime.Post(p, func(t *shard, _ time.Time) coordinator.Result {
				for name := range t.groups.Watchers() {
					m.post(t, func(now time.Time) group.Output { return t.groups.TopicsChanged(name, now) })
				}
				return coordinator.Result{Once: true}
			})
		}
	}
}

// resolve matches a group's regular expressions with the topics. Each group has a goroutine of
// its own for that, so that a costly expression delays no other group.
func (m *Manager) resolve(t *shard, name string, r *group.Resolution) {
	m.resolvers.Go(func() {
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
				if re.MatchString(topic.Name) {
					r.Matches[i] = append(r.Matches[i], topic.Name)
				}
			}
		}
		m.post(t, func(now time.Time) group.Output { return t.groups.Resolved(name, r, now) })
	})
}
