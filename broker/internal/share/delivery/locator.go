package delivery

import (
	"context"
	"encoding/base64"
	"fmt"
	"regexp"
	"strconv"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
)

var shareKey = regexp.MustCompile(`(?s)^.+:([\w-]{22}):(\d{1,9})$`)

// Coordinator implements api.Locator. A share-partition is coordinated by the partition's leader.
func (s *Service) Coordinator(_ context.Context, key string) (api.Broker, error) {
	m := shareKey.FindStringSubmatch(key)
	if m == nil {
		return api.Broker{}, fmt.Errorf("the key of a share-partition is group:topicId:partition: %w", kerr.InvalidRequest)
	}
	id, _ := base64.RawURLEncoding.DecodeString(m[1]) // the pattern has checked both
	number, _ := strconv.Atoi(m[2])
	topic, _ := s.topic(uuid.UUID(id))
	b, err := s.leaderOf(topic, int32(number))
	if err == kerr.UnknownTopicOrPartition {
		err = fmt.Errorf("there is no such partition: %w", kerr.CoordinatorNotAvailable)
	}
	return b, err
}

// Starting implements api.Locator. Nobody has to wait, because the requests for state do.
func (s *Service) Starting(context.Context, string) bool { return false }

// CutOff implements api.Locator. Partitions with records never change their leader.
func (s *Service) CutOff(string) bool { return false }
