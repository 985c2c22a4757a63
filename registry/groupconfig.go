package registry

import (
	"fmt"
	"strconv"
)

// GroupDualCommit is the setting of a group that has the daemons write what its
// consumers commit to one store into the other, too: true or false.
const GroupDualCommit = "offsets.dual.commit"

// GroupConfig is the value of /config/groups/<group>, settings in the form of those of
// topics. For example
//
//	{"version":1,"config":{"offsets.dual.commit":"true"}}
type GroupConfig = TopicConfig

// ParseGroupConfig reads a group's settings. What has no meaning for us is kept.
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

// DualCommit tells what settings say of GroupDualCommit.
func DualCommit(rec GroupConfig) bool {
	dual, err := strconv.ParseBool(rec.Config[GroupDualCommit])
	return err == nil && dual
}
