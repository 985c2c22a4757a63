package mirror

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// Admin returns an api.Admin that changes topics in Kafka, mirrors the change, and then answers. It
// leaves the offsets topic and the daemon's own settings to local.
func (m *Mirror) Admin(local api.Admin) api.Admin { return admin{local, m} }

type admin struct {
	api.Admin
	m *Mirror
}

// controllerTimeoutMillis is how long Kafka's controller may take. The caller's context ends sooner.
const controllerTimeoutMillis = 30_000

func refusal(code *kerr.Error, format string, args ...any) error {
	return &api.Refusal{Code: code, Message: fmt.Sprintf(format, args...)}
}

// answer returns the error for a code and a message from Kafka, or nil.
func answer(code int16, message *string) error {
	err := kerr.TypedErrorForCode(code)
	switch {
	case err == nil:
		return nil
	case message == nil || *message == "":
		return refusal(err, "Kafka says: %s", err.Description)
	}
	return refusal(err, "Kafka says: %s", *message)
}

var errNoAnswer = refusal(kerr.RequestTimedOut, "Kafka's answer does not mention the topic")

// ask sends a request to Kafka, whose response has the type R.
func ask[R kmsg.Response](ctx context.Context, m *Mirror, req kmsg.Request) (resp R, err error) {
	if err := m.opts.Kafka.Up(); err != nil {
		return resp, refusal(kerr.BrokerNotAvailable, "nothing was changed: %v", err)
	}
	r, err := m.opts.Kafka.Ask(ctx, req)
	if err != nil {
		return resp, refusal(kerr.RequestTimedOut, "Kafka has not answered, and may have made the change: %v", err)
	}
	return r.(R), nil
}

func notMirrored(err error) error {
	if err == nil {
		return nil
	}
	return refusal(kerr.RequestTimedOut, "Kafka has made the change, but the registry does not show it yet: %v", err)
}

func checkPartitions(n int32) error {
	if n > registry.MaxPartitions {
		return refusal(kerr.InvalidPartitions, "the daemons serve topics of up to %d partitions, not %d", registry.MaxPartitions, n)
	}
	return nil
}

// CreateTopic implements api.Admin. A placement names Kafka's brokers.
func (a admin) CreateTopic(ctx context.Context, t api.NewTopic) (api.CreatedTopic, error) {
	switch {
	case t.Name == registry.OffsetsTopic:
		return a.Admin.CreateTopic(ctx, t)
	case !a.m.Serves(t.Name):
		return api.CreatedTopic{}, refusal(kerr.PolicyViolation, "this daemon would not serve topic %s: it is internal to Kafka, or --kafka-topics does not match it", t.Name)
	case a.m.isOwn(t.Name):
		return api.CreatedTopic{}, refusal(kerr.TopicAlreadyExists, "the registry has a topic %s that is not Kafka's, such as one without a log", t.Name)
	}
	if err := checkPartitions(t.Partitions); err != nil {
		return api.CreatedTopic{}, err
	}
	resp, err := ask[*kmsg.CreateTopicsResponse](ctx, a.m, createRequest(t))
	if err != nil {
		return api.CreatedTopic{}, err
	}
	if len(resp.Topics) != 1 {
		return api.CreatedTopic{}, errNoAnswer
	}
	out := &resp.Topics[0]
	made := api.CreatedTopic{ID: out.TopicID, Partitions: out.NumPartitions, ReplicationFactor: out.ReplicationFactor}
	for _, c := range out.Configs {
		s := api.Setting{Name: c.Name, Source: kmsg.ConfigSource(c.Source), ReadOnly: c.ReadOnly, Sensitive: c.IsSensitive}
		if c.Value != nil {
			s.Value = *c.Value
		}
		made.Settings = append(made.Settings, s)
	}
	if err := answer(out.ErrorCode, out.ErrorMessage); err != nil || t.ValidateOnly {
		return made, err
	}
	a.m.opts.Logger.Info("topic created in Kafka by a client", "topic", t.Name, "partitions", made.Partitions)
	return made, a.m.awaitShown(ctx, t.Name, func(k *upstream.Topic) bool { return exists(k) && (k.ID == made.ID || made.ID == uuid.Nil) })
}

