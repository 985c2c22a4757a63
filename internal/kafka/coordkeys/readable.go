package coordkeys

import (
	"encoding/binary"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Readable returns the value of a key for people: as JSON if it is a coordinator's record, without
// secrets if it belongs to package access, and otherwise unchanged. What cannot be decoded within a
// coordinator's record is in base64.
func Readable(root registry.Root, kv registry.KV) []byte {
	if public, ok := access.Redact(kv); ok {
		return public
	}
	if !strings.HasPrefix(kv.Key, root.Coordination()) {
		return kv.Value
	}
	r, err := Decode(kv)
	if err != nil {
		return kv.Value
	}
	out := recordJSON{Offset: r.Offset, Epoch: r.Epoch, Time: timeText(r.Time)}
	for _, read := range []func(Record) (key, value any){readOffset, readGroup, readConsumer, readTransaction, readPending} {
		out.Key, out.Value = read(r)
		if out.Key != nil {
			break
		}
	}
	if out.Key == nil {
		out.RawKey = r.Key
	}
	if out.Value == nil {
		out.RawValue = r.Value
	}
	text, err := registry.Encode(out)
	if err != nil {
		return kv.Value
	}
	return text
}

type recordJSON struct {
	Offset   int64  `json:"offset"`
	Epoch    int32  `json:"epoch"`
	Time     string `json:"time,omitempty"`
	Key      any    `json:"key,omitempty"`
	RawKey   []byte `json:"key_base64,omitempty"`
	Value    any    `json:"value,omitempty"`
	RawValue []byte `json:"value_base64,omitempty"`
}

type keyJSON struct {
	Group     string `json:"group"`
	Topic     string `json:"topic,omitempty"`
	Partition *int32 `json:"partition,omitempty"`
	Member    string `json:"member,omitempty"`
	Regex     string `json:"regex,omitempty"`
}

type offsetJSON struct {
	Offset      int64  `json:"offset"`
	LeaderEpoch int32  `json:"leader_epoch"`
	Metadata    string `json:"metadata"`
	Committed   string `json:"committed,omitempty"`
	Expires     string `json:"expires,omitempty"`
	TopicID     string `json:"topic_id,omitempty"`
}

type groupJSON struct {
	ProtocolType string       `json:"protocol_type"`
	Generation   int32        `json:"generation"`
	Protocol     *string      `json:"protocol"`
	Leader       *string      `json:"leader"`
	Since        string       `json:"since,omitempty"`
	Members      []memberJSON `json:"members"`
}

type memberJSON struct {
	ID                 string             `json:"member"`
	Instance           *string            `json:"instance,omitempty"`
	Client             string             `json:"client"`
	Host               string             `json:"host"`
	SessionTimeoutMs   int32              `json:"session_timeout_ms"`
	RebalanceTimeoutMs int32              `json:"rebalance_timeout_ms"`
	Subscription       []string           `json:"subscription,omitempty"`
	RawSubscription    []byte             `json:"subscription_base64,omitempty"`
	Assignment         map[string][]int32 `json:"assignment,omitempty"`
	RawAssignment      []byte             `json:"assignment_base64,omitempty"`
}

// timeText returns "" for the negative times that stand for none.
func timeText(ms int64) string {
	if ms < 0 {
		return ""
	}
	return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z")
}

// readOffset and readGroup return nil for the part that is not of their kind.
func readOffset(r Record) (key, value any) {
	k, err := offsets.ReadKey(r.Key)
	if err != nil {
		return nil, nil
	}
	key = keyJSON{Group: k.Group, Topic: k.Topic, Partition: &k.Partition}
	v, err := offsets.ReadValue(r.Value)
	if err != nil {
		return key, nil
	}
	return key, readableOffset(v)
}

func readableOffset(v offsets.Value) offsetJSON {
	out := offsetJSON{Offset: v.Offset, LeaderEpoch: v.LeaderEpoch, Metadata: v.Metadata, Committed: timeText(v.Timestamp), Expires: timeText(v.Expiry)}
	if v.TopicID != [16]byte{} {
		out.TopicID = v.TopicID.String()
	}
	return out
}

func readGroup(r Record) (key, value any) {
	var k kmsg.GroupMetadataKey
	if k.ReadFrom(r.Key) != nil || k.Version != keyGroup {
		return nil, nil
	}
	key = keyJSON{Group: k.Group}
	const newest = 4
	var v kmsg.GroupMetadataValue
	if len(r.Value) < 2 || binary.BigEndian.Uint16(r.Value) > newest || v.ReadFrom(r.Value) != nil {
		return key, nil
	}
	out := groupJSON{ProtocolType: v.ProtocolType, Generation: v.Generation, Protocol: v.Protocol, Leader: v.Leader, Members: []memberJSON{}}
	if v.Version >= 2 {
		out.Since = timeText(v.CurrentStateTimestamp)
	}
	for _, m := range v.Members {
		out.Members = append(out.Members, readMember(m, v.ProtocolType == "consumer"))
	}
	return key, out
}

func readMember(m kmsg.GroupMetadataValueMember, consumer bool) memberJSON {
	out := memberJSON{ID: m.MemberID, Instance: m.InstanceID, Client: m.ClientID, Host: m.ClientHost,
		SessionTimeoutMs: m.SessionTimeoutMillis, RebalanceTimeoutMs: m.RebalanceTimeoutMillis,
		RawSubscription: m.Subscription, RawAssignment: m.Assignment}
	if subscription, err := consumerproto.ParseSubscription(m.Subscription); consumer && err == nil {
		out.Subscription, out.RawSubscription = subscription.Topics, nil
	}
	if assignment, err := consumerproto.ParseAssignment(m.Assignment); consumer && err == nil {
		out.Assignment, out.RawAssignment = map[string][]int32{}, nil
		for _, t := range assignment.Topics {
			out.Assignment[t.Topic] = append(out.Assignment[t.Topic], t.Partitions...)
		}
	}
	return out
}
