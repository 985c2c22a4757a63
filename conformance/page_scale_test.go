package conformance

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	scaleGroups     = 500
	scalePartitions = 10               // of each group's own topic
	scaleWindow     = 22 * time.Second // two of the daemon's polls
)

// BenchmarkPageAtScale measures the page with 500 groups and 5,000 partitions. A fifth of the
// groups are "muster consume" processes; the others are classic and consumer groups of franz-go.
// Every topic gets a record each second, so every row changes at every poll.
//
//	go test -run '^$' -bench PageAtScale -benchtime 5x -timeout 20m -binary PATH
func BenchmarkPageAtScale(b *testing.B) {
	p := newPageRun(b)
	w, stop := p.browser, p.startManyGroups()
	until(b, patience, "all groups commit", func() bool {
		return len(regexp.MustCompile(` stable .* (keeping|caught)-up `).FindAll(p.tool("groups", "list"), -1)) == scaleGroups
	})
	times, shares := stopwatch{}, map[string][]float64{}
	spend := func(name string) {
		time.Sleep(2 * time.Second) // the load itself is measured apart
		daemon, browser := cpuTime(b, p.daemon.Pid()), browserTime(b)
		time.Sleep(scaleWindow)
		shares["daemon-"+name] = append(shares["daemon-"+name], 100*(cpuTime(b, p.daemon.Pid())-daemon).Seconds()/scaleWindow.Seconds())
		shares["browser-"+name] = append(shares["browser-"+name], 100*(browserTime(b)-browser).Seconds()/scaleWindow.Seconds())
	}
	show := func() {
		w.open(p.url)
		w.shows("#summary", fmt.Sprintf(`^%d groups`, scaleGroups))
		w.shows("#groups tr:first-child", `^group-`)
	}
	for b.Loop() {
		w.open("about:blank")
		spend("closed")
		times.measure("first-view", show)
		spend("open")
		for range 50 { // the list grows as it is scrolled
			eval[bool](w, `new Promise((done) => { scrollTo(0, 1e6); requestAnimationFrame(() => setTimeout(done, 0, true)); })`)
		}
		w.holds(`document.querySelectorAll('#groups tr').length === %s`, scaleGroups)
		spend("scrolled")
		for _, text := range []string{"group-4", "group-49", "group-499", ""} {
			times["filter"] = append(times["filter"], time.Duration(eval[float64](w, typeFilter, text)*float64(time.Millisecond)))
		}
	}
	// Without clients, all that the daemon does is to observe the groups and to serve the page.
	stop()
	time.Sleep(scaleWindow) // the daemon sees them leave
	for range 3 {
		w.open("about:blank")
		times.measure("first-view-quiet", show)
		spend("quiet")
	}
	times.report(b)
	for name, list := range shares {
		sum := 0.0
		for _, share := range list {
			sum += share
		}
		b.ReportMetric(sum/float64(len(list)), name+"-%")
	}
}

// typeFilter returns the milliseconds from a change of the filter until the next picture.
const typeFilter = `new Promise((done) => {
	const filter = document.getElementById('filter'), began = performance.now();
	filter.value = %s;
	filter.dispatchEvent(new Event('input'));
	requestAnimationFrame(() => setTimeout(() => done(performance.now() - began)));
})`

// startManyGroups starts the groups and their producer.
func (p *pageRun) startManyGroups() (stop func()) {
	ctx, cancel := context.WithCancel(p.t.Context())
	var work sync.WaitGroup
	var processes []*process
	stop = sync.OnceFunc(func() {
		for _, member := range processes {
			member.signal(syscall.SIGTERM)
		}
		cancel()
		work.Wait()
	})
	p.t.Cleanup(stop)
	client := func(options ...kgo.Opt) *kgo.Client {
		k, err := kgo.NewClient(append(options, kgo.SeedBrokers(p.kafka), kgo.DisableClientMetrics())...)
		if err != nil {
			p.t.Fatal(err)
		}
		return k
	}
	producer := client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	topic := func(i int) string { return fmt.Sprintf("topic-%03d", i) }
	for i := range scaleGroups {
		if _, err := kadm.NewClient(producer).CreateTopic(ctx, scalePartitions, 1, nil, topic(i)); err != nil {
			p.t.Fatal(err)
		}
		group := fmt.Sprintf("group-%03d", i)
		if i%5 == 0 {
			processes = append(processes, p.start(group, nil, nil, p.consumeArgs(group, "node", topic(i))...))
			continue
		}
		options := []kgo.Opt{kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic(i))}
		if i%2 == 0 {
			options = append(options, kgo.ServerSideBalancer())
		}
		k := client(options...)
		work.Go(func() {
			defer k.Close()
			for ctx.Err() == nil {
				k.PollFetches(ctx)
			}
		})
	}
	work.Go(func() {
		defer producer.Close()
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		for n := int32(0); ctx.Err() == nil; n++ {
			for i := range scaleGroups {
				producer.Produce(ctx, &kgo.Record{Topic: topic(i), Partition: n % scalePartitions}, nil)
			}
			<-tick.C
		}
	})
	return stop
}

// cpuTime is the processor time that a process has used.
func cpuTime(b *testing.B, pid int) time.Duration {
	return must(b, func() (time.Duration, error) { return rig.CPUTime(pid) })
}

// browserTime is cpuTime for all processes of the browser that this process has started.
func browserTime(b *testing.B) (total time.Duration) {
	names, _ := filepath.Glob("/proc/[0-9]*/comm")
	for _, name := range names {
		if comm, _ := os.ReadFile(name); string(comm) != "chromium\n" {
			continue
		}
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(name)))
		for fields := rig.Stat(pid); len(fields) > 1; {
			parent, _ := strconv.Atoi(fields[1])
			if fields = rig.Stat(parent); parent == os.Getpid() {
				total += cpuTime(b, pid)
				break
			}
		}
	}
	return total
}