func createRequest(t api.NewTopic) *kmsg.CreateTopicsRequest {
	in := kmsg.NewCreateTopicsRequestTopic()
	in.Topic, in.NumPartitions, in.ReplicationFactor = t.Name, t.Partitions, int16(t.ReplicationFactor)
	for n, replicas := range t.Placement {
		in.NumPartitions, in.ReplicationFactor = -1, -1
		in.ReplicaAssignment = append(in.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(n), Replicas: replicas})
	}
	for _, name := range slices.Sorted(maps.Keys(t.Config)) {
		in.Configs = append(in.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: new(t.Config[name])})
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics, req.ValidateOnly, req.TimeoutMillis = append(req.Topics, in), t.ValidateOnly, controllerTimeoutMillis
	return req
}

// awaitShown waits until Kafka's description of a topic satisfies changed, and the daemon shows it.
func (m *Mirror) awaitShown(ctx context.Context, name string, changed func(*upstream.Topic) bool) error {
	for backoff := (pause.Backoff{Min: minRetry, Max: 10 * minRetry}); ; {
		if err := m.awaitKafka(ctx, []string{name}, changed); err != nil {
			return notMirrored(err)
		}
		failed := map[string]error{}
		m.show(ctx, []string{name}, failed)
		// The routes may have come from a broker that lags by now, so look at the result.
		t, _ := m.opts.Cluster.Snapshot().Topics.Get(name)
		if failed[name] == nil && changed(&upstream.Topic{ID: t.ID, Partitions: make([]upstream.Route, len(t.Partitions))}) {
			return nil
		}
		if !backoff.Wait(ctx) {
			return notMirrored(cmp.Or(failed[name], context.Cause(ctx)))
		}
	}
}

// AddPartitions implements api.Admin. A placement names Kafka's brokers.
func (a admin) AddPartitions(ctx context.Context, p api.NewPartitions) error {
	switch {
	case p.Topic == registry.OffsetsTopic:
		return a.Admin.AddPartitions(ctx, p)
	case !a.m.administers(p.Topic):
		return kerr.UnknownTopicOrPartition
	}
	if err := checkPartitions(p.Total); err != nil {
		return err
	}
	in := kmsg.CreatePartitionsRequestTopic{Topic: p.Topic, Count: p.Total}
	for _, replicas := range p.Placement {
		in.Assignment = append(in.Assignment, kmsg.CreatePartitionsRequestTopicAssignment{Replicas: replicas})
	}
	req := kmsg.NewPtrCreatePartitionsRequest()
	req.Topics, req.ValidateOnly, req.TimeoutMillis = append(req.Topics, in), p.ValidateOnly, controllerTimeoutMillis
	resp, err := ask[*kmsg.CreatePartitionsResponse](ctx, a.m, req)
	if err != nil {
		return err
	}
	if len(resp.Topics) != 1 {
		return errNoAnswer
	}
	if err := answer(resp.Topics[0].ErrorCode, resp.Topics[0].ErrorMessage); err != nil || p.ValidateOnly {
		return err
	}
	a.m.opts.Logger.Info("partitions added in Kafka by a client", "topic", p.Topic, "partitions", p.Total)
	return a.m.awaitShown(ctx, p.Topic, func(k *upstream.Topic) bool { return exists(k) && len(k.Partitions) >= int(p.Total) })
}

// administers reports whether clients may change Kafka's topic of this name. They may not change one
// that the daemon hides from them.
func (m *Mirror) administers(name string) bool { return m.Serves(name) && !m.isOwn(name) }

