package conformance

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

var besideFlag = flag.String("beside", "", "BenchmarkObserver: another muster program to measure at the same time")

// BenchmarkObserver measures a daemon that only observes 500 stopped groups and streams the page.
// The share of a core varies too much between runs to compare builds, so -beside runs two at once.
func BenchmarkObserver(b *testing.B) {
	daemons := map[string]int{"daemon": startObserved(b, plainBinary(newSandbox(b)))}
	if *besideFlag != "" {
		daemons["beside"] = startObserved(b, *besideFlag)
	}
	time.Sleep(scaleWindow) // the first look at the groups costs more
	before := map[string]time.Duration{}
	for name, pid := range daemons {
		before[name] = cpuTime(b, pid)
	}
	for b.Loop() {
		time.Sleep(scaleWindow)
	}
	for name, pid := range daemons {
		b.ReportMetric(100*(cpuTime(b, pid)-before[name]).Seconds()/b.Elapsed().Seconds(), name+"-%")
	}
}

// startObserved starts a daemon with its groups and an open page, and returns its process id. A fifth of
// the groups have their offsets in the registry, and a tenth are behind in all their partitions.
func startObserved(b *testing.B, binary string) int {
	box, ctx := newSandbox(b), b.Context()
	p := &pageRun{cluster: newCluster(box), http: "127.0.0.1:" + freePorts(box, 1)[0]}
	p.muster = binary
	p.serve()
	check := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	var clients [2]*kgo.Client // that commit to the registry, and to the topic
	for i, version := range []int16{0, 8} {
		versions := kversion.Stable()
		versions.SetMaxKeyVersion(kmsg.OffsetCommit.Int16(), version)
		k, err := kgo.NewClient(kgo.SeedBrokers(p.kafka), kgo.MaxVersions(versions), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		check(err)
		defer k.Close()
		clients[i] = k
	}
	var unread []*kgo.Record
	for i := range scaleGroups {
		admin, topic, offsets := kadm.NewClient(clients[min(i%5, 1)]), fmt.Sprintf("topic-%03d", i), kadm.Offsets{}
		_, err := admin.CreateTopic(ctx, scalePartitions, 1, nil, topic)
		check(err)
		for n := range int32(scalePartitions) {
			offsets.AddOffset(topic, n, 0, -1)
			if i < scaleGroups/10 {
				unread = append(unread, &kgo.Record{Topic: topic, Partition: n})
			}
		}
		check(admin.CommitAllOffsets(ctx, fmt.Sprintf("group-%03d", i), offsets))
	}
	check(clients[1].ProduceSync(ctx, unread...).FirstErr())

	page, err := http.Get("http://" + p.http + "/events")
	check(err)
	var reading sync.WaitGroup
	reading.Go(func() { _, _ = io.Copy(io.Discard, page.Body) }) // until it is closed
	b.Cleanup(func() {
		page.Body.Close()
		reading.Wait()
	})
	return p.daemon.Pid()
}
