package zkkeys

import (
	"strings"

	"github.com/muster-io/muster/registry"
)

// ReservedPart returns the first element of key below the root if only Muster writes there, or else "".
func ReservedPart(root registry.Root, key string) string {
	switch part, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(key, string(root)), "/"), "/"); part {
	case "admin", "brokers", "cluster", "config", "coordination", "producer_ids", "restoring", "zookeeper":
		return part
	}
	return ""
}
