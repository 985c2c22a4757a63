// Package reqtest has an example of each served request, with the rights that it needs.
package reqtest

import (
	"encoding/binary"
	"hash/crc32"
	"reflect"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets"
)

// A Target is what a request is about.
type Target struct {
	Topic, Group string
	ID           [16]byte // of Topic
}

// A Need is a right on the Target's topic or group, on the cluster, or on the transactional id
// that has the group's name.
type Need struct {
	Operation access.Operation
	Type      access.ResourceType
}

// ACL returns the ACL that gives everybody the right.
func (n Need) ACL(at Target) access.ACL {
	a := access.ACL{Principal: access.Everybody, Host: access.Wildcard, Operation: n.Operation, Resource: access.Cluster()}
	switch n.Type {
	case access.TypeTopic:
		a.Resource = access.Topic(at.Topic)
	case access.TypeGroup:
		a.Resource = access.Group(at.Group)
	case access.TypeTransactionalID:
		a.Resource = access.TransactionalID(at.Group)
	}
	return a
}

// An Example is one use of a request.
type Example struct {
	Key   kmsg.Key
	Use   string // empty for the usual one
	From  int16  // the first version that has it
	Until int16  // the last one, unless it is 0
	Needs []Need
	// Omits says that the lack of the last right is no error: the answer lacks the name, or the field Tag.
	Omits   bool
	Tag     uint32 // a private field to ask with
	Private bool   // Kafka does not have this use
	Behind  bool   // only --kafka has it
	OnDisk  bool   // --kafka does not have it
	Creates bool   // it is about a topic that does not exist
	edit    func(kmsg.Request, Target)
}

func (e Example) String() string { return strings.TrimSpace(e.Key.Name() + " " + e.Use) }

// Has reports whether a version of the request has this use.
func (e Example) Has(version int16) bool {
	return version >= e.From && (e.Until == 0 || version <= e.Until)
}

// Versions returns those of the served versions that have this use.
func (e Example) Versions(served map[kmsg.Key][]int16) []int16 {
	return slices.DeleteFunc(slices.Clone(served[e.Key]), func(v int16) bool { return !e.Has(v) })
}

func edit[R kmsg.Request](f func(R, Target)) func(kmsg.Request, Target) {
	return func(r kmsg.Request, at Target) { f(r.(R), at) }
}

func topic(op access.Operation) Need   { return Need{op, access.TypeTopic} }
func group(op access.Operation) Need   { return Need{op, access.TypeGroup} }
func cluster(op access.Operation) Need { return Need{op, access.TypeCluster} }

// All returns the examples. Those that delete or create their target come last.
func All() []Example {
	return slices.Concat(ofCluster(), ofReplicas(), ofSettings(), ofTransactions(), ofShareDelivery(), ofGroups(), ofTopics())
}

