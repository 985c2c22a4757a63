package usage

import (
	"encoding/json"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// Tag is a private tagged field of ApiVersions, from version 3 on: empty in a request, it
// asks for the table; in the answer it holds the Report as JSON. Kafka ignores it.
const Tag = private.TagUsage

// Ask puts the question into the tags of a request.
func Ask(tags *kmsg.Tags) { tags.Set(Tag, []byte{}) }

// Asked tells whether it is there.
func Asked(tags *kmsg.Tags) bool { return kafkaclient.HasField(tags, Tag) }

// answer is a Report with the field that no command prints.
type answer struct {
	Report
	Latest map[string]Latest `json:"latest,omitzero"`
}

// Tell puts the answer into the tags of a response.
func (r Report) Tell(tags *kmsg.Tags) error {
	b, err := json.Marshal(answer{r, r.Latest})
	if err != nil {
		return fmt.Errorf("write the table of clients: %w", err)
	}
	tags.Set(Tag, b)
	return nil
}

// Told reads the answer; ok is false if there is none.
func Told(tags *kmsg.Tags) (r Report, ok bool, err error) {
	b, ok := kafkaclient.Field(tags, Tag)
	if !ok {
		return r, false, nil
	}
	var a answer
	if err := json.Unmarshal(b, &a); err != nil {
		return r, true, fmt.Errorf("read the table of clients: %w", err)
	}
	a.Report.Latest = a.Latest
	return a.Report, true, nil
}
