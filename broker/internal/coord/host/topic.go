package host

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strconv"

	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/registry"
)

// Topic describes a coordinator's topic.
type Topic struct {
	Name    string
	Purpose string // what it stores, for the log

	// These are the defaults of a new topic. It is compacted in any case.
	Partitions   int32
	SegmentBytes int
}

// Topic returns the name of the topic.
func (h *Host) Topic() string { return h.opts.Topic.Name }

// CreateTopic creates the topic unless it exists.
func (h *Host) CreateTopic(ctx context.Context) error {
	h.creating.Lock()
	defer h.creating.Unlock()
	if err := cmp.Or(ctx.Err(), h.opts.Session.CheckSession()); err != nil {
		return err
	}
	// The topic is for all keys, so a client that hangs up must not cancel its creation.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), registration.CallTimeout)
	defer cancel()
	if _, exists := h.opts.Cluster.Snapshot().Topics.Get(h.Topic()); exists {
		return nil
	}
	spec := h.TopicSpec(registry.TopicSpec{Name: h.Topic(), Partitions: -1, ReplicationFactor: 1})
	_, err := registry.CreateTopic(ctx, h.opts.Store, h.opts.Root, spec, h.opts.Cluster.LiveBrokers())
	if errors.Is(err, registry.ErrTopicExists) {
		return nil
	}
	if err == nil {
		h.opts.Logger.Info("topic created for "+h.opts.Topic.Purpose, "topic", h.Topic(), "partitions", h.opts.Topic.Partitions,
			"store", cmp.Or(spec.Config[registry.SettingStore], registry.StoreDisk))
	}
	return err
}

// TopicSpec adds the defaults of the topic to spec.
func (h *Host) TopicSpec(spec registry.TopicSpec) registry.TopicSpec {
	if spec.Partitions == -1 {
		spec.Partitions = h.opts.Topic.Partitions
	}
	config := map[string]string{"cleanup.policy": "compact", "segment.bytes": strconv.Itoa(h.opts.Topic.SegmentBytes)}
	if h.opts.PreferEtcd != nil && h.opts.PreferEtcd() {
		config[registry.SettingStore] = registry.StoreEtcd
	}
	maps.Copy(config, spec.Config)
	spec.Config = config
	return spec
}
