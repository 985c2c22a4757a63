package group_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/kafka/assignor"
)

// A consumerDriver is a driver with topics.
type consumerDriver struct {
	*driver
	topicID     uuid.UUID
	partitions  int32
	second      string // the name of a further topic, if not empty
	version     uint64
	recordBytes int
	interval    time.Duration     // of assignments
	software    string            // of all members
	silent      bool              // members do not say what they own
	regexes     map[string]string // by member
	epochs      map[string]int32
	told        map[string][]assignor.Partition
}

func newConsumerDriver(cfg group.Config, partitions int32) *consumerDriver {
	d := &consumerDriver{driver: &driver{now: start}, topicID: uuid.UUID{1}, partitions: partitions, version: 1, recordBytes: 1 << 20, epochs: map[string]int32{}, told: map[string][]assignor.Partition{}}
	d.Machine = group.New(cfg, group.Env{NewID: uuid.NewString, HasOffsets: func(string) bool { return false }, Memory: &d.memory,
		Settings: func(string) group.Settings {
			return group.Settings{SessionTimeout: time.Hour, HeartbeatInterval: time.Second, AssignmentInterval: d.interval}
		},
		Topic: func(name string) (assignor.Topic, bool) {
			switch name {
			case topic:
				return assignor.Topic{Name: topic, ID: d.topicID, Partitions: d.partitions}, true
			case d.second:
				return assignor.Topic{Name: name, ID: uuid.UUID{9}, Partitions: 2}, name != ""
			}
			return assignor.Topic{}, false
		},
		BackgroundFrom: 50, TopicsVersion: func() uint64 { return d.version }, MaxRecordBytes: func() int { return d.recordBytes }})
	return d
}

func (d *consumerDriver) grow(partitions int32) {
	d.partitions, d.version, d.now = partitions, d.version+1, d.now.Add(time.Second)
}

// beat sends a member's heartbeat, which reports its latest assignment as owned.
func (d *consumerDriver) beat(id string) error {
	req := &kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: name, MemberID: id, MemberEpoch: d.epochs[id], RebalanceTimeoutMillis: 600_000,
		SubscribedTopicNames: []string{topic}, SubscribedTopicRegex: new(d.regexes[id]), Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}
	for _, p := range d.told[id] {
		req.Topics = append(req.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: p.Topic, Partitions: []int32{p.Number}})
	}
	if d.silent {
		req.Topics = nil
	}
	h, err := group.Config{}.ParseHeartbeat(req, group.Client{ID: "c", Host: "/host", Software: d.software})
	if err != nil {
		return err
	}
	call := &group.Call{}
	d.carryOut(d.ConsumerHeartbeat(call, h, d.now))
	resp := call.Response.(*kmsg.ConsumerGroupHeartbeatResponse)
	if resp.ErrorCode != 0 {
		return fmt.Errorf("%s: %w", *resp.ErrorMessage, kerr.ErrorForCode(resp.ErrorCode))
	}
	if d.epochs[id] = resp.MemberEpoch; resp.Assignment != nil {
		d.told[id] = partitionsOf(resp.Assignment)
	}
	return nil
}

func (d *consumerDriver) leave(id string) error {
	d.epochs[id] = -1
	defer delete(d.epochs, id)
	defer delete(d.told, id)
	return d.beat(id)
}

func wantRefusal(t *testing.T, err error, code *kerr.Error, cause string) {
	t.Helper()
	if !errors.Is(err, code) || !strings.Contains(err.Error(), cause) {
		t.Fatalf("got %v, want %s with %q", err, code.Message, cause)
	}
}

// resolve answers a group's request for matches with so many topics for each expression.
func (d *consumerDriver) resolve(topics int) {
	r := d.resolution
	for range r.Regexes {
		names := []string{topic}
		for i := range topics - 1 {
			names = append(names, fmt.Sprintf("u%06d", i))
		}
		r.Matches = append(r.Matches, names)
	}
	d.carryOut(d.Resolved(name, r, d.now))
}
