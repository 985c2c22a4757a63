// Package upstreaminfo lets tools and other daemons ask a daemon about the Kafka behind it.
//
// The question is a tagged field of a Metadata request, which is empty except for [AskRetention]. The answer is a [Report] in JSON, in
// the same field of the response. A daemon without --kafka ignores the field.
package upstreaminfo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// A Report is what one daemon knows about Kafka. The daemon asks Kafka before it answers, and waits
// up to 2 s for that. If Kafka does not answer, the report has Trouble and the last known state.
type Report struct {
	ClusterID string   `json:"cluster_id"`
	Seeds     []string `json:"seeds"`             // the daemon's --kafka
	Pattern   string   `json:"pattern,omitempty"` // its --kafka-topics
	Trouble   string   `json:"trouble,omitempty"` // why Kafka has not answered
	Brokers   []Broker `json:"brokers"`           // sorted by id
	// Topics has the topics that the request names. It omits those that the daemon does not serve.
	Topics map[string]Topic `json:"topics,omitempty"`
	// LackingVersions names a broker and the requests that it does not serve in a version that the daemon needs.
	LackingVersions string `json:"lacking_versions,omitempty"`
	// Retention is set only for AskRetention.
	Retention *Retention `json:"retention,omitempty"`
}

// Broker is a broker of Kafka.
type Broker struct {
	ID      int32  `json:"id"`
	Address string `json:"address"`
}

// Topic is a topic as Kafka describes it.
type Topic struct {
	ID         uuid.UUID   `json:"id"`
	Error      string      `json:"error,omitempty"` // why Kafka does not describe it
	Partitions []Partition `json:"partitions"`      // the index is the partition's number
	// Lacks has "Read" and "Write" if Kafka denies them to the daemon's user.
	Lacks []string `json:"lacks,omitempty"`
}

// Hidden reports whether the daemon's user may not see the topic. Kafka then does not say whether it exists.
func (t Topic) Hidden() bool {
	return strings.HasPrefix(t.Error, kerr.TopicAuthorizationFailed.Message)
}

// Absent reports whether Kafka says that it has no such topic.
func (t Topic) Absent() bool { return strings.HasPrefix(t.Error, kerr.UnknownTopicOrPartition.Message) }

// Denial names the right that the daemon's user lacks to read the topic, or returns "".
func (t Topic) Denial(name string) string {
	switch {
	case t.Hidden():
		return "the daemons' user lacks the right Describe on topic " + name
	case slices.Contains(t.Lacks, "Read"):
		return "the daemons' user lacks the right Read on topic " + name
	}
	return ""
}

// Partition is a partition in Kafka. Its ids are those of Kafka's brokers.
type Partition struct {
	Leader   int32   `json:"leader"` // -1 if there is none
	Epoch    int32   `json:"epoch"`
	Replicas []int32 `json:"replicas"`
	ISR      []int32 `json:"isr"`
}

// ErrNoKafka means that the daemon runs without --kafka.
var ErrNoKafka = errors.New("the daemon runs without --kafka")

// Ask returns the report of the daemon at address, with the given topics. It tries once.
func Ask(ctx context.Context, d client.Dialer, address string, topics ...string) (Report, error) {
	return ask(ctx, d, address, "", topics)
}

func ask(ctx context.Context, d client.Dialer, address, question string, topics []string) (Report, error) {
	fail := func(err error) (Report, error) {
		return Report{}, fmt.Errorf("ask daemon %s about Kafka: %w", address, err)
	}
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = make([]kmsg.MetadataRequestTopic, len(topics))
	for i := range topics {
		req.Topics[i].Topic = &topics[i]
	}
	req.UnknownTags.Set(private.TagKafka, []byte(question))
	resp, err := askOnce(ctx, d, address, req)
	if err != nil {
		return fail(err)
	}
	value, ok := client.Field(&resp.UnknownTags, private.TagKafka)
	if !ok {
		return fail(ErrNoKafka)
	}
	var r Report
	if err := json.Unmarshal(value, &r); err != nil {
		return fail(err)
	}
	return r, nil
}

// askOnce sends a request to one daemon, on a new connection.
func askOnce(ctx context.Context, d client.Dialer, address string, req *kmsg.MetadataRequest) (*kmsg.MetadataResponse, error) {
	cl, err := d.NewClient([]string{address}, kgo.WithContext(ctx))
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	return req.RequestWith(ctx, cl.SeedBrokers()[0])
}

// Asked reports whether a request asks for a report.
func Asked(req *kmsg.MetadataRequest) bool {
	return client.HasField(&req.UnknownTags, private.TagKafka)
}

// AddTo puts the report into a response.
func (r *Report) AddTo(resp *kmsg.MetadataResponse) error {
	value, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("encode the report on Kafka: %w", err)
	}
	resp.UnknownTags.Set(private.TagKafka, value)
	return nil
}
