package upstreaminfo

import (
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
)

// The oldest versions of Fetch and Metadata that a daemon can use. Both came with Kafka 2.8 or before.
const (
	MinFetch    = 12 // it has the flexible encoding, which the daemon decodes itself
	MinMetadata = 10 // it has topic ids
)

// needed has the requests that a daemon sends by itself. A request that it only sends for a command is
// missing here, because that command shows the error.
var needed = []struct {
	key     kmsg.Key
	version int16
}{
	{kmsg.Produce, client.MinRawProduce},
	{kmsg.Fetch, MinFetch},
	{kmsg.Metadata, MinMetadata},
	{kmsg.ListOffsets, 2}, // it has the isolation level
	{kmsg.InitProducerID, 0},
	{kmsg.DescribeConfigs, 0},
	{kmsg.FindCoordinator, 0},
	{kmsg.OffsetFetch, 2}, // it can ask for all offsets
	{kmsg.ListGroups, 4},  // it has the states of the groups
	// These versions have the instance id, by which one daemon takes a hold over from another.
	{kmsg.JoinGroup, 5},
	{kmsg.SyncGroup, 3},
	{kmsg.Heartbeat, 3},
	{kmsg.LeaveGroup, 3},
	{kmsg.OffsetCommit, 7},
	{kmsg.DescribeGroups, 4},
}

// A VersionError names the requests that a broker does not serve in a version that the daemons can use.
type VersionError struct{ requests []string }

func (e *VersionError) Error() string {
	return "it lacks request versions that Muster needs: " + strings.Join(e.requests, ", ")
}

// CheckVersions returns a *VersionError unless a broker serves all that a daemon needs. If keys are
// given, only those requests count. supports reports whether the broker serves a version or a later one.
func CheckVersions(supports func(kmsg.Key, int16) bool, keys ...kmsg.Key) error {
	var lacking []string
	for _, n := range needed {
		counts := len(keys) == 0 || slices.Contains(keys, n.key)
		if counts && !supports(n.key, n.version) {
			lacking = append(lacking, fmt.Sprintf("%s %d", n.key.Name(), n.version))
		}
	}
	if lacking == nil {
		return nil
	}
	return &VersionError{lacking}
}
