// Package backupinfo counts what the keys of a backup describe.
package backupinfo

import (
	"strings"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
)

// Contents is what a backup has. The zero value has nothing.
type Contents struct {
	ClusterID       string
	Topics          int // without the internal ones
	RegistryOffsets int
	TopicOffsets    int // those of __consumer_offsets in etcd
	Users           int
	ACLs            int
}

// Add counts a persistent key. If the key is an offset, Add returns the name of its group.
func (c *Contents) Add(root registry.Root, kv registry.KV) (group string) {
	if rest, ok := strings.CutPrefix(kv.Key, root.Coordination()+registry.OffsetsTopic+"/"); ok {
		parts := strings.SplitN(rest, "/", 4) // partition, group, kind, name; see package coordkeys
		if len(parts) < 4 || parts[2] != "offsets" {
			return ""
		}
		c.TopicOffsets++
		if name, err := registry.UnescapeName(parts[1]); err == nil {
			return name
		}
		return parts[1] // Kafka allows names that the registry does not
	}
	switch at := root.Locate(kv.Key); {
	case at.Kind == registry.KindOffset:
		c.RegistryOffsets++
		return at.Group
	case at.Kind == registry.KindTopic && !registry.InternalTopic(at.Topic) && at.Topic != registry.ShareStateTopic:
		c.Topics++
	case at.Kind == registry.KindClusterID:
		c.ClusterID = string(kv.Value)
	case strings.HasPrefix(kv.Key, access.UsersPrefix(root)):
		c.Users++
	case strings.HasPrefix(kv.Key, access.ACLsPrefix(root)):
		c.ACLs++
	}
	return ""
}

// Offsets returns the number of offsets in both stores.
func (c *Contents) Offsets() int { return c.RegistryOffsets + c.TopicOffsets }
