package coordkeys

import (
	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

type shareMemberJSON struct {
	Rack     *string  `json:"rack,omitempty"`
	ClientID string   `json:"client"`
	Host     string   `json:"host"`
	Topics   []string `json:"subscription,omitempty"`
}

type shareCurrentJSON struct {
	Epoch         int32       `json:"member_epoch"`
	PreviousEpoch int32       `json:"previous_epoch"`
	Assigned      []topicJSON `json:"assigned"`
}

type shareTopicsJSON struct {
	Initializing []shareTopicJSON `json:"initializing"`
	Initialized  []shareTopicJSON `json:"initialized"`
	Deleting     []shareTopicJSON `json:"deleting"`
	StateEpoch   int64            `json:"state_epoch,omitempty"`
}

type shareTopicJSON struct {
	ID         uuid.UUID `json:"topic_id"`
	Name       string    `json:"topic"`
	Partitions []int32   `json:"partitions,omitempty"`
	FirstSize  int64     `json:"first_size,omitempty"`
}

func readShareTopics(topics []grouprecord.ShareTopic) []shareTopicJSON {
	out := make([]shareTopicJSON, len(topics))
	for i, t := range topics {
		out[i] = shareTopicJSON(t)
	}
	return out
}
