package usage

import "github.com/twmb/franz-go/pkg/kmsg"

// since4 is the first version that Kafka 4 serves, where that is not 0. (Of Produce it
// names 0 in its ApiVersions, for the sake of one client library, and closes the connection
// on all below 3.)
var since4 = [kmsg.MaxKey + 1]int16{
	0:  3, // Produce
	1:  4, // Fetch
	2:  1, // ListOffsets
	8:  2, // OffsetCommit
	9:  1, // OffsetFetch
	19: 2, // CreateTopics
	20: 1, // DeleteTopics
	23: 2, // OffsetForLeaderEpoch
	27: 1, // WriteTxnMarkers
	29: 1, // DescribeAcls
	30: 1, // CreateAcls
	31: 1, // DeleteAcls
	32: 1, // DescribeConfigs
	34: 1, // AlterReplicaLogDirs
	35: 1, // DescribeLogDirs
	38: 1, // CreateDelegationToken
	39: 1, // RenewDelegationToken
	40: 1, // ExpireDelegationToken
	41: 1, // DescribeDelegationToken
	76: 1, // ShareGroupHeartbeat; 0 was that of a preview, as of those below
	77: 1, // ShareGroupDescribe
	78: 1, // ShareFetch
	79: 1, // ShareAcknowledge
}

// Refused tells whether Kafka 4 closes the connection of a client that sends this.
func Refused(key, version int16) bool { return version < since4[key] }