func ofCluster() []Example {
	describe, alter := []Need{cluster(access.Describe)}, []Need{cluster(access.Alter)}
	noTopics := edit(func(r *kmsg.MetadataRequest, _ Target) { r.Topics = r.Topics[:0] })
	return []Example{
		{Key: kmsg.SASLHandshake}, {Key: kmsg.SASLAuthenticate}, {Key: kmsg.ApiVersions}, {Key: kmsg.DescribeCluster},
		{Key: kmsg.ApiVersions, Use: "usage", From: 3, Needs: describe, Omits: true, Tag: private.TagUsage, Private: true},
		{Key: kmsg.ApiVersions, Use: "observed", From: 3, Needs: describe, Omits: true, Tag: private.TagObserved, Private: true},
		{Key: kmsg.ApiVersions, Use: "old group", From: 3, Needs: describe, Omits: true, Tag: private.TagOldGroup, Private: true},
		{Key: kmsg.Metadata, Use: "report", From: 9, Needs: describe, Omits: true, Tag: private.TagKafka, Private: true, Behind: true, edit: noTopics},
		{Key: kmsg.InitProducerID, Needs: []Need{cluster(access.IdempotentWrite)}},
		{Key: kmsg.DescribeLogDirs, Needs: describe},
		{Key: kmsg.DescribeClientQuotas, Needs: []Need{cluster(access.DescribeConfigs)}},
		{Key: kmsg.AlterClientQuotas, Needs: []Need{cluster(access.AlterConfigs)}, edit: edit(func(r *kmsg.AlterClientQuotasRequest, _ Target) {
			r.Entries = []kmsg.AlterClientQuotasRequestEntry{{Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user", Name: new("other")}},
				Ops: []kmsg.AlterClientQuotasRequestEntryOp{{Key: "producer_byte_rate", Remove: true}}}}
		})},
		{Key: kmsg.CreateDelegationToken}, {Key: kmsg.RenewDelegationToken}, {Key: kmsg.ExpireDelegationToken}, {Key: kmsg.DescribeDelegationToken},
		{Key: kmsg.ListConfigResources, Needs: []Need{cluster(access.DescribeConfigs)}},
		{Key: kmsg.DescribeACLs, Needs: describe, edit: edit(func(r *kmsg.DescribeACLsRequest, _ Target) {
			r.ResourceType, r.Operation, r.PermissionType = kmsg.ACLResourceTypeAny, kmsg.ACLOperationAny, kmsg.ACLPermissionTypeAny
		})},
		{Key: kmsg.CreateACLs, Needs: alter, edit: edit(func(r *kmsg.CreateACLsRequest, at Target) {
			r.Creations = append(r.Creations, Creation(access.ACL{Principal: "User:other", Host: "*", Operation: access.All, Resource: access.Topic(at.Topic)}))
		})},
		{Key: kmsg.DeleteACLs, Needs: alter, edit: edit(func(r *kmsg.DeleteACLsRequest, _ Target) {
			r.Filters = append(r.Filters, AnyACL())
			r.Filters[0].Principal = new("User:other")
		})},
		{Key: kmsg.DescribeUserSCRAMCredentials, Needs: describe, edit: edit(func(r *kmsg.DescribeUserSCRAMCredentialsRequest, _ Target) {
			r.Users = []kmsg.DescribeUserSCRAMCredentialsRequestUser{} // Kafka 4.4 never answers a null that it refuses
		})},
		{Key: kmsg.AlterUserSCRAMCredentials, Needs: alter, edit: edit(func(r *kmsg.AlterUserSCRAMCredentialsRequest, _ Target) {
			r.Upsertions = []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{{Name: "other", Mechanism: 1, Iterations: 4096, Salt: []byte("salt"), SaltedPassword: make([]byte, 32)}}
		})},
	}
}

// ofReplicas returns the examples about replicas, features and members of the cluster. None changes a Kafka.
func ofReplicas() []Example {
	describe, alter := []Need{cluster(access.Describe)}, []Need{cluster(access.Alter)}
	const nobody = 99
	return []Example{
		{Key: kmsg.AlterReplicaLogDirs, Needs: alter, edit: edit(func(r *kmsg.AlterReplicaLogDirsRequest, at Target) {
			r.Dirs = []kmsg.AlterReplicaLogDirsRequestDir{{Dir: "/nowhere", Topics: []kmsg.AlterReplicaLogDirsRequestDirTopic{{Topic: at.Topic, Partitions: []int32{0}}}}}
		})},
		{Key: kmsg.ElectLeaders, Needs: alter},
		{Key: kmsg.AlterPartitionAssignments, Needs: alter},
		{Key: kmsg.ListPartitionReassignments, Needs: describe},
		{Key: kmsg.DescribeQuorum, Needs: describe, edit: edit(func(r *kmsg.DescribeQuorumRequest, _ Target) { r.Topics[0].Topic = "__cluster_metadata" })},
		{Key: kmsg.UpdateFeatures, Needs: alter, edit: edit(func(r *kmsg.UpdateFeaturesRequest, _ Target) {
			r.FeatureUpdates = []kmsg.UpdateFeaturesRequestFeatureUpdate{{Feature: "group.version", MaxVersionLevel: 1, UpgradeType: 1}}
		})},
		{Key: kmsg.UnregisterBroker, Needs: alter, edit: edit(func(r *kmsg.UnregisterBrokerRequest, _ Target) { r.BrokerID = nobody })},
		{Key: kmsg.UnregisterController, Needs: alter, edit: edit(func(r *kmsg.UnregisterControllerRequest, _ Target) { r.ControllerID = nobody })},
		{Key: kmsg.AddRaftVoter, Needs: alter},
		{Key: kmsg.RemoveRaftVoter, Needs: alter, edit: edit(func(r *kmsg.RemoveRaftVoterRequest, _ Target) {
			r.VoterID, r.VoterDirectoryID = nobody, [16]byte{nobody}
		})},
	}
}

