package behind

import (
	"context"
	"encoding/binary"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// A daemon asks the others whether an old producer writes to them. The question is the producer's
// name in a tagged field of a Metadata request. If it does, the same field of the response has the
// nanoseconds since its last request, as a big-endian int64.

// AskSilence returns how long ago the daemon at address last heard from an old producer. It reports
// false if the producer does not write there, or if the daemon does not answer.
func AskSilence(ctx context.Context, d client.Dialer, address, producer string) (time.Duration, bool) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{}
	req.UnknownTags.Set(private.TagProducer, []byte(producer))
	resp, err := askOnce(ctx, d, address, req)
	if err != nil {
		return 0, false
	}
	value, _ := field(&resp.UnknownTags, private.TagProducer)
	if len(value) != 8 {
		return 0, false
	}
	return time.Duration(binary.BigEndian.Uint64(value)), true
}

// AskedSilence returns the producer that a request asks about, or "".
func AskedSilence(req *kmsg.MetadataRequest) (producer string) {
	value, _ := field(&req.UnknownTags, private.TagProducer)
	return string(value)
}

// SetSilence puts the answer to AskSilence into a response.
func SetSilence(resp *kmsg.MetadataResponse, silence time.Duration) {
	resp.UnknownTags.Set(private.TagProducer, binary.BigEndian.AppendUint64(nil, uint64(silence)))
}
