// Package watch has the two ends of one request, Ask and Tell. By that request a tool learns from a
// daemon's groups.Observer the trends, stalls and troubles of groups of every kind.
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

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// A tool takes one look, and so cannot tell a trend or a stall by itself. It asks a daemon's
// groups.Observer in a private tagged field of ApiVersions, which holds the name of a group, or
// nothing for all. The same field of the response holds the answer as JSON, and for all
// groups another field holds the groups.Status.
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
	WaitsFor []string         `json:"waits_for,omitempty"`
}

// Observed is a daemon's answer. It is empty if no daemon observes.
type Observed struct {
	// Groups has the Progress, Troubles and WaitsFor of each group, by name.
	Groups map[string]*groups.Facts
	// Status is nil unless the question was about all groups. A daemon
	// that a slow etcd keeps from observing tells only this.
	Status *groups.Status
	// Late reports that no daemon has told anything, and that one has not answered in time.
	Late bool
	// Denied reports that no daemon has told anything, and that one has refused to.
	Denied bool
}

// Gap says why Groups is nil, or returns nil.
func (o Observed) Gap() error {
	const unknown = "trends, stalls and problems of groups are unknown"
	switch {
	case o.Groups != nil:
		return nil
	case o.Denied:
		return fmt.Errorf("%s: %w", unknown, client.ErrNoOverview)
	case o.Late:
		return errors.New(unknown + ", because no daemon has answered in time")
	}
	return errors.New(unknown + ", because no daemon observes them")
}

// Asked returns the question in the tags of a request.
func Asked(tags *kmsg.Tags) (group string, asked bool) {
	value, asked := client.Field(tags, tag)
	return string(value), asked
}

// Tell puts the answer into the tags of a response, unless o knows nothing.
func Tell(ctx context.Context, o *groups.Observer, group string, tags *kmsg.Tags) error {
	if latest := o.Latest(); latest.Outdated() {
		// Other causes may be this daemon's alone, and the tool would have met them otherwise.
		if s := latest.Status(); group == "" && len(s.Troubles) > 0 && s.Troubles[0].Kind == groups.TroubleEtcdSlow {
			return tellStatus(s, tags)
		}
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, confirmLimit)
	defer cancel()
	list := []entry{}
	for _, f := range o.Current(ctx, group) {
		e := entry{[]byte(f.Group), f.Progress, f.Troubles, f.WaitsFor}
		if group == "" { // no list shows partitions, and they would be most of the answer
			e.Progress.Unread = nil
		}
		list = append(list, e)
	}
	value, err := json.Marshal(list)
	if err != nil {
		return fmt.Errorf("encode the progress of groups: %w", err)
	}
	tags.Set(tag, value)
	if group != "" {
		return nil
	}
	return tellStatus(o.Latest().Status(), tags)
}

func tellStatus(s groups.Status, tags *kmsg.Tags) error {
	value, err := json.Marshal(s)
	if err != nil {
		return fmt.Errorf("encode the status: %w", err)
	}
	tags.Set(private.TagStatus, value)
	return nil
}

// OldestFirst sorts the keys of brokers by the time of their registration.
func OldestFirst(brokers []registry.KV) []registry.KV {
	return slices.SortedFunc(slices.Values(brokers), func(a, b registry.KV) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
}

// Ask returns what has been observed of a group, or of all groups if it is empty. It asks the
// oldest of the daemons that answer, and prefers one that tells the Status.
func Ask(ctx context.Context, st registry.Store, root registry.Root, group string) Observed {
	brokers, _, _ := registry.List(ctx, st, root.Brokers(), 0)
	return AskBrokers(ctx, client.NewDialer(st, root), root, brokers, group)
}

// AskBrokers is like Ask for the brokers with those keys.
func AskBrokers(ctx context.Context, d client.Dialer, root registry.Root, brokers []registry.KV, group string) Observed {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	brokers = OldestFirst(brokers)[:min(len(brokers), maxAsked)]
	// All are asked at once, so that silent ones do not add up.
	answers := make([]chan Observed, len(brokers))
	var asking contain.Group
	defer asking.Wait()
	for i, kv := range brokers {
		answers[i] = make(chan Observed, 1)
		asking.Go(func() {
			defer close(answers[i])
			found, err := askBroker(ctx, d, root, kv, group)
			found.Late = err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded)
			answers[i] <- found
		})
	}
	var first Observed
	for _, answer := range answers {
		if found := <-answer; found.worth() > first.worth() {
			first = found
		}
		if first.Groups != nil && (group != "" || first.Status != nil) {
			cancel()
		}
	}
	return first
}

// worth orders the answers of daemons.
func (o Observed) worth() int {
	switch {
	case o.Groups != nil && o.Status != nil:
		return 5
	case o.Groups != nil:
		return 4
	case o.Status != nil:
		return 3
	case o.Denied:
		return 2
	case o.Late:
		return 1
	}
	return 0
}

func askBroker(ctx context.Context, d client.Dialer, root registry.Root, kv registry.KV, group string) (o Observed, _ error) {
	id, rec, err := root.ParseBroker(kv)
	if err != nil {
		return o, err
	}
	node := client.NewNode(id, rec.Host, rec.Port)
	cluster, err := d.NewCluster([]string{node.Address}, private.ClientOffsets, false)
	if err != nil {
		return o, err
	}
	defer cluster.Close()
	tags, err := cluster.AskTagged(ctx, node, tag, []byte(group))
	if err != nil {
		return o, err
	}
	if client.IsDenied(tags) {
		return Observed{Denied: true}, nil
	}
	if value, told := client.Field(tags, private.TagStatus); told {
		if err := json.Unmarshal(value, &o.Status); err != nil {
			return Observed{}, err
		}
	}
	value, told := client.Field(tags, tag)
	if !told {
		return o, errors.New("the daemon does not observe groups")
	}
	var list []entry
	if err := json.Unmarshal(value, &list); err != nil {
		return Observed{}, err
	}
	o.Groups = map[string]*groups.Facts{}
	for _, e := range list {
		o.Groups[string(e.Group)] = &groups.Facts{Group: string(e.Group), Progress: e.Progress, Troubles: e.Troubles, WaitsFor: e.WaitsFor}
	}
	return o, nil
}
