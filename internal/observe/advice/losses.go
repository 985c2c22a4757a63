package advice

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
)

// ResetToEarliest returns the command with which a group reads all that the logs of some partitions still
// have. It names each partition, because the others would repeat their records. It is "" for none.
func (c Commands) ResetToEarliest(group string, partitions map[string][]int32) string {
	if len(partitions) == 0 {
		return ""
	}
	flags := ""
	for _, topic := range slices.Sorted(maps.Keys(partitions)) {
		var numbers []string
		for _, number := range partitions[topic] {
			numbers = append(numbers, fmt.Sprint(number))
		}
		flags += " --topic " + safetext.ShellWord(topic+":"+strings.Join(numbers, ","))
	}
	c.flags = flags + " --to-earliest --execute" + c.flags
	return c.On("offsets reset", group)
}
