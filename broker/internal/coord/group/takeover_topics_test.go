package group_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

func staticJoin(instance, assignor string, subscription kmsg.ConsumerMemberMetadata) *kmsg.JoinGroupRequest {
	req := joinRequest(name, "", 0)
	req.Version, req.InstanceID = 9, &instance
	req.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: assignor, Metadata: subscription.AppendTo(nil)}}
	return req
}

// reloaded returns a driver that has loaded the records of d.
func (d *driver) reloaded(t *testing.T) *driver {
	return d.loadInto(t, newDriver(group.Config{}))
}

func (d *driver) loadInto(t *testing.T, next *driver) *driver {
	for _, w := range d.writes {
		for _, r := range w.Records {
			wantErr(t, next.Load(r.Key, r.Value), nil)
		}
	}
	next.Loaded(next.now, func(string, time.Time) {})
	return next
}

func TestStaticRestartRebalancesOnlyForOtherTopics(t *testing.T) {
	type subscription = kmsg.ConsumerMemberMetadata
	many := make([]string, 20_000)
	for i := range many {
		many[i] = fmt.Sprint("t", i)
	}
	before := subscription{Topics: []string{topic, "u"}}
	for change, tt := range map[string]struct {
		before, after subscription
		rebalances    bool
	}{
		"added":       {before, subscription{Topics: []string{topic, "u", "v"}}, true},
		"removed":     {before, subscription{Topics: []string{topic}}, true},
		"replaced":    {before, subscription{Topics: []string{topic, "v"}}, true},
		"none left":   {before, subscription{}, true},
		"one of many": {subscription{Topics: many[:len(many)-1]}, subscription{Topics: many}, true},
		"nothing":     {before, before, false},
		"order":       {before, subscription{Topics: []string{"u", topic, "u"}}, false},
		"the rest": {before, subscription{Version: 3, Topics: before.Topics, UserData: []byte("x"), Generation: 7,
			OwnedPartitions: []kmsg.ConsumerMemberMetadataOwnedPartition{{Topic: topic, Partitions: []int32{0}}}}, false},
	} {
		for _, variant := range []string{"leader range", "follower range", "leader cooperative-sticky reloaded", "follower custom reloaded"} {
			t.Run(change+", "+variant, func(t *testing.T) {
				d, words := newDriver(group.Config{}), strings.Fields(variant)
				wantErr(t, d.join(staticJoin("leader", words[1], tt.before)), nil)
				wantErr(t, d.join(staticJoin("follower", words[1], tt.before)), nil)
				d.tick(0)
				wantErr(t, d.assign(1), nil)
				if len(words) > 2 {
					d = d.reloaded(t)
				}
				wantErr(t, d.join(staticJoin(words[0], words[1], tt.after)), nil)
				g, _ := d.Describe(name)
				if rebalances := g.State != "Stable"; rebalances != tt.rebalances || rebalances && !strings.HasSuffix(g.Reason, "restarted and changed its subscription, on host host") {
					t.Errorf("the group is %s: %s", g.State, g.Reason)
				}
			})
		}
		t.Run(change+", in a consumer group", func(t *testing.T) {
			d := newConsumerDriver(group.Config{}, 2)
			wantErr(t, d.beat("z"), nil)
			wantErr(t, d.join(staticJoin("one", "range", tt.before)), nil)
			was, _ := d.Describe(name)
			wantErr(t, d.join(staticJoin("one", "range", tt.after)), nil)
			if g, _ := d.Describe(name); (g.Generation > was.Generation) != tt.rebalances {
				t.Errorf("the epoch goes from %d to %d", was.Generation, g.Generation)
			}
		})
	}
}
