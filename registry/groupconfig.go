package registry

import (
	"fmt"
	"strconv"
)

// GroupDualCommit is a boolean setting of a group. If it is true, the daemons write each
// commit of the group's clients to both the registry and the offsets topic.
const GroupDualCommit = "offsets.dual.commit"

// GroupConfig is the value of /config/groups/<group>. It holds a group's settings in the same
// format as a topic's, for example
//
//	{"version":1,"config":{"offsets.dual.commit":"true"}}
type GroupConfig = TopicConfig

// ParseGroupConfig parses a group's settings. It keeps settings that it does not know.
func ParseGroupConfig(kv KV) (GroupConfig, error) {
	rec, err := ParseTopicConfig(kv)
	if err != nil {
		return rec, err
	}
	if text, ok := rec.Config[GroupDualCommit]; ok {
		if _, err := strconv.ParseBool(text); err != nil {
			return rec, fmt.Errorf("settings %s: %w: %s %q: want true or false", kv.Key, ErrRecord, GroupDualCommit, excerpt([]byte(text)))
		}
	}
	return rec, nil
}

// DualCommit reports whether rec sets [GroupDualCommit] to true.
func DualCommit(rec GroupConfig) bool {
	dual, err := strconv.ParseBool(rec.Config[GroupDualCommit])
	return err == nil && dual
}
