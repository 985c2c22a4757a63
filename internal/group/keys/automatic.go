package keys

import (
	"fmt"
	"time"
)

// AutomaticMigration returns the migration record by which a coordinator declares that
// a Kafka group keeps its offsets in the topic.
func AutomaticMigration(now time.Time) []byte {
	return fmt.Appendf(nil, `{"version":1,"phase":"topic","from":"registry","timestamp":"%d","automatic":true}`, now.UnixMilli())
}
