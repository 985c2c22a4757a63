// Package admin changes the registry on behalf of Kafka clients: topics, the settings of
// topics and groups, and producer ids. It uses the same registry calls as the command line.
package admin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/groupsettings"
	"github.com/muster-io/muster/registry"
)

// Cluster is the daemon's view of brokers and topics; see cluster.State.
type Cluster interface {
	BrokerID() int32
	Snapshot() api.Snapshot
	LiveBrokers() []int32
	AwaitTopic(ctx context.Context, name string, id uuid.UUID, partitions int32) error
	AwaitDeletion(ctx context.Context, name string, id uuid.UUID) error
	AwaitRevision(ctx context.Context, revision int64) error
}

// OffsetsTopic knows how __consumer_offsets is created; see host.Host.
type OffsetsTopic interface {
	Topic() string
	TopicSpec(registry.TopicSpec) registry.TopicSpec
	CreateTopic(context.Context) error
}

// Service implements api.Admin. All fields but TopicDefaults are required.
type Service struct {
	DefaultPartitions int32
	TopicDefaults     map[string]string
	Settings          []api.Setting // of the daemon, including those that groups inherit

	Store         registry.Store
	Root          registry.Root
	Cluster       Cluster
	Offsets       OffsetsTopic
	Groups        *groupsettings.Table
	CheckSession  func() error               // must succeed before each write
	CheckCapacity func(partitions int) error // fails if this daemon cannot open so many more
	DiskUsage     func() api.LogDir
	Logger        *slog.Logger
}

// refusals maps the registry's errors to Kafka's. Clients get their messages too.
var refusals = []struct {
	is   error
	code *kerr.Error
}{
	{registry.ErrTopicExists, kerr.TopicAlreadyExists},
	{registry.ErrTopicDeleting, kerr.TopicAlreadyExists},
	{registry.ErrTopicName, kerr.InvalidTopicException},
	{registry.ErrInternalTopic, kerr.InvalidTopicException},
	{registry.ErrPartitions, kerr.InvalidPartitions},
	{registry.ErrFewerPartitions, kerr.InvalidPartitions},
	{registry.ErrReplicationFactor, kerr.InvalidReplicationFactor},
	{registry.ErrPlacement, kerr.InvalidReplicaAssignment},
	{registry.ErrNoBroker, kerr.BrokerNotAvailable},
	{registry.ErrTopicConfig, kerr.InvalidConfig},
	{registry.ErrNoTopic, kerr.UnknownTopicOrPartition},
	{registry.ErrInKafka, kerr.PolicyViolation},
}

// clientError adds a Kafka error code to a registry error. Unknown errors count as
// transient: clients retry after REQUEST_TIMED_OUT.
func clientError(err error) error {
	if err == nil {
		return nil
	}
	if _, known := errors.AsType[*kerr.Error](err); known {
		return err
	}
	for _, r := range refusals {
		if errors.Is(err, r.is) {
			return &api.Refusal{Code: r.code, Message: err.Error()}
		}
	}
	return fmt.Errorf("%w: %w", kerr.RequestTimedOut, err)
}

// awaitError explains the error, if any, of a wait for a change.
func awaitError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: the registry has the change, but this daemon has not applied it yet: %w", kerr.RequestTimedOut, err)
}

func (a *Service) checkWritable() error {
	if err := a.CheckSession(); err != nil {
		return fmt.Errorf("%w: %w", kerr.RequestTimedOut, err)
	}
	return nil
}

// CreateTopic implements api.Admin.
func (a *Service) CreateTopic(ctx context.Context, t api.NewTopic) (api.CreatedTopic, error) {
	if err := a.checkWritable(); err != nil {
		return api.CreatedTopic{}, err
	}
	spec := registry.TopicSpec{Name: t.Name, Partitions: t.Partitions, ReplicationFactor: t.ReplicationFactor, Config: t.Config, Placement: t.Placement}
	if t.Name == a.Offsets.Topic() {
		spec = a.Offsets.TopicSpec(spec)
	}
	if spec.Partitions == -1 {
		spec.Partitions = a.DefaultPartitions
	}
	if spec.ReplicationFactor == -1 {
		spec.ReplicationFactor = 1
	}
	if err := checkPromises(t.Config); err != nil {
		return api.CreatedTopic{}, clientError(err)
	}
	rec, err := a.createRecord(ctx, spec, t.ValidateOnly)
	if err != nil {
		return api.CreatedTopic{}, clientError(err)
	}
	made := api.CreatedTopic{ID: rec.ID(), Partitions: spec.Partitions, ReplicationFactor: int16(spec.ReplicationFactor), Settings: a.settings(t.Name, rec.ID(), spec.Config)}
	if t.ValidateOnly {
		made.ID = uuid.Nil
		return made, nil
	}
	a.Logger.Info("topic created by a client", "topic", t.Name, "partitions", spec.Partitions)
	return made, awaitError(a.Cluster.AwaitTopic(ctx, t.Name, rec.ID(), spec.Partitions))
}

