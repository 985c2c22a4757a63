package upstreaminfo

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestRetentionIsTheSmallestOfAllBrokers(t *testing.T) {
	for _, c := range []struct {
		values []string // by broker id
		want   Retention
	}{
		{[]string{"525600", "10080", "525600"}, Retention{Minutes: 10080, Broker: 1}},
		{[]string{"525600", "down"}, Retention{Broker: 1, Trouble: "ask broker 1: down"}},
		{[]string{"", "525600"}, Retention{Trouble: "ask broker 0: it does not name the setting"}},
		{nil, Retention{Trouble: "Kafka names no broker"}},
	} {
		brokers := make([]Broker, len(c.values))
		for i := range brokers {
			brokers[i].ID = int32(i)
		}
		got := ReadRetention(t.Context(), brokers, func(_ context.Context, b Broker, req kmsg.Request) (kmsg.Response, error) {
			if name := req.(*kmsg.DescribeConfigsRequest).Resources[0].ResourceName; name != fmt.Sprint(b.ID) || c.values[b.ID] == "down" {
				return nil, errors.New("down")
			}
			setting := kmsg.DescribeConfigsResponseResourceConfig{Name: RetentionSetting, Value: &c.values[b.ID]}
			resource := kmsg.DescribeConfigsResponseResource{Configs: []kmsg.DescribeConfigsResponseResourceConfig{setting}}
			return &kmsg.DescribeConfigsResponse{Resources: []kmsg.DescribeConfigsResponseResource{resource}}, nil
		})
		if got != c.want {
			t.Errorf("%q: got %+v, want %+v", c.values, got, c.want)
		}
	}
}

// A daemon reports the text of franz-go's error, and the tools of each release read it.
func TestTopicErrorsKeepTheirReleasedTexts(t *testing.T) {
	for _, text := range []string{kerr.TopicAuthorizationFailed.Error(), "TOPIC_AUTHORIZATION_FAILED: Not authorized to access topics"} {
		if topic := (Topic{Error: text}); !topic.Hidden() || topic.Absent() {
			t.Errorf("%q does not hide a topic", text)
		}
	}
	for _, text := range []string{kerr.UnknownTopicOrPartition.Error(), "UNKNOWN_TOPIC_OR_PARTITION: This server does not host this topic-partition."} {
		if topic := (Topic{Error: text}); topic.Hidden() || !topic.Absent() {
			t.Errorf("%q does not say that a topic is absent", text)
		}
	}
}
