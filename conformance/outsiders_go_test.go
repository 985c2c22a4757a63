package conformance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// idle is how long a reader waits for the next record.
const idle = 30 * time.Second

func (o *outside) franz(opts ...kgo.Opt) *kgo.Client {
	o.t.Helper()
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(o.kafka), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	if err != nil {
		o.t.Fatal(err)
	}
	o.t.Cleanup(client.Close)
	return client
}

// createTopics creates the topics of every client but kafkajs, whose program does it. All come
// first, so that they are known when clients ask for them.
func createTopics(o *outside) {
	o.t.Helper()
	var names []string
	for _, c := range outsiders {
		for _, codec := range c.codecs {
			if c.takesPart() && c.client != "kafkajs" {
				names = append(names, c.topic(codec))
			}
		}
	}
	made, err := kadm.NewClient(o.franz()).CreateTopics(o.t.Context(), 2, 1, nil, names...)
	if err == nil {
		err = made.Error()
	}
	if err != nil {
		o.t.Fatal(err)
	}
}

// tellTime replaces the times that a writer took itself by those that were written.
func (o *outside) tellTime(logged []outRecord) {
	o.t.Helper()
	if logged[0].timestamp != now {
		return
	}
	from := map[string]map[int32]kgo.Offset{}
	for _, r := range logged {
		from[r.topic] = map[int32]kgo.Offset{0: kgo.NewOffset().AtStart(), 1: kgo.NewOffset().AtStart()}
	}
	client := o.franz(kgo.ConsumePartitions(from))
	for left := len(logged); left > 0; {
		ctx, cancel := context.WithTimeout(o.t.Context(), idle)
		got := client.PollFetches(ctx)
		cancel()
		if err := got.Err(); err != nil {
			o.t.Fatal(err)
		}
		got.EachRecord(func(k *kgo.Record) {
			left--
			if age := time.Since(k.Timestamp); age < 0 || age > time.Hour/2 {
				o.t.Errorf("%s: %d %d was written at %s", k.Topic, k.Partition, k.Offset, k.Timestamp)
			}
			for i := range logged {
				if r := &logged[i]; r.topic == k.Topic && r.partition == k.Partition && r.offset == k.Offset {
					r.timestamp = k.Timestamp.UnixMilli()
				}
			}
		})
	}
}

