package doctor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/usage"
	"github.com/muster-io/muster/registry"
)

// BrokerClients is what a broker knows of its clients.
type BrokerClients struct {
	ID      int32         `json:"broker"`
	Trouble *string       `json:"trouble"` // why it does not tell
	Report  *usage.Report `json:"report"`  // nil with Trouble
}

// Clients asks brokers, by id, which clients send them which requests: all of them, or
// only one.
func Clients(ctx context.Context, st registry.Store, root registry.Root, only *int32) ([]BrokerClients, error) {
	m, err := readBrokers(ctx, st, root)
	if err != nil {
		return nil, err
	}
	told := []BrokerClients{}
	for _, id := range slices.Sorted(maps.Keys(m.brokers)) {
		if m.brokers[id].rec.Host != "" && (only == nil || *only == id) {
			told = append(told, BrokerClients{ID: id})
		}
	}
	if only != nil && len(told) == 0 {
		return nil, fmt.Errorf("%w: %d", ErrNoSuchBroker, *only)
	}
	dialer := client.NewDialer(st, root)
	contain.Each(len(told), askedAtOnce, func(i int) {
		report, err := askClients(ctx, dialer, m.brokers[told[i].ID].rec)
		if err != nil {
			text := err.Error()
			told[i].Trouble = &text
			return
		}
		told[i].Report = &report
	})
	return told, nil
}

func askClients(ctx context.Context, d client.Dialer, rec registry.BrokerRecord) (usage.Report, error) {
	var tags kmsg.Tags
	usage.Ask(&tags)
	versions, err := askVersions(ctx, d, rec, tags)
	if err != nil {
		return usage.Report{}, err
	}
	report, ok, err := usage.Told(&versions.UnknownTags)
	if err == nil && !ok && client.LacksKey(d) {
		err = errors.New("it reports its clients only with Describe on the cluster; " + client.WithoutKey)
	} else if err == nil && client.IsDenied(&versions.UnknownTags) {
		err = client.ErrNoOverview
	} else if err == nil && !ok {
		err = errors.New("it does not report its clients")
	}
	return report, err
}
