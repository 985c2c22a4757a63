package upstreaminfo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

const (
	// RetentionSetting says how long Kafka keeps the offsets of a group without consumers.
	RetentionSetting = "offsets.retention.minutes"

	retentionQuestion = "retention"
	// retentionLimit bounds the wait for Kafka's brokers. With the rest of a report, it stays below AnswerLimit.
	retentionLimit = 2500 * time.Millisecond
)

// Retention is the smallest RetentionSetting of Kafka's brokers. Any broker may come to coordinate a group.
type Retention struct {
	Minutes int64  `json:"minutes,omitempty"` // zero if it is unknown
	Broker  int32  `json:"broker"`            // one that has this value
	Trouble string `json:"trouble,omitempty"` // why it is unknown
}

// ReadRetention asks each of the brokers with send. The retention is unknown unless all of them answer.
func ReadRetention(ctx context.Context, brokers []Broker, send func(context.Context, Broker, kmsg.Request) (kmsg.Response, error)) Retention {
	ctx, cancel := context.WithTimeout(ctx, retentionLimit)
	defer cancel()
	minutes, errs := make([]int64, len(brokers)), make([]error, len(brokers))
	var asking sync.WaitGroup
	for i, b := range brokers {
		asking.Go(func() {
			resource := kmsg.DescribeConfigsRequestResource{
				ResourceType: kmsg.ConfigResourceTypeBroker,
				ResourceName: fmt.Sprint(b.ID),
				ConfigNames:  []string{RetentionSetting},
			}
			resp, err := send(ctx, b, &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{resource}})
			if errs[i] = err; err == nil {
				minutes[i], errs[i] = retentionIn(resp.(*kmsg.DescribeConfigsResponse))
			}
		})
	}
	asking.Wait()
	least := Retention{Trouble: "Kafka names no broker"}
	for i, b := range brokers {
		if errs[i] != nil {
			return Retention{Broker: b.ID, Trouble: fmt.Sprintf("ask broker %d: %v", b.ID, errs[i])}
		}
		if i == 0 || minutes[i] < least.Minutes {
			least = Retention{Minutes: minutes[i], Broker: b.ID}
		}
	}
	return least
}

func retentionIn(resp *kmsg.DescribeConfigsResponse) (int64, error) {
	for _, resource := range resp.Resources {
		switch err := kerr.ErrorForCode(resource.ErrorCode); {
		case err == kerr.ClusterAuthorizationFailed:
			return 0, errors.New("the user lacks the right DescribeConfigs on the cluster")
		case err != nil:
			return 0, err
		}
		for _, setting := range resource.Configs {
			minutes, err := strconv.ParseInt(*cmp.Or(setting.Value, new("")), 10, 32)
			if setting.Name == RetentionSetting && err == nil && minutes > 0 {
				return minutes, nil
			}
		}
	}
	return 0, errors.New("it does not name the setting")
}

// AskRetention has the daemon at address read the Retention.
func AskRetention(ctx context.Context, d client.Dialer, address string) Retention {
	ctx, cancel := context.WithTimeout(ctx, AnswerLimit)
	defer cancel()
	switch r, err := ask(ctx, d, address, retentionQuestion, nil); {
	case err != nil:
		return Retention{Trouble: err.Error()}
	case r.Retention == nil:
		return Retention{Trouble: "daemon " + address + " has not told it"}
	default:
		return *r.Retention
	}
}

// AskedRetention reports whether a request for a report is from AskRetention.
func AskedRetention(req *kmsg.MetadataRequest) bool {
	question, _ := client.Field(&req.UnknownTags, private.TagKafka)
	return string(question) == retentionQuestion
}
