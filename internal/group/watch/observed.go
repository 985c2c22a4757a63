package watch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/monitor/contain"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

// A tool takes one look, and so cannot tell a trend or a stall by itself. It asks a daemon's
// groups.Observer in a private tagged field of ApiVersions, which holds the name of a group, or
// nothing for all. The same field of the response holds the answer as JSON.
const (
	tag = private.TagObserved
	// confirmLimit is how long a daemon may poll stalled groups again before it answers.
	confirmLimit = 1500 * time.Millisecond
	// askLimit is how long a tool waits for one daemon, and maxAsked how many it tries.
	askLimit = 5 * time.Second
	maxAsked = 5
)

// entry is one group in the answer.
type entry struct {
	Group    []byte           `json:"group"` // a JSON string would have to be UTF-8
	Progress groups.Progress  `json:"progress"`
	Troubles []groups.Trouble `json:"troubles"`
}

// Asked returns the question in the tags of a request.
func Asked(tags *kmsg.Tags) (group string, asked bool) {
	tags.Each(func(key uint32, value []byte) {
		if key == tag {
			group, asked = string(value), true
		}
	})
	return group, asked
}

// Tell puts the answer into the tags of a response, unless o knows nothing.
func Tell(ctx context.Context, o *groups.Observer, group string, tags *kmsg.Tags) error {
	if o.Latest().Outdated() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, confirmLimit)
	defer cancel()
	list := []entry{}
	for _, f := range o.Current(ctx, group) {
		list = append(list, entry{[]byte(f.Group), f.Progress, f.Troubles})
	}
	value, err := json.Marshal(list)
	if err != nil {
		return fmt.Errorf("encode the progress of groups: %w", err)
	}
	tags.Set(tag, value)
	return nil
}

// OldestFirst sorts the keys of brokers by the time of their registration.
func OldestFirst(brokers []registry.KV) []registry.KV {
	return slices.SortedFunc(slices.Values(brokers), func(a, b registry.KV) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
}

// Ask returns the Progress and the Troubles of a group, or of all groups if it is empty,
// by name. It asks the oldest of the daemons that answer. The result is nil if none does:
// the facts are then unknown, and the tools name a silent broker for other reasons.
func Ask(ctx context.Context, st registry.Store, root registry.Root, group string) map[string]*groups.Facts {
	brokers, _, _ := registry.List(ctx, st, root.Brokers(), 0)
	return AskBrokers(ctx, client.NewDialer(st, root), root, brokers, group)
}

// AskBrokers is like Ask for the brokers with those keys.
func AskBrokers(ctx context.Context, d client.Dialer, root registry.Root, brokers []registry.KV, group string) map[string]*groups.Facts {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	brokers = OldestFirst(brokers)[:min(len(brokers), maxAsked)]
	// All are asked at once, so that silent ones do not add up.
	answers := make([]chan map[string]*groups.Facts, len(brokers))
	var asking contain.Group
	defer asking.Wait()
	for i, kv := range brokers {
		answers[i] = make(chan map[string]*groups.Facts, 1)
		asking.Go(func() {
			defer close(answers[i])
			found, _ := askBroker(ctx, d, root, kv, group)
			answers[i] <- found
		})
	}
	var first map[string]*groups.Facts
	for _, answer := range answers {
		if found := <-answer; first == nil && found != nil {
			first = found
			cancel()
		}
	}
	return first
}

func askBroker(ctx context.Context, d client.Dialer, root registry.Root, kv registry.KV, group string) (map[string]*groups.Facts, error) {
	id, rec, err := root.ParseBroker(kv)
	if err != nil {
		return nil, err
	}
	node := client.NewNode(id, rec.Host, rec.Port)
	cluster, err := d.NewCluster([]string{node.Address}, private.ClientOffsets, false)
	if err != nil {
		return nil, err
	}
	defer cluster.Close()
	b, err := cluster.Connect(ctx, node)
	if err != nil {
		return nil, err
	}
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "muster", "unknown"
	req.UnknownTags.Set(tag, []byte(group))
	res, err := req.RequestWith(ctx, b)
	if err != nil {
		return nil, err
	}
	value, told := Asked(&res.UnknownTags)
	if !told {
		return nil, errors.New("the daemon does not observe groups")
	}
	var list []entry
	if err := json.Unmarshal([]byte(value), &list); err != nil {
		return nil, err
	}
	found := map[string]*groups.Facts{}
	for _, e := range list {
		found[string(e.Group)] = &groups.Facts{Group: string(e.Group), Progress: e.Progress, Troubles: e.Troubles}
	}
	return found, nil
}
