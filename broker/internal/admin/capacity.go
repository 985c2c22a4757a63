package admin

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/registry"
)

// checkCapacity refuses to give a topic a total of partitions that this daemon could not
// open its share of. plan returns the topic's future record. The limits of other daemons
// are unknown here.
func (a *Service) checkCapacity(name string, total int32, plan func() (registry.TopicRecord, error)) error {
	if registry.InternalTopic(name) || a.CheckCapacity(int(total)) == nil {
		return nil
	}
	rec, err := plan()
	if err != nil {
		return nil // the change itself fails with the same error
	}
	before, _ := a.Cluster.Snapshot().Topics.Get(name)
	id, added := a.Cluster.BrokerID(), 0
	for number, replicas := range rec.Partitions {
		if _, exists := before.Partition(number); !exists && len(replicas) > 0 && replicas[0] == id {
			added++
		}
	}
	if err := a.CheckCapacity(added); err != nil {
		return &api.Refusal{Code: kerr.PolicyViolation, Message: fmt.Sprintf("broker %d: %v", id, err)}
	}
	return nil
}
