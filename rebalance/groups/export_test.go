package groups

import (
	"context"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// localBrokers are daemons without --kafka.
type localBrokers interface {
	Topic
	memberDescriber
	offsetLister
	Close()
}

type withoutKafka struct{ localBrokers }

func (withoutKafka) Holds(context.Context, ...string) (map[string]groupapi.Hold, error) {
	return nil, groupapi.ErrNoKafka
}

// AskInstead makes the Observer ask client, and dial no broker.
func (o *Observer) AskInstead(client localBrokers) {
	o.connect = func(map[int32]registry.BrokerRecord, groupapi.Dialer) (brokerClient, error) {
		return withoutKafka{client}, nil
	}
}