func ofSettings() (all []Example) {
	for _, kind := range []kmsg.ConfigResourceType{kmsg.ConfigResourceTypeTopic, kmsg.ConfigResourceTypeGroupConfig, kmsg.ConfigResourceTypeBroker,
		kmsg.ConfigResourceTypeBrokerLogger, kmsg.ConfigResourceTypeClientMetrics} {
		need, setting, name := cluster, "log.retention.ms", func(Target) string { return "1" }
		switch kind {
		case kmsg.ConfigResourceTypeTopic:
			need, setting, name = topic, "max.message.bytes", func(at Target) string { return at.Topic }
		case kmsg.ConfigResourceTypeClientMetrics:
			setting = "interval.ms"
		case kmsg.ConfigResourceTypeGroupConfig:
			need, setting, name = group, "consumer.session.timeout.ms", func(at Target) string { return at.Group }
		}
		all = append(all, Example{Key: kmsg.DescribeConfigs, Use: kind.String(), Needs: []Need{need(access.DescribeConfigs)}, edit: edit(func(r *kmsg.DescribeConfigsRequest, at Target) {
			r.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kind, ResourceName: name(at)}}
		})}, Example{Key: kmsg.AlterConfigs, Use: kind.String(), Needs: []Need{need(access.AlterConfigs)}, edit: edit(func(r *kmsg.AlterConfigsRequest, at Target) {
			r.Resources = []kmsg.AlterConfigsRequestResource{{ResourceType: kind, ResourceName: name(at),
				Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: setting, Value: new("50000")}}}}
		})}, Example{Key: kmsg.IncrementalAlterConfigs, Use: kind.String(), Needs: []Need{need(access.AlterConfigs)}, edit: edit(func(r *kmsg.IncrementalAlterConfigsRequest, at Target) {
			r.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kind, ResourceName: name(at),
				Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: setting, Value: new("50000")}}}}
		})})
	}
	return all
}

