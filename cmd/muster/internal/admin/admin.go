// Package admin creates, changes and deletes topics with Kafka's own requests.
package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
)

// ChangeLimit is how long Kafka may take for one change of a topic.
const ChangeLimit = 30 * time.Second

// Client is a connection to a daemon that reaches Kafka. The daemon passes each request on,
// and updates the registry before it answers.
type Client struct {
	client *kgo.Client
}

// Open returns a client of the daemon at address.
func Open(dialer kafkaclient.Dialer, address string) (Client, error) {
	client, err := dialer.NewClient([]string{address}, kgo.RequestTimeoutOverhead(ChangeLimit))
	return Client{client}, err
}

// Close closes the connection.
func (a Client) Close() { a.client.Close() }

// Request sends a request once. A repeated change would be refused if the first one has worked.
func (a Client) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	return a.client.SeedBrokers()[0].Request(ctx, req)
}

// soleResult returns the only result in a response, and the error that status finds in it.
func soleResult[T any](results []T, status func(T) (code int16, message *string)) (result T, err error) {
	if len(results) != 1 {
		return result, fmt.Errorf("the daemon has answered with %d results, want 1", len(results))
	}
	code, message := status(results[0])
	err = kerr.ErrorForCode(code)
	if named, ok := errors.AsType[*kerr.Error](err); ok && message != nil && *message != "" {
		err = fmt.Errorf("%s: %s", named.Message, *message)
	}
	return results[0], err
}

// Create creates a topic, and returns its id.
func (a Client) Create(ctx context.Context, t kmsg.CreateTopicsRequestTopic) (uuid.UUID, error) {
	req := kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{t}, TimeoutMillis: int32(ChangeLimit.Milliseconds())}
	res, err := req.RequestWith(ctx, a)
	if err != nil {
		return uuid.Nil, err
	}
	created, err := soleResult(res.Topics, func(t kmsg.CreateTopicsResponseTopic) (int16, *string) { return t.ErrorCode, t.ErrorMessage })
	return created.TopicID, err
}

// Grow adds partitions until the topic has total.
func (a Client) Grow(ctx context.Context, topic string, total int32) error {
	req := kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: topic, Count: total}}, TimeoutMillis: int32(ChangeLimit.Milliseconds())}
	res, err := req.RequestWith(ctx, a)
	if err == nil {
		_, err = soleResult(res.Topics, func(t kmsg.CreatePartitionsResponseTopic) (int16, *string) { return t.ErrorCode, t.ErrorMessage })
	}
	return err
}

// Delete deletes a topic.
func (a Client) Delete(ctx context.Context, topic string) error {
	req := kmsg.DeleteTopicsRequest{TopicNames: []string{topic}, Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}}, TimeoutMillis: int32(ChangeLimit.Milliseconds())}
	res, err := req.RequestWith(ctx, a)
	if err == nil {
		_, err = soleResult(res.Topics, func(t kmsg.DeleteTopicsResponseTopic) (int16, *string) { return t.ErrorCode, t.ErrorMessage })
	}
	return err
}

// AlterConfig sets and removes settings of a topic, and leaves the others.
func (a Client) AlterConfig(ctx context.Context, topic string, set map[string]string, remove []string) error {
	resource := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic}
	for _, name := range slices.Sorted(maps.Keys(set)) {
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Op: kmsg.IncrementalAlterConfigOpSet, Value: new(set[name])})
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(remove))) {
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Op: kmsg.IncrementalAlterConfigOpDelete})
	}
	req := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{resource}}
	res, err := req.RequestWith(ctx, a)
	if err == nil {
		_, err = soleResult(res.Resources, func(r kmsg.IncrementalAlterConfigsResponseResource) (int16, *string) {
			return r.ErrorCode, r.ErrorMessage
		})
	}
	return err
}

// Config returns the topic's own settings, without Kafka's defaults.
func (a Client) Config(ctx context.Context, topic string) (map[string]string, error) {
	return describeConfig(ctx, a, topic, func(source kmsg.ConfigSource) bool { return source == kmsg.ConfigSourceDynamicTopicConfig })
}

// Settings returns all settings of a topic, with the defaults.
func Settings(ctx context.Context, brokers kmsg.Requestor, topic string) (map[string]string, error) {
	return describeConfig(ctx, brokers, topic, func(kmsg.ConfigSource) bool { return true })
}

func describeConfig(ctx context.Context, brokers kmsg.Requestor, topic string, wanted func(kmsg.ConfigSource) bool) (map[string]string, error) {
	req := kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic}}}
	res, err := req.RequestWith(ctx, brokers)
	if err != nil {
		return nil, err
	}
	resource, err := soleResult(res.Resources, func(r kmsg.DescribeConfigsResponseResource) (int16, *string) { return r.ErrorCode, r.ErrorMessage })
	if err != nil {
		return nil, err
	}
	config := map[string]string{}
	for _, s := range resource.Configs {
		if wanted(s.Source) && s.Value != nil {
			config[s.Name] = *s.Value
		}
	}
	return config, nil
}
