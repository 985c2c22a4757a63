package broker

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/scenario"
	"github.com/muster-io/muster/internal/testkit/soak"
)

const (
	disconnectGrace = 1500 * time.Millisecond
	flockInterval   = 5 * time.Second
)

// A flock is three members of one kind of group. The first is static, unless they share.
type flock struct {
	broker  scenario.Broker
	kind    string
	members []*classicClient
}

func newFlock(t *testing.T, br scenario.Broker, kind string) flock {
	f := flock{broker: br, kind: kind}
	for i := range 3 {
		f.members = append(f.members, newClassicClient(t, br, fmt.Sprint(kind, i), "test", "range"))
	}
	f.members[0].join.Version, f.members[0].join.InstanceID = 5, new("one")
	if kind == "classic" {
		formGroup(f.members...)
	}
	return f
}

// beat sends heartbeats, which must succeed, and waits for the interval.
func (f flock) beat(members []*classicClient) {
	for _, c := range members {
		switch f.kind {
		case "classic":
			c.sendBeat()
			c.expectBeat(0, nil)
		case "consumer":
			req := c.heartbeat()
			req.InstanceID = c.join.InstanceID
			c.send(req)
			c.accept(0)
		default:
			resp := c.ask(&kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "g", MemberID: c.id, MemberEpoch: c.epoch,
				SubscribedTopicNames: []string{"orders"}}).(*kmsg.ShareGroupHeartbeatResponse)
			if c.epoch = resp.MemberEpoch; resp.ErrorCode != 0 {
				c.t.Fatalf("%s gets %v", c.id, kerr.ErrorForCode(resp.ErrorCode))
			}
		}
	}
	time.Sleep(flockInterval)
}

// disturb makes something happen that must remove no member.
func (f flock) disturb(t *testing.T, event int, random *rand.Rand) {
	cut, rounds := f.members[1:2], 1+random.IntN(6)
	switch event {
	case 0: // a member is back in time
		cut[0].conn.Close()
		time.Sleep(time.Duration(random.Int64N(int64(disconnectGrace))))
		rounds = 0
	case 1: // a proxy ends, with two members or all
		cut = f.members[random.IntN(2):]
		for _, c := range cut {
			c.conn.Close()
			time.Sleep(time.Duration(random.IntN(300)) * time.Millisecond)
		}
	case 2: // the daemon closes a connection
		_, _ = cut[0].conn.Write([]byte{255, 255, 255, 255})
		<-cut[0].frames
		cut[0].conn.Close()
	case 3:
		cut = f.members
		if err := f.broker.Restart(); err != nil {
			t.Fatal(err)
		}
	case 4: // the static member
		if f.kind == "share" {
			return
		}
		cut = f.members[:1]
		cut[0].conn.Close()
	case 5: // a member closes a connection that it no longer uses
		old := cut[0].conn
		cut[0].reconnect(f.broker, "test")
		f.beat(f.members)
		old.Close()
	}
	time.Sleep(time.Duration(rounds) * flockInterval)
	for _, c := range cut {
		c.reconnect(f.broker, "test")
	}
}

func TestOnlyAMemberThatHangsUpAloneIsRemoved(t *testing.T) {
	cfg := configWith(func(c *Config) {
		c.GroupDisconnectGrace = disconnectGrace
		c.GroupConsumerRebalanceHeartbeatInterval, c.GroupConsumerHeartbeatHold = 0, 0
	})
	random := rand.New(rand.NewPCG(soak.Seed(t), 0))
	for round := range soak.Rounds(3, 150) {
		withGroups(t, cfg, func(t *testing.T, br scenario.Broker, admin *groupClient) {
			f := newFlock(t, br, []string{"classic", "consumer", "share"}[round%3])
			for _, event := range random.Perm(6) {
				f.beat(f.members)
				f.beat(f.members)
				t.Log(f.kind, "event", event)
				f.disturb(t, event, random)
			}
			// A new coordinator forgets the long pauses.
			f.beat(f.members)
			f.disturb(t, 3, random)
			f.beat(f.members)
			f.beat(f.members)
			f.members[2].conn.Close()
			time.Sleep(disconnectGrace + 100*time.Millisecond)
			admin.reconnect(br, "test")
			if n := admin.countMembers(); n != 2 {
				t.Errorf("the %s group has %d members after one of three has died", f.kind, n)
			}
		})
	}
}

func TestLoneMemberThatHangsUpStaysUntilAnotherJoins(t *testing.T) {
	for value, want := range map[string]struct {
		err     error
		members int
	}{"1500": {nil, 1}, "0": {nil, 2}, "-1": {kerr.InvalidConfig, 2}} {
		withGroups(t, DefaultConfig(), func(t *testing.T, br scenario.Broker, admin *groupClient) {
			resp := admin.ask(&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeGroupConfig,
				ResourceName: "g", Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "disconnect.grace.ms", Value: &value}}}}})
			err := kerr.ErrorForCode(resp.(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode)
			a, b := newClassicClient(t, br, "a", "test", "range"), newClassicClient(t, br, "b", "test", "range")
			formGroup(a)
			a.conn.Close()
			time.Sleep(20 * time.Second)
			alone := admin.countMembers()
			b.send(&b.join)
			time.Sleep(disconnectGrace + 100*time.Millisecond)
			if n := admin.countMembers(); err != want.err || alone != 1 || n != want.members {
				t.Errorf("grace %s: error %v, %d members and then %d; want %+v", value, err, alone, n, want)
			}
		})
	}
}
