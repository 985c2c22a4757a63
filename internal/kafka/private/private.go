// Package private has the names and numbers to which Muster gives a meaning in Kafka's protocol:
// its tagged fields and its client ids.
//
// Daemons, members and tools of several releases run in one cluster, so no value may change.
package private

// The tagged fields of requests and responses. Kafka ignores them. The package that encodes a
// field describes it.
const (
	TagFence    = 10001 // OffsetCommit and OffsetFetch; see offsets.TagFence
	TagEcho     = 10002 // OffsetCommit; see offsets.TagEcho
	TagTimes    = 10003 // OffsetFetch; see offsets.TagTimes
	TagExpected = 10004 // OffsetCommit; see offsets.TagExpected
	TagOrigin   = 10005 // OffsetCommit; see api.Sender
	TagPeek     = 10006 // OffsetFetch; see client.TagPeek
	TagTopicID  = 10007 // OffsetFetch and ListOffsets; see client.SetTopicID
	TagUsage    = 10011 // ApiVersions; see usage.Tag
	TagObserved = 10012 // ApiVersions; see package watch
	TagStatus   = 10013 // ApiVersions, in the response to TagObserved; see package watch
	TagCheckup  = 10014 // ApiVersions; see package checkup
	TagDenied   = 10015 // ApiVersions and ListGroups, in the response; see client.SetDenied
	TagAgent    = 10016 // ApiVersions; see package agent
	TagWatched  = 10017 // ApiVersions; see package agent
	TagOldGroup = 10018 // ApiVersions; see survey.AskOwners
	TagDetails  = 10021 // ListGroups and DescribeGroups; see client.TagDetails
	TagHold     = 10022 // ListGroups, DescribeGroups and LeaveGroup; see client.TagHold
	TagKafka    = 10031 // Metadata; see package upstreaminfo
	TagProducer = 10032 // Metadata; see upstreaminfo.Producer
	TagNumber   = 10041 // AddPartitionsToTxn and WriteTxnMarkers; see client.SetTransactionNumber
)

// The tagged fields of a group's record in OffsetsTopic; see package grouprecord.
// Records and requests number their fields separately.
const (
	TagEmptySince = 10021
	TagMixed      = 10022
)

// The client ids by which a daemon recognizes Muster's own clients.
const (
	ClientAgent    = "muster-agent"   // an agent's requests to a daemon
	ClientConsumer = "muster"         // a member's requests to its coordinator
	ClientDaemon   = "muster-daemon"  // a daemon that forwards a request to the coordinator
	ClientMigrate  = "muster-migrate" // a migration
	ClientOffsets  = "muster-offsets" // the other commands that read or change groups and offsets
)

// ClientProduce is the client id of muster produce, which daemons treat like any other client.
const ClientProduce = "muster-produce"