func ofGroups() []Example {
	read, describe := []Need{group(access.Read)}, []Need{group(access.Describe)}
	readBoth, describeBoth := append(read, topic(access.Read)), append(describe, topic(access.Describe))
	return []Example{
		{Key: kmsg.FindCoordinator, Needs: describe},
		{Key: kmsg.ListGroups, Needs: describe, Omits: true},
		{Key: kmsg.ListGroups, Use: "own view", From: 3, Needs: describe, Omits: true, Private: true,
			edit: edit(func(r *kmsg.ListGroupsRequest, _ Target) { r.UnknownTags.Set(private.TagDetails, nil) })},
		{Key: kmsg.DescribeGroups, Needs: describe},
		{Key: kmsg.DescribeGroups, Use: "own view", From: 5, Needs: describe, Tag: private.TagDetails, Private: true},
		{Key: kmsg.DescribeGroups, Use: "hold", From: 5, Needs: describe, Tag: private.TagHold, Private: true, Behind: true},
		{Key: kmsg.ConsumerGroupDescribe, Needs: describe},
		{Key: kmsg.OffsetFetch, Needs: describeBoth},
		{Key: kmsg.OffsetFetch, Use: "all", From: 2, Needs: describeBoth, Omits: true,
			edit: edit(func(r *kmsg.OffsetFetchRequest, _ Target) { r.Topics, r.Groups[0].Topics = nil, nil })},
		{Key: kmsg.OffsetFetch, Use: "fenced", From: 8, Needs: readBoth, Private: true, edit: edit(func(r *kmsg.OffsetFetchRequest, _ Target) {
			offsets.SetFences(&r.Groups[0].Topics[0].UnknownTags, offsets.Fence{Token: 1})
		})},
		{Key: kmsg.JoinGroup, Needs: read, edit: edit(func(r *kmsg.JoinGroupRequest, _ Target) {
			r.ProtocolType, r.Protocols = "consumer", []kmsg.JoinGroupRequestProtocol{{Name: "range"}}
		})},
		{Key: kmsg.SyncGroup, Needs: read, edit: edit(func(r *kmsg.SyncGroupRequest, _ Target) { r.ProtocolType, r.Protocol = new("consumer"), new("range") })},
		{Key: kmsg.Heartbeat, Needs: read},
		{Key: kmsg.LeaveGroup, Needs: read},
		{Key: kmsg.ConsumerGroupHeartbeat, Needs: append(read, topic(access.Describe)), edit: edit(func(r *kmsg.ConsumerGroupHeartbeatRequest, _ Target) { r.MemberEpoch = 1 })},
		{Key: kmsg.OffsetCommit, Needs: readBoth, edit: edit(func(r *kmsg.OffsetCommitRequest, _ Target) { r.MemberID = "" })},
		{Key: kmsg.OffsetCommit, Use: "forwarded", From: 8, Needs: readBoth, Tag: private.TagEcho, Private: true, edit: edit(func(r *kmsg.OffsetCommitRequest, _ Target) {
			r.MemberID = ""
			r.UnknownTags.Set(private.TagOrigin, []byte("12345678/127.0.0.1 admin"))
		})},
		{Key: kmsg.LeaveGroup, Use: "hold", From: 4, Needs: read, Tag: private.TagHold, Private: true, Behind: true},
		{Key: kmsg.ShareGroupHeartbeat, From: 1, Needs: append(read, topic(access.Describe)), edit: edit(func(r *kmsg.ShareGroupHeartbeatRequest, _ Target) { r.MemberEpoch = 1 })},
		{Key: kmsg.ShareGroupDescribe, From: 1, Needs: describe, OnDisk: true},
		{Key: kmsg.DescribeShareGroupOffsets, Needs: describeBoth, OnDisk: true},
		// These two name no topic. The Target is no share group, and that error would hide a denied one.
		{Key: kmsg.AlterShareGroupOffsets, Needs: read, OnDisk: true, edit: edit(func(r *kmsg.AlterShareGroupOffsetsRequest, _ Target) { r.Topics = nil })},
		{Key: kmsg.DeleteShareGroupOffsets, Needs: []Need{group(access.Delete)}, OnDisk: true,
			edit: edit(func(r *kmsg.DeleteShareGroupOffsetsRequest, _ Target) { r.Topics = nil })},
		{Key: kmsg.OffsetDelete, Needs: []Need{group(access.Delete), topic(access.Read)}},
		{Key: kmsg.DeleteGroups, Needs: []Need{group(access.Delete)}},
	}
}

