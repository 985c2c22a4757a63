package offsetsource

import (
	"fmt"
	"testing"

	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

func TestBackupGivesAnOffsetTheEpochThatCounts(t *testing.T) {
	id := uuid.UUID{1}
	for value, counts := range map[string]bool{
		fmt.Sprint("7 2 ", id):           true,
		fmt.Sprint("6 2 ", id):           false,
		fmt.Sprint("7 2 ", uuid.UUID{2}): false,
	} {
		b := parseBackup("", []registry.KV{
			{Key: "/brokers/topics/t", Value: fmt.Appendf(nil, `{"version":1,"partitions":{"0":[1]},"topic_id":%q}`, id)},
			{Key: "/consumers/g/epochs/t/1-0", Value: []byte(value)},
			{Key: "/consumers/g/offsets/t/1-0", Value: []byte("7")},
		}, []string{"g"})
		lines := b.linesOf("g")
		if len(lines) != 1 || counts != (lines[0].Epoch != nil) || counts && (*lines[0].Epoch != 2 || lines[0].TopicID != id) {
			t.Errorf("with the epoch %q the backup has %#v; errors: %v", value, lines, b.bad)
		}
	}
}
