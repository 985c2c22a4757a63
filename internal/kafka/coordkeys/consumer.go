package coordkeys

import (
	"strconv"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// consumerName returns what follows <group>/consumer/ or <group>/share/ in the name of a record.
func consumerName(k grouprecord.Key) string {
	switch k.Type {
	case grouprecord.TypeGroup, grouprecord.TypeShareGroup:
		return "group"
	case grouprecord.TypeTopics, grouprecord.TypeShareTopics:
		return "topics"
	case grouprecord.TypeTarget, grouprecord.TypeShareTarget:
		return "target"
	case grouprecord.TypeMember, grouprecord.TypeShareMember:
		return "members/" + escape(k.Name) + "/subscription"
	case grouprecord.TypeMemberTarget, grouprecord.TypeShareMemberTarget:
		return "members/" + escape(k.Name) + "/target"
	case grouprecord.TypeCurrent, grouprecord.TypeShareCurrent:
		return "members/" + escape(k.Name) + "/current"
	default: // DecodeKey knows no other
		return "regexes/" + escape(k.Name)
	}
}

type consumerGroupJSON struct {
	Epoch        int32  `json:"group_epoch"`
	MetadataHash int64  `json:"metadata_hash,string,omitempty"` // only Kafka writes it; too large for a float
	EmptySince   string `json:"empty_since,omitempty"`
}

type targetJSON struct {
	Epoch    int32  `json:"assignment_epoch"`
	Computed string `json:"computed,omitempty"`
}

type subscriptionJSON struct {
	Instance           *string      `json:"instance,omitempty"`
	Rack               *string      `json:"rack,omitempty"`
	Client             string       `json:"client"`
	Host               string       `json:"host"`
	Topics             []string     `json:"subscription,omitempty"`
	Regex              *string      `json:"regex,omitempty"`
	RebalanceTimeoutMs int32        `json:"rebalance_timeout_ms"`
	Assignor           *string      `json:"assignor,omitempty"`
	Classic            *classicJSON `json:"classic,omitempty"`
}

type classicJSON struct {
	SessionTimeoutMs int32    `json:"session_timeout_ms"`
	Protocols        []string `json:"protocols"`
}

type topicJSON struct {
	ID         uuid.UUID `json:"topic_id"`
	Partitions []int32   `json:"partitions"`
	Epochs     []int32   `json:"assigned_at_epochs,omitempty"`
}

type memberTargetJSON struct {
	Target []topicJSON `json:"target"`
}

type currentJSON struct {
	Epoch         int32       `json:"member_epoch"`
	PreviousEpoch int32       `json:"previous_epoch"`
	State         string      `json:"state"`
	Assigned      []topicJSON `json:"assigned"`
	Revoking      []topicJSON `json:"revoking"`
}

type regexJSON struct {
	Topics   []string `json:"topics"`
	Version  int64    `json:"topics_version"`
	Resolved string   `json:"resolved,omitempty"`
}

// readConsumer is readOffset for the records of consumer groups and share groups.
func readConsumer(r Record) (key, value any) {
	k, err := grouprecord.DecodeKey(r.Key)
	if err != nil {
		return nil, nil
	}
	key = keyJSON{Group: k.Group, Member: k.Name}
	if k.Type == grouprecord.TypeRegex {
		key = keyJSON{Group: k.Group, Regex: k.Name}
	}
	v, _ := grouprecord.Decode(k.Type, r.Value) // nil is shown in base64
	switch v := v.(type) {
	case *grouprecord.Group:
		value = consumerGroupJSON{v.Epoch, v.MetadataHash, knownTime(v.EmptySince)}
	case *grouprecord.Target:
		value = targetJSON{v.Epoch, knownTime(v.Time)}
	case *grouprecord.Member:
		value = subscriptionJSON{v.Instance, v.Rack, v.ClientID, v.Host, v.Topics, v.Regex, v.RebalanceTimeoutMs, v.Assignor, readClassic(v.Classic)}
	case *grouprecord.MemberTarget:
		value = memberTargetJSON{readTopics(v.Topics)}
	case *grouprecord.Current:
		value = currentJSON{v.Epoch, v.PreviousEpoch, stateText(v.State), readTopics(v.Assigned), readTopics(v.Revoking)}
	case *grouprecord.ShareGroup:
		value = consumerGroupJSON{Epoch: v.Epoch, MetadataHash: v.MetadataHash}
	case *grouprecord.ShareMember:
		value = shareMemberJSON(*v)
	case *grouprecord.ShareCurrent:
		value = shareCurrentJSON{v.Epoch, v.PreviousEpoch, readTopics(v.Assigned)}
	case *grouprecord.ShareTopics:
		value = shareTopicsJSON{readShareTopics(v.Initializing), readShareTopics(v.Initialized), readShareTopics(v.Deleting), v.StateEpoch}
	case *grouprecord.Regex:
		value = regexJSON{append([]string{}, v.Topics...), v.Version, knownTime(v.Time)}
	}
	return key, value
}

// knownTime is timeText for records in which 0 stands for none.
func knownTime(ms int64) string {
	if ms == 0 {
		return ""
	}
	return timeText(ms)
}

func readClassic(c *grouprecord.Classic) *classicJSON {
	if c == nil {
		return nil
	}
	out := &classicJSON{c.SessionTimeoutMs, []string{}}
	for _, p := range c.Protocols {
		out.Protocols = append(out.Protocols, p.Name)
	}
	return out
}

func readTopics(topics []grouprecord.Topic) []topicJSON {
	out := make([]topicJSON, len(topics))
	for i, t := range topics {
		out[i] = topicJSON(t)
	}
	return out
}

func stateText(s grouprecord.State) string {
	switch s {
	case grouprecord.Stable:
		return "stable"
	case grouprecord.Unrevoked:
		return "unrevoked"
	case grouprecord.Unreleased:
		return "unreleased"
	}
	return strconv.Itoa(int(s))
}
