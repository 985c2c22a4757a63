package api_test

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
)

func TestErrorCodesAreFoundAtEveryDepth(t *testing.T) {
	produce := kmsg.NewPtrProduceResponse()
	produce.Topics = []kmsg.ProduceResponseTopic{{Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: 1}, {}, {ErrorCode: 2}}}}
	fetch := kmsg.NewPtrFetchResponse()
	fetch.ErrorCode = 3
	fetch.Topics = []kmsg.FetchResponseTopic{{}, {Partitions: []kmsg.FetchResponseTopicPartition{{}, {ErrorCode: 4}}}}
	metadata := kmsg.NewPtrMetadataResponse()
	metadata.Brokers = []kmsg.MetadataResponseBroker{{NodeID: 5}}
	metadata.Topics = []kmsg.MetadataResponseTopic{{ErrorCode: 6, Partitions: []kmsg.MetadataResponseTopicPartition{{ErrorCode: 7}}}}
	metadata.ErrorCode = 8
	versions := kmsg.NewPtrApiVersionsResponse()
	versions.ErrorCode = 35
	commit := kmsg.NewPtrOffsetCommitResponse()
	commit.Topics = []kmsg.OffsetCommitResponseTopic{{}, {Partitions: []kmsg.OffsetCommitResponseTopicPartition{{}, {ErrorCode: 12}}}}
	offsets := kmsg.NewPtrOffsetFetchResponse()
	offsets.ErrorCode = 14
	offsets.Topics = []kmsg.OffsetFetchResponseTopic{{Partitions: []kmsg.OffsetFetchResponseTopicPartition{{}, {ErrorCode: 15}}}}
	offsets.Groups = []kmsg.OffsetFetchResponseGroup{{ErrorCode: 16, Topics: []kmsg.OffsetFetchResponseGroupTopic{
		{Partitions: []kmsg.OffsetFetchResponseGroupTopicPartition{{ErrorCode: 17}}}}}}
	for _, c := range []struct {
		resp kmsg.Response
		want []int16
	}{
		{produce, []int16{1, 2}},
		{fetch, []int16{3, 4}},
		{metadata, []int16{6, 7, 8}},
		{versions, []int16{35}},
		{commit, []int16{12}},
		{offsets, []int16{14, 15, 16, 17}},
		{kmsg.NewPtrListOffsetsResponse(), nil},
		{nil, nil},
	} {
		var got []int16
		api.ErrorCodes(c.resp, func(code int16) { got = append(got, code) })
		slices.Sort(got)
		if !slices.Equal(got, c.want) {
			t.Errorf("%T: got %v, want %v", c.resp, got, c.want)
		}
	}
}