// ofTransactions returns examples whose producer id does not exist, so that they open no transaction.
func ofTransactions() []Example {
	write, describe := Need{access.Write, access.TypeTransactionalID}, Need{access.Describe, access.TypeTransactionalID}
	byDaemon := []Need{cluster(access.ClusterAction)}
	all := []Example{
		{Key: kmsg.FindCoordinator, Use: "transactional", From: 1, Needs: []Need{describe}, edit: edit(func(r *kmsg.FindCoordinatorRequest, _ Target) { r.CoordinatorType = 1 })},
		{Key: kmsg.InitProducerID, Use: "transactional", Needs: []Need{write}, edit: edit(func(r *kmsg.InitProducerIDRequest, at Target) {
			r.TransactionalID, r.TransactionTimeoutMillis = &at.Group, 60_000
		})},
		{Key: kmsg.Produce, Use: "transactional", From: 3, Needs: []Need{write, topic(access.Write)}, Private: true, edit: edit(func(r *kmsg.ProduceRequest, at Target) {
			r.TransactionID, r.Acks, r.Topics[0].Partitions[0].Records = &at.Group, -1, records(r.Version)
		})},
		{Key: kmsg.AddPartitionsToTxn, Until: 3, Needs: []Need{write, topic(access.Write)}},
		{Key: kmsg.AddPartitionsToTxn, Use: "by a leader", From: 4, Needs: byDaemon},
		{Key: kmsg.AddOffsetsToTxn, Needs: []Need{write, group(access.Read)}},
		{Key: kmsg.TxnOffsetCommit, Needs: []Need{write, group(access.Read), topic(access.Read)}},
		{Key: kmsg.EndTxn, Needs: []Need{write}},
		{Key: kmsg.WriteTxnMarkers, From: 1, Needs: byDaemon, Private: true, edit: edit(func(r *kmsg.WriteTxnMarkersRequest, _ Target) {
			r.Markers[0].UnknownTags.Set(private.TagNumber, []byte{0, 0, 0, 1})
		})},
		{Key: kmsg.DescribeTransactions, Needs: []Need{describe}},
		{Key: kmsg.ListTransactions, Needs: []Need{describe}, Omits: true},
	}
	for i := range all {
		all[i].OnDisk = true
	}
	return all
}

func ofTopics() []Example {
	describe := []Need{topic(access.Describe)}
	return []Example{
		{Key: kmsg.Produce, Needs: []Need{topic(access.Write)}, edit: edit(func(r *kmsg.ProduceRequest, _ Target) {
			r.Acks, r.Topics[0].Partitions[0].Records = -1, records(r.Version)
		})},
		{Key: kmsg.Fetch, Needs: []Need{topic(access.Read)}},
		{Key: kmsg.DescribeProducers, Needs: []Need{topic(access.Read)}},
		{Key: kmsg.ListOffsets, Needs: describe},
		{Key: kmsg.OffsetForLeaderEpoch, Needs: describe},
		{Key: kmsg.DescribeTopicPartitions, Needs: describe},
		{Key: kmsg.DescribeTopicPartitions, Use: "all", Needs: describe, Omits: true, edit: edit(func(r *kmsg.DescribeTopicPartitionsRequest, _ Target) { r.Topics = nil })},
		{Key: kmsg.Metadata, From: 4, Needs: describe},
		{Key: kmsg.Metadata, Use: "all", Needs: describe, Omits: true, edit: edit(func(r *kmsg.MetadataRequest, _ Target) { r.Topics = nil })},
		{Key: kmsg.Metadata, Use: "by id", From: 12, Needs: describe, edit: edit(func(r *kmsg.MetadataRequest, at Target) { r.Topics[0] = kmsg.MetadataRequestTopic{TopicID: at.ID} })},
		{Key: kmsg.DeleteRecords, Needs: []Need{topic(access.Delete)}, edit: edit(func(r *kmsg.DeleteRecordsRequest, _ Target) { r.Topics[0].Partitions[0].Offset = -1 })},
		{Key: kmsg.CreatePartitions, Needs: []Need{topic(access.Alter)}, edit: edit(func(r *kmsg.CreatePartitionsRequest, _ Target) { r.Topics[0].Count = 2 })},
		{Key: kmsg.CreateTopics, Needs: []Need{topic(access.Create)}, Creates: true},
		{Key: kmsg.Metadata, Use: "creating", Needs: append(describe, topic(access.Create)), Creates: true, edit: edit(func(r *kmsg.MetadataRequest, _ Target) { r.AllowAutoTopicCreation = true })},
		{Key: kmsg.DeleteTopics, Use: "by id", From: 6, Needs: []Need{topic(access.Delete)}, edit: edit(func(r *kmsg.DeleteTopicsRequest, at Target) {
			r.Topics[0] = kmsg.DeleteTopicsRequestTopic{TopicID: at.ID}
		})},
		{Key: kmsg.DeleteTopics, Needs: []Need{topic(access.Delete)}},
	}
}