// DeleteTopic implements api.Admin. The registry loses the topic's offsets at once, not after keepGone.
func (a admin) DeleteTopic(ctx context.Context, name string, id uuid.UUID) (uuid.UUID, error) {
	switch {
	case name == registry.OffsetsTopic:
		return a.Admin.DeleteTopic(ctx, name, id)
	case !a.m.administers(name):
		return id, kerr.UnknownTopicOrPartition
	}
	in := kmsg.DeleteTopicsRequestTopic{TopicID: id}
	if id == uuid.Nil {
		in.Topic = &name
	}
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.Topics, req.TopicNames, req.TimeoutMillis = append(req.Topics, in), []string{name}, controllerTimeoutMillis
	shown, _ := a.m.opts.Cluster.Snapshot().Topics.Get(name)
	resp, err := ask[*kmsg.DeleteTopicsResponse](ctx, a.m, req)
	if err != nil {
		return id, err
	}
	if len(resp.Topics) != 1 {
		return id, errNoAnswer
	}
	if err := answer(resp.Topics[0].ErrorCode, resp.Topics[0].ErrorMessage); err != nil {
		return id, err
	}
	if id = resp.Topics[0].TopicID; id == uuid.Nil {
		id = shown.ID
	}
	a.m.opts.Logger.Info("topic deleted in Kafka by a client", "topic", name)
	return id, notMirrored(a.m.awaitDeleted(ctx, name, id))
}

// awaitDeleted deletes the record of a topic that Kafka has just deleted.
func (m *Mirror) awaitDeleted(ctx context.Context, name string, id uuid.UUID) error {
	names := []string{name}
	for backoff := (pause.Backoff{Min: minRetry, Max: 10 * minRetry}); ; {
		if err := m.awaitKafka(ctx, names, func(k *upstream.Topic) bool { return !exists(k) || k.ID != id }); err != nil {
			return err
		}
		if _, err := m.sync(ctx, names, time.Now().Add(keepGone)); err != nil {
			return err
		}
		records, _, err := m.read(ctx, names)
		if err != nil {
			return err
		}
		if records[0].revision == 0 || records[0].id != id {
			return m.opts.Cluster.AwaitDeletion(ctx, name, id)
		}
		if !backoff.Wait(ctx) {
			return context.Cause(ctx)
		}
	}
}

// AlterTopic implements api.Admin.
func (a admin) AlterTopic(ctx context.Context, alter api.AlterTopic) error {
	var err error
	switch {
	case alter.Topic == registry.OffsetsTopic:
		return a.Admin.AlterTopic(ctx, alter)
	case !a.m.administers(alter.Topic):
		return kerr.UnknownTopicOrPartition
	case alter.Replace:
		err = a.m.replaceSettings(ctx, alter)
	default:
		err = a.m.changeSettings(ctx, alter)
	}
	if err == nil && !alter.ValidateOnly {
		a.m.opts.Logger.Info("settings altered in Kafka by a client", "topic", alter.Topic)
	}
	return err
}

func (m *Mirror) replaceSettings(ctx context.Context, alter api.AlterTopic) error {
	in := kmsg.AlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: alter.Topic}
	for _, c := range alter.Changes {
		in.Configs = append(in.Configs, kmsg.AlterConfigsRequestResourceConfig{Name: c.Name, Value: &c.Value})
	}
	req := kmsg.NewPtrAlterConfigsRequest()
	req.Resources, req.ValidateOnly = append(req.Resources, in), alter.ValidateOnly
	resp, err := ask[*kmsg.AlterConfigsResponse](ctx, m, req)
	if err != nil {
		return err
	}
	if len(resp.Resources) != 1 {
		return errNoAnswer
	}
	return answer(resp.Resources[0].ErrorCode, resp.Resources[0].ErrorMessage)
}

func (m *Mirror) changeSettings(ctx context.Context, alter api.AlterTopic) error {
	in := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: alter.Topic}
	for _, c := range alter.Changes {
		in.Configs = append(in.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: c.Name, Op: c.Op, Value: &c.Value})
	}
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources, req.ValidateOnly = append(req.Resources, in), alter.ValidateOnly
	resp, err := ask[*kmsg.IncrementalAlterConfigsResponse](ctx, m, req)
	if err != nil {
		return err
	}
	if len(resp.Resources) != 1 {
		return errNoAnswer
	}
	return answer(resp.Resources[0].ErrorCode, resp.Resources[0].ErrorMessage)
}
