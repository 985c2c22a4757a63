package advice

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
)

// ResetToEarliest returns the command with which a group reads all that the logs of some partitions still
// have. It names each partition, because the others would repeat their records. It is "" for none.
func (c Commands) ResetToEarliest(group string, partitions map[string][]int32) string {
	return c.ResetAfterLoss(group, partitions, nil)
}

// maxResets is how many commands ResetAfterLoss joins. The next report names the remaining partitions.
const maxResets = 10

// ResetAfterLoss is like ResetToEarliest, but a partition whose records are lost only from some offset goes back to that
// offset, which ends has. Each such offset takes a command of its own.
func (c Commands) ResetAfterLoss(group string, partitions map[string][]int32, ends map[string]map[int32]int64) string {
	byEnd := map[int64]map[string][]int32{}
	for topic, numbers := range partitions {
		for _, number := range numbers {
			end := ends[topic][number]
			if byEnd[end] == nil {
				byEnd[end] = map[string][]int32{}
			}
			byEnd[end][topic] = append(byEnd[end][topic], number)
		}
	}
	var commands []string
	for _, end := range slices.Sorted(maps.Keys(byEnd)) {
		if command := c.resetTo(group, byEnd[end], end); command != "" && len(commands) < maxResets {
			commands = append(commands, command)
		}
	}
	return strings.Join(commands, " && ")
}

func (c Commands) resetTo(group string, partitions map[string][]int32, end int64) string {
	flags := ""
	for _, topic := range slices.Sorted(maps.Keys(partitions)) {
		var numbers []string
		for _, number := range partitions[topic] {
			numbers = append(numbers, fmt.Sprint(number))
		}
		flags += " --topic " + safetext.ShellWord(topic+":"+strings.Join(numbers, ","))
	}
	c.flags = flags + " " + keys.ResetFlag(end) + " --execute" + c.flags
	return c.On("offsets reset", group)
}