// Usual returns the usual request of a key.
func Usual(key kmsg.Key, version int16, at Target) kmsg.Request {
	all := All()
	return all[slices.IndexFunc(all, func(e Example) bool { return e.Key == key && e.Use == "" })].Request(version, at)
}

// Request returns the example's request. It is about partition 0, and from a member that is in no group.
func (e Example) Request(version int16, at Target) kmsg.Request {
	req := e.Key.Request()
	v := reflect.ValueOf(req).Elem()
	fill(v, map[string]any{
		"Topic": at.Topic, "TopicID": at.ID, "TopicNames": []string{at.Topic}, "SubscribedTopicNames": []string{at.Topic}, "Partitions": []int32{0},
		"Group": at.Group, "Groups": []string{at.Group}, "CoordinatorKey": at.Group, "CoordinatorKeys": []string{at.Group}, "MemberID": "nobody",
		"TimeoutMillis": int32(30_000), "SessionTimeoutMillis": int32(30_000), "ReplicaID": int32(-1), "PartitionMaxBytes": int32(1 << 20),
		"Timestamp": int64(-1), "NumPartitions": int32(1), "ReplicationFactor": int16(1), "ClientSoftwareName": "reqtest", "ClientSoftwareVersion": "1",
		"TransactionalID": at.Group, "TransactionalIDs": []string{at.Group}, "GroupID": at.Group, "GroupIDs": []string{at.Group},
		"IncludeAuthorizedOperations": true, "IncludeTopicAuthorizedOperations": true, "IncludeClusterAuthorizedOperations": true,
	})
	req.SetVersion(version)
	if e.Tag != 0 {
		v.FieldByName("UnknownTags").Addr().Interface().(*kmsg.Tags).Set(e.Tag, nil)
	}
	if e.edit != nil {
		e.edit(req, at)
	}
	return req
}

// fill sets the fields of a struct by their names, and puts one element into its main lists.
func fill(v reflect.Value, values map[string]any) {
	v.Addr().MethodByName("Default").Call(nil)
	if f := v.FieldByName("Topic"); f.Kind() == reflect.Pointer { // it has a name or an id
		f.Set(reflect.ValueOf(new(values["Topic"].(string))))
		return
	}
	for field, f := range v.Fields() {
		if value := values[field.Name]; reflect.TypeOf(value) == field.Type {
			f.Set(reflect.ValueOf(value))
		} else if slices.Contains([]string{"Topics", "Partitions", "Groups", "Members", "Transactions", "Markers"}, field.Name) {
			f.Set(reflect.MakeSlice(field.Type, 1, 1))
			fill(f.Index(0), values)
		}
	}
}

// Value is that of the record which Produce writes.
const Value = "confidential"

func records(version int16) []byte {
	if version < 3 {
		set := (&kmsg.MessageV0{MessageSize: int32(14 + len(Value)), Value: []byte(Value)}).AppendTo(nil)
		binary.BigEndian.PutUint32(set[12:], crc32.ChecksumIEEE(set[16:]))
		return set
	}
	record := (&kmsg.Record{Length: int32(6 + len(Value)), Value: []byte(Value)}).AppendTo(nil)
	batch := (&kmsg.RecordBatch{Length: int32(49 + len(record)), Magic: 2, FirstTimestamp: -1, MaxTimestamp: -1,
		ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, NumRecords: 1, Records: record}).AppendTo(nil)
	binary.BigEndian.PutUint32(batch[17:], crc32.Checksum(batch[21:], crc32.MakeTable(crc32.Castagnoli)))
	return batch
}
