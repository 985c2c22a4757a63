package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/pause"
)

const (
	// findLimit bounds how long a request waits for topics that the daemon does not know yet.
	findLimit = 3 * time.Second
	// maxCreations bounds the topics that one request has Kafka create. The client asks again for the rest.
	maxCreations = 50
	// creationWait is how long a request waits for a topic that Kafka may be creating. A producer of
	// Kafka 0.8 drops its records if it does not find the topic within 0.4 s.
	creationWait = time.Second
	// maxCreated bounds Mirror.created.
	maxCreated = 10_000
)

// Find implements api.KafkaTopics.
func (m *Mirror) Find(ctx context.Context, names []string, create bool) map[string]error {
	topics, routes := m.opts.Cluster.Snapshot().Topics, m.opts.Kafka.Routes()
	var failed map[string]error
	var wanted []string
	for _, name := range names {
		t, shown := topics.Get(name)
		k := routes.Topics[name]
		if shown && exists(k) && k.ID == t.ID && len(k.Partitions) == len(t.Partitions) || failed[name] != nil || !m.Serves(name) {
			continue
		}
		if failed == nil {
			failed = map[string]error{}
		}
		failed[name] = kerr.LeaderNotAvailable // until Kafka and the registry have answered
		if len(wanted) < maxNames {
			wanted = append(wanted, name)
		}
	}
	if len(wanted) == 0 || m.opts.Kafka.Up() != nil {
		return failed
	}
	ctx, cancel := context.WithTimeout(ctx, findLimit)
	defer cancel()
	if m.opts.Kafka.Refresh(ctx, wanted...) != nil {
		return failed
	}
	if create {
		wanted = m.autoCreate(ctx, wanted, failed)
	}
	m.show(ctx, wanted, failed)
	return failed
}

func exists(k *upstream.Topic) bool { return k != nil && k.Err == nil }

// show mirrors those of some topics that Kafka has, and waits until the daemon shows them. It deletes
// their names from failed, and enters the errors that it learns for the others.
func (m *Mirror) show(ctx context.Context, names []string, failed map[string]error) {
	routes := m.opts.Kafka.Routes()
	var there []string
	for _, name := range names {
		switch k := routes.Topics[name]; {
		case exists(k):
			there, failed[name] = append(there, name), kerr.LeaderNotAvailable
		case m.mayReturn(routes, name):
			failed[name] = kerr.LeaderNotAvailable
		case k != nil:
			failed[name] = k.Err
			m.noteDenial(name, k.Err)
		}
	}
	if len(there) == 0 {
		return
	}
	result, err := m.sync(ctx, there, time.Time{})
	if err != nil {
		return // Run logs the cause
	}
	for _, name := range there {
		k := routes.Topics[name]
		if problem := result.problems[name]; problem != nil {
			failed[name] = problem
		} else if m.opts.Cluster.AwaitTopic(ctx, name, k.ID, int32(len(k.Partitions))) == nil {
			delete(failed, name)
		}
	}
}

// autoCreate lets Kafka create the missing topics as it would for a client of its own, so that its
// auto.create.topics.enable and its defaults apply. It enters Kafka's refusals in failed, and returns
// the names without those that it could not create.
func (m *Mirror) autoCreate(ctx context.Context, names []string, failed map[string]error) []string {
	routes := m.opts.Kafka.Routes()
	missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		k := routes.Topics[name]
		return k == nil || !errors.Is(k.Err, kerr.UnknownTopicOrPartition) || m.isOwn(name) || m.mayReturn(routes, name)
	})
	missing = missing[:min(len(missing), maxCreations)]
	if len(missing) == 0 {
		return names
	}
	var answers map[string]*kmsg.MetadataResponseTopic
	if resp, err := m.opts.Kafka.Ask(ctx, metadataRequest(missing, true)); err == nil {
		answers = m.described(resp)
	}
	var coming []string
	for _, name := range missing {
		a := answers[name]
		if a == nil {
			continue
		}
		switch err := kerr.ErrorForCode(a.ErrorCode); {
		case err == kerr.UnknownTopicOrPartition:
			// Kafka says this both while it creates a topic and if it never will. Only the first
			// request for a name waits, because its connection waits with it.
			failed[name] = err
			if m.firstCreation(name) {
				coming = append(coming, name)
			}
		case err == nil || kerr.IsRetriable(err):
			coming = append(coming, name)
		default:
			failed[name] = err
		}
	}
	limited, cancel := context.WithTimeout(ctx, creationWait)
	defer cancel()
	_ = m.awaitKafka(limited, coming, exists) // the routes show the outcome
	routes = m.opts.Kafka.Routes()
	return slices.DeleteFunc(names, func(name string) bool { return slices.Contains(missing, name) && !exists(routes.Topics[name]) })
}

// mayReturn reports whether Kafka lacks a mirrored topic, perhaps only because it is starting.
func (m *Mirror) mayReturn(routes *upstream.Routes, name string) bool {
	if k := routes.Topics[name]; !routes.Unsettled || k != nil && k.Err != kerr.UnknownTopicOrPartition {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.records[name]
	return r.mirrored && r.gone.IsZero()
}

// noteDenial logs it if err says that Kafka hides a topic from the daemon.
func (m *Mirror) noteDenial(name string, err error) {
	if err == kerr.TopicAuthorizationFailed {
		m.denials.Note(m.opts.Logger, "Describe", name)
	}
}

// isOwn reports whether the registry has a topic of this name that is not Kafka's.
func (m *Mirror) isOwn(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	r, ok := m.records[name]
	return ok && !r.mirrored
}

func (m *Mirror) firstCreation(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.created[name] || len(m.created) >= maxCreated {
		return false
	}
	m.created[name] = true
	return true
}

func (m *Mirror) forgetCreations() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.created)
}

// awaitKafka asks Kafka about some topics until done is true for each. Its brokers learn of a change
// a moment after the controller has made it.
func (m *Mirror) awaitKafka(ctx context.Context, names []string, done func(*upstream.Topic) bool) error {
	backoff := pause.Backoff{Min: minRetry, Max: 10 * minRetry}
	for len(names) > 0 {
		if err := m.opts.Kafka.Refresh(ctx, names...); err != nil {
			return err
		}
		routes := m.opts.Kafka.Routes()
		names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return done(routes.Topics[name]) })
		if len(names) > 0 && !backoff.Wait(ctx) {
			return fmt.Errorf("wait for Kafka's brokers: %w", context.Cause(ctx))
		}
	}
	return nil
}
