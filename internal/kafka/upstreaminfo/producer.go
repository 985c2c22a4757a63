package upstreaminfo

import (
	"context"
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// A Producer is an old producer that has asked a daemon for metadata. That daemon asks the others
// whether it writes to them.
//
// The question is a tagged field of a Metadata request, with the correlation id and then the name.
// If the producer writes there, the same field of the response has its distance. Both numbers are
// big-endian int32. See wire.Request.NearestProducer for their meaning.
type Producer struct {
	Name          string
	CorrelationID int32
}

// AskDistance returns the producer's distance at the daemon at address. It reports false if the
// producer does not write there, or if the daemon does not answer.
func (p Producer) AskDistance(ctx context.Context, d client.Dialer, address string) (distance int32, found bool) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{}
	req.UnknownTags.Set(private.TagProducer, append(binary.BigEndian.AppendUint32(nil, uint32(p.CorrelationID)), p.Name...))
	resp, err := askOnce(ctx, d, address, req)
	if err != nil {
		return 0, false
	}
	value, _ := client.Field(&resp.UnknownTags, private.TagProducer)
	if len(value) != 4 {
		return 0, false
	}
	return int32(binary.BigEndian.Uint32(value)), true
}

// AskedProducer returns the producer that a request asks about, if it does.
func AskedProducer(req *kmsg.MetadataRequest) (p Producer, asked bool) {
	value, _ := client.Field(&req.UnknownTags, private.TagProducer)
	if len(value) < 4 {
		return p, false
	}
	return Producer{Name: string(value[4:]), CorrelationID: int32(binary.BigEndian.Uint32(value))}, true
}

// SetDistance puts the answer to AskDistance into a response.
func SetDistance(resp *kmsg.MetadataResponse, distance int32) {
	resp.UnknownTags.Set(private.TagProducer, binary.BigEndian.AppendUint32(nil, uint32(distance)))
}
