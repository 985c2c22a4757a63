package scenario

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	defaultShareRecords    = 500
	defaultShareWaitMillis = 1000 // Kafka loads a partition's state during the first fetch
)

var (
	acksField = regexp.MustCompile(`\bAcks=(\[[^]]*\])`)
	ackRange  = regexp.MustCompile(`(-?\d+)-(-?\d+):([\w,-]*)`)
	ackTypes  = strings.NewReplacer("gap", "0", "accept", "1", "release", "2", "reject", "3", "renew", "4", ",", " ")
)

// expandAcks writes out the short forms of acknowledgements in the fields of a request.
func expandAcks(fields string) string {
	fields = acksField.ReplaceAllString(fields, "Topics=[{TopicID=$$t Partitions=[{AcknowledgementBatches=$1}]}]")
	return ackRange.ReplaceAllStringFunc(fields, func(short string) string {
		m := ackRange.FindStringSubmatch(short)
		return fmt.Sprintf("{FirstOffset=%s LastOffset=%s AcknowledgeTypes=[%s]}", m[1], m[2], ackTypes.Replace(m[3]))
	})
}

// fillShare adds what the scenario did not write to the requests of share groups.
func (c *client) fillShare(r kmsg.Request, written map[string]bool, n *names) {
	set, group, topic := setter(r, written), n.own(defaultGroup), n.own(defaultTopic)
	member := cmp.Or(c.member, c.name+n.suffix)
	set("GroupID", group)
	set("GroupID", &group)
	set("GroupIDs", []string{group})
	set("ShareSessionEpoch", c.session)
	switch r := r.(type) {
	case *kmsg.ShareGroupHeartbeatRequest:
		n.learn(c.name, member)
		set("MemberID", member)
		set("MemberEpoch", max(c.generation, 0))
	case *kmsg.ShareAcknowledgeRequest:
		set("MemberID", &member)
	case *kmsg.ShareFetchRequest:
		n.learn(c.name, member)
		set("MemberID", &member)
		if r.ShareSessionEpoch == 0 {
			set("Topics", []kmsg.ShareFetchRequestTopic{{TopicID: n.topics[defaultTopic], Partitions: make([]kmsg.ShareFetchRequestTopicPartition, 1)}})
		}
		if r.IsRenewAck {
			set("MaxBytes", int32(0))
			break
		}
		set("MaxWaitMillis", int32(defaultShareWaitMillis))
		set("MinBytes", int32(1))
		set("MaxBytes", int32(defaultFetchBytes))
		set("MaxRecords", int32(defaultShareRecords))
		set("BatchSize", int32(defaultShareRecords))
	case *kmsg.DescribeShareGroupOffsetsRequest:
		set("Groups", []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: group}})
	case *kmsg.AlterShareGroupOffsetsRequest:
		set("Topics", []kmsg.AlterShareGroupOffsetsRequestTopic{{Topic: topic, Partitions: make([]kmsg.AlterShareGroupOffsetsRequestTopicPartition, 1)}})
	case *kmsg.DeleteShareGroupOffsetsRequest:
		set("Topics", []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: topic}})
	case *kmsg.FindCoordinatorRequest:
		for i, key := range r.CoordinatorKeys {
			id := n.topics[defaultTopic]
			if own := strings.Replace(key, ":$t:", ":"+base64.RawURLEncoding.EncodeToString(id[:])+":", 1); own != key {
				r.CoordinatorKeys[i], n.ids[own] = own, key
			}
		}
	}
}

// rememberShare keeps a member's epoch, and the next epoch of its share session.
func (c *client) rememberShare(r kmsg.Response) {
	switch r := r.(type) {
	case *kmsg.ShareGroupHeartbeatResponse:
		if r.ErrorCode == 0 {
			c.generation = r.MemberEpoch
		}
	case *kmsg.ShareFetchResponse:
		if r.ErrorCode == 0 {
			c.session = c.request.(*kmsg.ShareFetchRequest).ShareSessionEpoch + 1
		}
	case *kmsg.ShareAcknowledgeResponse:
		if r.ErrorCode == 0 {
			c.session = c.request.(*kmsg.ShareAcknowledgeRequest).ShareSessionEpoch + 1
		}
	}
}

// showDelivery writes one partition of a ShareFetch response. It leaves out batches without an acquired record, which
// clients ignore.
func showDelivery(p kmsg.ShareFetchResponseTopicPartition) string {
	text := fmt.Sprintf("{%s Partition=%d", errorName(p.ErrorCode), p.Partition)
	if p.AcknowledgeErrorCode != 0 {
		text += " AcknowledgeErrorCode=" + errorName(p.AcknowledgeErrorCode)
	}
	var batches, acquired []string
	for _, b := range wholeBatches(p.Records) {
		last := b.FirstOffset + int64(b.LastOffsetDelta)
		if slices.ContainsFunc(p.AcquiredRecords, func(a kmsg.ShareFetchResponseTopicPartitionAcquiredRecord) bool {
			return a.FirstOffset <= last && b.FirstOffset <= a.LastOffset
		}) {
			batches = append(batches, fmt.Sprintf("%d-%d", b.FirstOffset, last))
		}
	}
	for _, a := range p.AcquiredRecords {
		acquired = append(acquired, fmt.Sprintf("%d-%d#%d", a.FirstOffset, a.LastOffset, a.DeliveryCount))
	}
	if len(acquired) > 0 {
		text += fmt.Sprintf(" Records=%v AcquiredRecords=%v", batches, acquired)
	}
	return text + "}"
}
