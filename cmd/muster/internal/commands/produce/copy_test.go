package produce

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

// withCopier copies JSON to a topic whose two partitions are at the brokers with their numbers. test writes the input.
func withCopier(t *testing.T, limit string, test func(in io.Writer, kafka *kfake.Cluster)) (logs [2]int64, err error) {
	bubble.Test(t, func(t *testing.T) {
		must := func(err error) {
			if err != nil {
				t.Fatal(err)
			}
		}
		var network kfake.VirtualNetwork
		kafka, startErr := kfake.NewCluster(kfake.Ports(9092, 9093), kfake.ListenFn(network.Listen), kfake.SeedTopics(2, "t"),
			kfake.BrokerConfigs(map[string]string{"message.max.bytes": limit}))
		must(startErr)
		defer kafka.Close()
		for number := range int32(2) {
			must(kafka.MoveTopicPartition("t", number, number))
		}
		r, w := io.Pipe()
		c := &copier{sender: newSender(&topic{name: "t"}), input: r, keepPartition: true, notice: t.Logf}
		k, startErr := kgo.NewClient(append(c.options(), kgo.SeedBrokers(kafka.ListenAddrs()...), kgo.Dialer(network.DialContext))...)
		must(startErr)
		defer k.Close()
		c.client, c.topic.brokers = k, k
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		var copying sync.WaitGroup
		copying.Go(func() {
			defer r.Close()
			err = c.run(ctx)
		})
		test(w, kafka)
		w.Close()
		copying.Wait()
		for number := range logs {
			logs[number] = kafka.PartitionInfo("t", int32(number)).HighWatermark
		}
	})
	return logs, err
}

// delayBroker holds up each write to broker 0.
func delayBroker(kafka *kfake.Cluster, delay time.Duration) {
	kafka.ControlKey(kmsg.Produce.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		if kafka.CurrentNode() == 0 {
			kafka.SleepControl(func() { time.Sleep(delay) })
		}
		return nil, nil, false
	})
}

func writeLine(in io.Writer, partition, size int) {
	fmt.Fprintf(in, `{"partition":%d,"value":%q}`+"\n", partition, strings.Repeat("x", size))
}

func TestWriteWithoutAnAnswerGetsOneWarning(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var network kfake.VirtualNetwork
		kafka, err := kfake.NewCluster(kfake.Ports(9092), kfake.ListenFn(network.Listen), kfake.SeedTopics(1, "t"))
		if err != nil {
			t.Fatal(err)
		}
		defer kafka.Close()
		var warnings atomic.Int32
		k, err := kgo.NewClient(kgo.SeedBrokers(kafka.ListenAddrs()...), kgo.Dialer(network.DialContext), kgo.DisableIdempotentWrite(),
			kgo.WithHooks(&repeatWarner{notice: func(string, ...any) { warnings.Add(1) }}))
		if err != nil {
			t.Fatal(err)
		}
		defer k.Close()
		for i, want := range []int32{0, 1, 1} {
			if i > 0 {
				kafka.ControlKey(kmsg.Produce.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) { return nil, io.EOF, true })
			}
			if err := k.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr(); err != nil || warnings.Load() != want {
				t.Errorf("write %d: %d warnings and the error %v, want %d and none", i, warnings.Load(), err, want)
			}
		}
	})
}

func TestSlowPartitionDoesNotHoldUpTheOthers(t *testing.T) {
	logs, err := withCopier(t, "1000", func(in io.Writer, kafka *kfake.Cluster) {
		delayBroker(kafka, 5*time.Second)
		writeLine(in, 0, 1)
		time.Sleep(time.Second)
		writeLine(in, 1, 1)
		time.Sleep(time.Second)
		if slow, other := kafka.PartitionInfo("t", 0).HighWatermark, kafka.PartitionInfo("t", 1).HighWatermark; slow != 0 || other != 1 {
			t.Errorf("the slow partition has %d records, and the other %d; want 0 and 1", slow, other)
		}
	})
	if err != nil || logs != [2]int64{1, 1} {
		t.Errorf("the partitions have %v records, and the error is %v", logs, err)
	}
}

func TestLinesBehindASlowRefusalWaitForIt(t *testing.T) {
	logs, err := withCopier(t, "1000", func(in io.Writer, kafka *kfake.Cluster) {
		delayBroker(kafka, 2*time.Second)
		for range 3 {
			writeLine(in, 0, 400)
		}
		for range 50 {
			time.Sleep(170 * time.Millisecond)
			writeLine(in, 0, 1)
		}
	})
	if err != nil || logs[0] != 53 {
		t.Errorf("the partition has %d records, want 53; the error is %v", logs[0], err)
	}
}