func writeFranz(o *outside, records []outRecord) (told []string) {
	codecs := map[string]kgo.CompressionCodec{"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression()}
	for codec, list := range byCodec(records) {
		client := o.franz(kgo.ProducerBatchCompression(codecs[codec]), kgo.ProducerLinger(100*time.Millisecond))
		var batch []*kgo.Record
		for _, r := range list {
			k := &kgo.Record{Topic: r.topic, Partition: r.partition, Timestamp: time.UnixMilli(r.timestamp), Key: r.key, Value: r.value}
			for _, h := range r.headers {
				k.Headers = append(k.Headers, kgo.RecordHeader{Key: h.name, Value: h.value})
			}
			batch = append(batch, k)
		}
		if err := client.ProduceSync(o.t.Context(), batch...).FirstErr(); err != nil {
			o.t.Fatal(err)
		}
		for _, r := range batch {
			told = append(told, fmt.Sprintf("%s %d %d", r.Topic, r.Partition, r.Offset))
		}
	}
	return told
}

func readFranz(o *outside, spans []outSpan) (lines []string) {
	from, left := map[string]map[int32]kgo.Offset{}, 0
	for _, s := range spans {
		if from[s.topic] == nil {
			from[s.topic] = map[int32]kgo.Offset{}
		}
		from[s.topic][s.partition] = kgo.NewOffset().At(s.from)
		left += s.count
	}
	client := o.franz(kgo.ConsumePartitions(from))
	for left > 0 {
		ctx, cancel := context.WithTimeout(o.t.Context(), idle)
		got := client.PollFetches(ctx)
		cancel()
		got.EachError(func(topic string, _ int32, err error) { lines = append(lines, fmt.Sprint(topic, " error ", err)) })
		if got.Err() != nil {
			return lines
		}
		got.EachRecord(func(k *kgo.Record) {
			r := outRecord{topic: k.Topic, partition: k.Partition, offset: k.Offset, timestamp: k.Timestamp.UnixMilli(), key: k.Key, value: k.Value}
			for _, h := range k.Headers {
				r.headers = append(r.headers, outHeader{h.Key, h.Value})
			}
			lines = append(lines, r.String())
			left--
		})
	}
	return lines
}

// byCodec keeps the order of the records.
func byCodec(records []outRecord) map[string][]outRecord {
	all := map[string][]outRecord{}
	for _, r := range records {
		all[r.codec] = append(all[r.codec], r)
	}
	return all
}

func saramaConfig(version sarama.KafkaVersion) *sarama.Config {
	cfg := sarama.NewConfig()
	cfg.Version = version
	cfg.Producer.RequiredAcks = sarama.WaitForAll
	cfg.Producer.Partitioner = sarama.NewManualPartitioner
	cfg.Producer.Return.Successes = true
	cfg.Producer.Retry.Max = 50 // a tenth of a second each: the topic is new
	cfg.Producer.Flush.Frequency = 100 * time.Millisecond
	cfg.Consumer.Return.Errors = true
	return cfg
}

// Sarama takes a nil encoder for null.
func saramaBytes(b []byte) sarama.Encoder {
	if b == nil {
		return nil
	}
	return sarama.ByteEncoder(b)
}

func writeSarama(version sarama.KafkaVersion) func(*outside, []outRecord) []string {
	return func(o *outside, records []outRecord) (told []string) {
		codecs := map[string]sarama.CompressionCodec{"none": sarama.CompressionNone, "gzip": sarama.CompressionGZIP, "snappy": sarama.CompressionSnappy,
			"lz4": sarama.CompressionLZ4, "zstd": sarama.CompressionZSTD}
		for codec, list := range byCodec(records) {
			cfg := saramaConfig(version)
			cfg.Producer.Compression = codecs[codec]
			producer, err := sarama.NewSyncProducer([]string{o.kafka}, cfg)
			if err != nil {
				o.t.Fatal(err)
			}
			var batch []*sarama.ProducerMessage
			for _, r := range list {
				m := &sarama.ProducerMessage{Topic: r.topic, Partition: r.partition, Timestamp: time.UnixMilli(r.timestamp),
					Key: saramaBytes(r.key), Value: saramaBytes(r.value)}
				if version.IsAtLeast(sarama.V0_11_0_0) { // before, it refuses them
					for _, h := range r.headers {
						m.Headers = append(m.Headers, sarama.RecordHeader{Key: []byte(h.name), Value: h.value})
					}
				}
				batch = append(batch, m)
			}
			if err := errors.Join(producer.SendMessages(batch), producer.Close()); err != nil {
				if failed := (sarama.ProducerErrors)(nil); errors.As(err, &failed) {
					err = failed[0]
				}
				o.t.Fatal(err)
			}
			for _, m := range batch {
				told = append(told, fmt.Sprintf("%s %d %d", m.Topic, m.Partition, m.Offset))
			}
		}
		return told
	}
}

// An answer that sarama cannot read takes all partitions in it along, so that each group has a consumer.
func readSarama(version sarama.KafkaVersion) func(*outside, []outSpan) []string {
	return func(o *outside, spans []outSpan) (lines []string) {
		groups := map[string][]outSpan{}
		for _, s := range spans {
			groups[s.group()] = append(groups[s.group()], s)
		}
		for _, group := range groups {
			consumer, err := sarama.NewConsumer([]string{o.kafka}, saramaConfig(version))
			if err != nil {
				o.t.Fatal(err)
			}
			defer consumer.Close()
			var parts []sarama.PartitionConsumer // all of them first, so that they share fetches
			for _, s := range group {
				part, err := consumer.ConsumePartition(s.topic, s.partition, s.from) // OffsetOldest is -2
				if err != nil {
					o.t.Fatal(err)
				}
				parts = append(parts, part)
			}
			for i, part := range parts {
				lines = append(lines, readSaramaPart(part, group[i])...)
				part.AsyncClose()
			}
		}
		return lines
	}
}

func readSaramaPart(part sarama.PartitionConsumer, s outSpan) (lines []string) {
	for left := s.count; left > 0 || s.refused(); left-- {
		select {
		case m := <-part.Messages():
			r := outRecord{topic: m.Topic, partition: m.Partition, offset: m.Offset, timestamp: stampOf(m.Timestamp), key: m.Key, value: m.Value}
			for _, h := range m.Headers {
				r.headers = append(r.headers, outHeader{string(h.Key), h.Value})
			}
			lines = append(lines, r.String())
		case err := <-part.Errors():
			return append(lines, fmt.Sprint(s.topic, " error ", err.Err))
		case <-time.After(idle):
			return lines
		}
	}
	return lines
}

func stampOf(t time.Time) int64 {
	if t.IsZero() {
		return noStamp
	}
	return t.UnixMilli()
}

func writeKafkaGo(o *outside, records []outRecord) (told []string) {
	codecs := map[string]kafka.Compression{"gzip": kafka.Gzip, "snappy": kafka.Snappy, "lz4": kafka.Lz4, "zstd": kafka.Zstd}
	for codec, list := range byCodec(records) {
		w := &kafka.Writer{Addr: kafka.TCP(o.kafka), Compression: codecs[codec], RequiredAcks: kafka.RequireAll, BatchTimeout: 100 * time.Millisecond,
			Balancer: kafka.BalancerFunc(func(m kafka.Message, _ ...int) int { return int(m.WriterData.(int32)) })}
		batches := make(chan []kafka.Message, len(list))
		w.Completion = func(m []kafka.Message, _ error) { batches <- m }
		var batch []kafka.Message
		for _, r := range list {
			m := kafka.Message{Topic: r.topic, WriterData: r.partition, Time: time.UnixMilli(r.timestamp), Key: r.key, Value: r.value}
			for _, h := range r.headers {
				m.Headers = append(m.Headers, kafka.Header{Key: h.name, Value: h.value})
			}
			batch = append(batch, m)
		}
		if err := errors.Join(w.WriteMessages(o.t.Context(), batch...), w.Close()); err != nil {
			o.t.Fatal(err)
		}
		close(batches)
		for b := range batches {
			for _, m := range b {
				told = append(told, m.Topic+" "+strconv.Itoa(m.Partition)+" "+strconv.FormatInt(m.Offset, 10))
			}
		}
	}
	return told
}

// A reader has one partition, and takes half a second to begin: they read side by side.
func readKafkaGo(o *outside, spans []outSpan) []string {
	parts := make([][]string, len(spans))
	var readers sync.WaitGroup
	for i, s := range spans {
		readers.Go(func() { parts[i] = o.readKafkaGoPart(s) })
	}
	readers.Wait()
	return slices.Concat(parts...)
}

func (o *outside) readKafkaGoPart(s outSpan) (lines []string) {
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{o.kafka}, Topic: s.topic, Partition: int(s.partition), MaxWait: time.Second})
	defer reader.Close()
	if err := reader.SetOffset(s.from); err != nil { // FirstOffset is -2
		return []string{fmt.Sprint(s.topic, " error ", err)}
	}
	for range s.count {
		ctx, cancel := context.WithTimeout(o.t.Context(), idle)
		m, err := reader.FetchMessage(ctx)
		cancel()
		if err != nil {
			return append(lines, fmt.Sprint(s.topic, " error ", err))
		}
		r := outRecord{topic: m.Topic, partition: int32(m.Partition), offset: m.Offset, timestamp: stampOf(m.Time), key: m.Key, value: m.Value}
		for _, h := range m.Headers {
			r.headers = append(r.headers, outHeader{h.Key, h.Value})
		}
		lines = append(lines, r.String())
	}
	return lines
}