func (a *Service) createRecord(ctx context.Context, spec registry.TopicSpec, validateOnly bool) (registry.TopicRecord, error) {
	brokers := a.Cluster.LiveBrokers()
	validate := func() (registry.TopicRecord, error) {
		return registry.ValidateTopic(ctx, a.Store, a.Root, spec, brokers)
	}
	if err := a.checkCapacity(spec.Name, spec.Partitions, validate); err != nil {
		return registry.TopicRecord{}, err
	}
	if validateOnly {
		return validate()
	}
	return registry.CreateTopic(ctx, a.Store, a.Root, spec, brokers)
}

// AutoCreateTopic creates a topic that a Metadata request names, as api.Cluster's
// CreateTopic does. LEADER_NOT_AVAILABLE makes the client ask again.
func (a *Service) AutoCreateTopic(ctx context.Context, name string) error {
	if err := a.checkWritable(); err != nil {
		return err
	}
	if name == registry.ShareStateTopic {
		return fmt.Errorf("the first share group creates this topic: %w", kerr.UnknownTopicOrPartition)
	}
	if name == a.Offsets.Topic() {
		if err := a.Offsets.CreateTopic(ctx); err != nil {
			return fmt.Errorf("%w: %w", kerr.LeaderNotAvailable, err)
		}
		return nil
	}
	_, err := a.createRecord(ctx, registry.TopicSpec{Name: name, Partitions: a.DefaultPartitions, ReplicationFactor: 1}, false)
	switch {
	case errors.Is(err, registry.ErrTopicExists) && a.hasNoLog(ctx, name):
		return fmt.Errorf("%w: the topic has no log", kerr.UnknownTopicOrPartition)
	case errors.Is(err, registry.ErrTopicDeleting):
		return fmt.Errorf("%w: %w", kerr.LeaderNotAvailable, err)
	}
	if err = clientError(err); errors.Is(err, kerr.RequestTimedOut) {
		return fmt.Errorf("%w: %w", kerr.LeaderNotAvailable, err)
	}
	return err
}

// hasNoLog reports whether a topic exists without a log, which hides it from clients.
func (a *Service) hasNoLog(ctx context.Context, name string) bool {
	rec, _ := a.readRecord(ctx, name)
	return rec != nil && rec.NoLog
}

// HasTopic implements api.Cluster. It omits the topics in Kafka, about which package api asks Kafka.
func (a *Service) HasTopic(ctx context.Context, name string) (bool, error) {
	rec, err := a.readRecord(ctx, name)
	return rec != nil && !rec.NoLog && !rec.Kafka, err
}

// readRecord returns nil if a topic has no record, or one that the daemons skip as invalid.
func (a *Service) readRecord(ctx context.Context, name string) (*registry.TopicRecord, error) {
	kv, _, err := registry.GetKey(ctx, a.Store, a.Root.Topic(name))
	if err != nil || kv == nil {
		return nil, err
	}
	if _, rec, ok, err := a.Root.ParseTopic(*kv); ok && err == nil {
		return &rec, nil
	}
	return nil, nil
}

// DeleteTopic implements api.Admin.
func (a *Service) DeleteTopic(ctx context.Context, name string, id uuid.UUID) (uuid.UUID, error) {
	if err := a.checkWritable(); err != nil {
		return id, err
	}
	deleted, err := registry.DeleteTopic(ctx, a.Store, a.Root, name, registry.DeleteOptions{If: func(rec registry.TopicRecord) error {
		switch {
		case rec.NoLog:
			return registry.ErrNoTopic // hidden from clients
		case id != uuid.Nil && rec.ID() != id:
			return kerr.UnknownTopicID
		}
		return nil
	}})
	if err != nil {
		return id, clientError(err)
	}
	a.Logger.Info("topic deleted by a client", "topic", name, "partitions", deleted.Partitions, "groups", deleted.Groups)
	gone, err := uuid.Parse(deleted.TopicID)
	if err != nil {
		gone = uuid.Nil // it had none
	}
	return gone, awaitError(a.Cluster.AwaitDeletion(ctx, name, gone))
}

// AddPartitions implements api.Admin.
func (a *Service) AddPartitions(ctx context.Context, p api.NewPartitions) error {
	if err := a.checkWritable(); err != nil {
		return err
	}
	if a.hasNoLog(ctx, p.Topic) {
		return kerr.UnknownTopicOrPartition
	}
	grow := func(validateOnly bool) (registry.TopicRecord, error) {
		return registry.GrowTopic(ctx, a.Store, a.Root, p.Topic,
			registry.Growth{Total: p.Total, Placement: p.Placement, ValidateOnly: validateOnly}, a.Cluster.LiveBrokers())
	}
	if err := a.checkCapacity(p.Topic, p.Total, func() (registry.TopicRecord, error) { return grow(true) }); err != nil {
		return err
	}
	rec, err := grow(p.ValidateOnly)
	if err != nil || p.ValidateOnly {
		return clientError(err)
	}
	a.Logger.Info("partitions added by a client", "topic", p.Topic, "partitions", p.Total)
	return awaitError(a.Cluster.AwaitTopic(ctx, p.Topic, rec.ID(), p.Total))
}

// LogDir implements api.Admin.
func (a *Service) LogDir() api.LogDir { return a.DiskUsage() }
