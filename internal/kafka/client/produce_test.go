package client

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestProduceFrameEqualsKmsg(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for run := range 200 {
		req := &kmsg.ProduceRequest{Version: int16(MinRawProduce + r.IntN(5)), Acks: -1, TimeoutMillis: r.Int32()}
		for i := range r.IntN(4) {
			topic := kmsg.ProduceRequestTopic{Topic: "topic"[:1+i], TopicID: [16]byte{byte(i)}}
			for j := range r.Int32N(5) {
				records := bytes.Repeat([]byte{byte(r.Int())}, 1+r.IntN(2*maxCopiedBatch))
				topic.Partitions = append(topic.Partitions, kmsg.ProduceRequestTopicPartition{Partition: j, Records: records})
			}
			req.Topics = append(req.Topics, topic)
		}
		want := kmsg.NewRequestFormatter(kmsg.FormatterClientID("muster-1")).AppendRequest(nil, req, 7)
		if got := bytes.Join(produceFrame(req, 7, "muster-1"), nil); !bytes.Equal(got, want) {
			t.Fatalf("run %d, version %d: the frames differ", run, req.Version)
		}
	}
}
