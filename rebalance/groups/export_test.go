package groups

import "github.com/muster-io/muster/registry"

// AskInstead makes the Observer ask client, and dial no broker.
func (o *Observer) AskInstead(client brokerClient) {
	o.connect = func(map[int32]registry.BrokerRecord, map[string]string) (brokerClient, error) { return client, nil }
}
