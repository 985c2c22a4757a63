package keys

import (
	"fmt"
	"time"

	"github.com/muster-io/muster/registry"
)

// AutomaticMigration returns the migration record by which a coordinator declares that
// a Kafka group keeps its offsets in the topic.
func AutomaticMigration(now time.Time) []byte {
	return fmt.Appendf(nil, `{"version":1,"phase":"topic","from":"registry","timestamp":"%d","automatic":true}`, now.UnixMilli())
}

// ProtocolValue returns the value of the protocol key, which is the same for all Kafka groups.
func ProtocolValue() []byte { return []byte(`{"version":1,"type":"` + registry.ProtocolClassic + `"}`) }
