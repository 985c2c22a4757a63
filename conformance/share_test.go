package conformance

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"regexp"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Four kinds of workers accept every record, although two of them and one of three daemons are killed.
func TestShareGroup(t *testing.T) {
	t.Parallel()
	r := startShareRun(newSandbox(t), must(t, musterBinary), 3)
	r.killBoth(newRandom(t))
	r.awaitProgress("after the kills")
	r.conclude()
}

// The same through rounds of faults, on one daemon and on three.
func TestShareRounds(t *testing.T) {
	soakOnly(t, "waits for many restarts")
	t.Parallel()
	faults := []struct {
		name  string
		cause func(*shareRun, *rand.Rand)
	}{
		{"kill -9 of a daemon", (*shareRun).killDaemon},
		{"kill -9 of workers", (*shareRun).killWorkers},
		{"kill -9 of all daemons", (*shareRun).killAllDaemons},
		{"SIGSTOP of a worker", (*shareRun).freezeWorker},
		{"kill -9 of workers and a daemon", (*shareRun).killBoth},
	}
	binary := plainBinary(newSandbox(t))
	for _, daemons := range []int{1, 3} {
		t.Run(fmt.Sprint(daemons), func(t *testing.T) {
			r, random := startShareRun(newSandbox(t), binary, daemons), newRandom(t)
			for i := range cmp.Or(*roundsFlag, soakRounds(len(faults), 40)) {
				fault, began := faults[i%len(faults)], time.Now()
				fault.cause(r, random)
				r.awaitProgress(fmt.Sprintf("in round %d (%s)", i+1, fault.name))
				t.Logf("round %d, %s: %v", i+1, fault.name, since(began))
			}
			r.conclude()
		})
	}
}

// A proxy whose daemon is down accepts connections and closes them. The tests' producer must keep its records then.
func TestShareFeederOutlastsClosedConnections(t *testing.T) {
	t.Parallel()
	c := newCluster(newSandbox(t))
	var toClose atomic.Int32
	flags := c.behindProxy(func(client net.Conn, address string) {
		defer client.Close()
		server, err := net.Dial("tcp", address)
		if err != nil {
			return
		}
		go func() {
			defer server.Close()
			relayFrames(server, client, func([]byte) {
				if toClose.Add(-1) >= 0 {
					server.Close()
				}
			})
		}()
		relayFrames(client, server, func([]byte) {})
	})
	c.ready(c.start("daemon", nil, nil, c.serverArgs(flags...)...))
	o := &outside{c.sandbox, flags[slices.Index(flags, "--advertise")+1]}
	client := o.connect(kgo.ManualFlushing())
	o.createTopic(client, shareTopic, 1)
	for _, connections := range []int32{0, 8} {
		client.Produce(t.Context(), &kgo.Record{Topic: shareTopic}, o.failIfDropped)
		toClose.Store(connections)
		until(t, patience, "the proxy closes the connections", func() bool {
			client.ForceMetadataRefresh()
			return toClose.Load() <= 0
		})
		if err := client.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

// shareSite is one daemon or three behind a tap, with a topic that gets the values job-1, job-2 and so on.
type shareSite struct {
	*outside
	nodes      []*cluster
	flags      map[*cluster][]string
	client     *kgo.Client
	partitions int64
	fed        atomic.Int64
}

func startShareSite(b *sandbox, binary string, daemons int, partitions int32, tap shareTap) *shareSite {
	b.t.Helper()
	c := newThree(b)
	if daemons == 1 {
		c = &three{cluster: c.nodes[0], nodes: c.nodes[:1]}
	}
	c.use(binary)
	s := &shareSite{outside: &outside{b, c.kafka}, nodes: c.nodes, partitions: int64(partitions), flags: map[*cluster][]string{}}
	for _, n := range c.nodes {
		s.flags[n] = slices.Concat(c.flags, n.behindProxy(tap.relay), []string{"--offsets-topic-num-partitions", "3", "--session-timeout", "6s",
			"--group-share-min-session-timeout-ms", "6000", "--group-share-session-timeout-ms", "6000",
			"--group-share-min-heartbeat-interval-ms", "500", "--group-share-heartbeat-interval-ms", "500",
			"--group-share-min-record-lock-duration-ms", "5000", "--group-share-record-lock-duration-ms", "5000", "--group-share-delivery-count-limit", "10"})
	}
	s.startDaemons(s.nodes...)
	s.client = s.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	s.createTopic(s.client, shareTopic, partitions)
	return s
}

func (s *shareSite) startDaemons(nodes ...*cluster) {
	s.t.Helper()
	for _, n := range nodes {
		n.daemon = s.start(fmt.Sprint("daemon-", n.id), nil, nil, n.serverArgs(s.flags[n]...)...)
	}
	for _, n := range nodes {
		n.ready(n.daemon)
	}
}

// feedJobs writes n records to each partition ten times a second.
func (s *shareSite) feedJobs(n int64) (stop func()) {
	return s.repeat(func(context.Context) {
		for range n * s.partitions {
			job := s.fed.Add(1)
			s.client.Produce(s.t.Context(), &kgo.Record{Topic: shareTopic, Partition: int32(job % s.partitions), Value: fmt.Append(nil, "job-", job)}, s.failIfDropped)
		}
	})
}

// shareFromEarliest makes a group start at the beginning of its topics.
func shareFromEarliest(t testing.TB, client *kgo.Client, group string) {
	t.Helper()
	resp, err := (&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: new("earliest")}},
	}}}).RequestWith(t.Context(), client)
	if err != nil || resp.Resources[0].ErrorCode != 0 {
		t.Fatalf("set share.auto.offset.reset: %+v, %v", resp, err)
	}
}

const (
	shareRunGroup      = "workers"
	shareRunPartitions = 3
)

var shareRunKinds = []string{javaImplicit, javaExplicit, verifiable, franzWorker, franzWorker}

// shareRun is one group with more workers than partitions.
type shareRun struct {
	*shareSite
	judge        *shareJudge
	workers, all []*process // the current one of each of shareRunKinds, and all that ever ran
	stopFeeding  func()
}

func startShareRun(b *sandbox, binary string, daemons int) *shareRun {
	b.t.Helper()
	r := &shareRun{judge: newShareJudge()}
	r.shareSite = startShareSite(b, binary, daemons, shareRunPartitions, r.judge.tap)
	shareFromEarliest(b.t, r.client, shareRunGroup)
	for _, kind := range shareRunKinds {
		r.workers = append(r.workers, r.startWorker(kind))
	}
	r.stopFeeding = r.feedJobs(7)
	r.awaitProgress("at the start")
	return r
}

func (r *shareRun) startWorker(kind string) *process {
	p := shareWorker{kind, fmt.Sprint(kind, "-", len(r.all)), []string{shareRunGroup}, login{Address: r.kafka}}.start(r.sandbox)
	r.all = append(r.all, p)
	return p
}

func (r *shareRun) killDaemon(random *rand.Rand) {
	n := r.nodes[random.IntN(len(r.nodes))]
	n.daemon.Kill()
	r.startDaemons(n)
}

func (r *shareRun) killAllDaemons(*rand.Rand) {
	for _, n := range r.nodes {
		n.daemon.Kill()
	}
	r.startDaemons(r.nodes...)
}

func (r *shareRun) killWorkers(random *rand.Rand) {
	for _, slot := range random.Perm(len(r.workers))[:2] {
		r.workers[slot].Kill()
		r.workers[slot] = r.startWorker(shareRunKinds[slot])
	}
}

func (r *shareRun) killBoth(random *rand.Rand) {
	r.killWorkers(random)
	r.killDaemon(random)
}

// freezeWorker wakes a worker when the others have done its work.
func (r *shareRun) freezeWorker(random *rand.Rand) {
	p := r.workers[random.IntN(len(r.workers))]
	p.freeze()
	r.awaitFinished("while "+p.Name+" stands still", r.fed.Load()+200)
	p.thaw()
}

// await waits for a condition on the judge. It fails at once on a fault, or if a worker has ended.
func (r *shareRun) await(what string, done func(*shareJudge) bool) {
	r.t.Helper()
	until(r.t, javaPatience, what, func() bool {
		for _, p := range r.workers {
			if !p.Running() {
				r.t.Fatalf("%s: %s has ended: %s", what, p.Name, p.State())
			}
		}
		r.judge.mu.Lock()
		defer r.judge.mu.Unlock()
		if n := len(r.judge.faults); n > 0 {
			r.t.Fatalf("%s: %d faults, first: %s", what, n, r.judge.faults[0])
		}
		return done(r.judge)
	})
}

// awaitProgress waits until each worker has had an accept confirmed, and the group has caught up.
func (r *shareRun) awaitProgress(when string) {
	r.t.Helper()
	r.judge.mu.Lock()
	before := maps.Clone(r.judge.byClient)
	r.judge.mu.Unlock()
	for _, p := range r.workers {
		r.await(when+", "+p.Name+" accepts records", func(j *shareJudge) bool { return j.byClient[p.Name] > before[p.Name] })
	}
	r.awaitFinished(when, r.fed.Load())
}

// awaitFinished waits until the start offsets have passed the first n records. None may pass a
// record that no worker has accepted.
func (r *shareRun) awaitFinished(when string, n int64) {
	r.t.Helper()
	request := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: shareRunGroup}}}
	var last []string
	defer func() {
		if r.t.Failed() {
			r.t.Logf("each partition must reach offset %d; the producer still has %d records; the last response: %q",
				n/shareRunPartitions, r.client.BufferedProduceRecords(), last)
		}
	}()
	until(r.t, patience, fmt.Sprintf("%s, the start offsets pass %d records", when, n), func() bool {
		time.Sleep(memberPause)
		resp, err := request.RequestWith(r.t.Context(), r.client)
		if err != nil || len(resp.Groups[0].Topics) == 0 {
			last = []string{fmt.Sprintf("%+v, %v", resp, err)}
			return false
		}
		last = nil
		r.judge.mu.Lock()
		defer r.judge.mu.Unlock()
		passed := 0
		for _, p := range resp.Groups[0].Topics[0].Partitions {
			next := shareRecord{p.Partition, p.StartOffset}
			last = append(last, fmt.Sprintf("partition %d: code %d, lag %d, start offset %d (delivered %d times, accepted: %t)",
				p.Partition, p.ErrorCode, p.Lag, p.StartOffset, r.judge.delivered[next], r.judge.accepted[next]))
			for offset := range p.StartOffset {
				if record := (shareRecord{p.Partition, offset}); !r.judge.accepted[record] {
					r.t.Fatalf("%s, the start offset has passed %+v, which was delivered %d times and never accepted", when, record, r.judge.delivered[record])
				}
			}
			if p.StartOffset >= n/shareRunPartitions {
				passed++
			}
		}
		return passed == shareRunPartitions
	})
}

// conclude lets the workers finish. They must have printed every value, and no poll may have failed
// with an exception or an error code. franz-go also reports the connections that a kill breaks.
func (r *shareRun) conclude() {
	r.t.Helper()
	r.stopFeeding()
	fed := r.fed.Load()
	r.awaitFinished("at the end", fed)
	r.await("at the end", func(j *shareJudge) bool {
		deliveries := 0
		for _, n := range j.delivered {
			deliveries += n
		}
		r.t.Logf("%d records, %d deliveries, %d confirmed accepts", fed, deliveries, len(j.confirmed))
		return true
	})
	values, value, failure := map[string]bool{}, regexp.MustCompile(`job-\d+\b`), regexp.MustCompile(`poll: .*(Exception|[A-Z]_[A-Z]).*`)
	for _, p := range r.all {
		p.Kill()
		for _, v := range value.FindAllString(p.printed(), -1) {
			values[v] = true
		}
		if line := failure.FindString(p.printed()); line != "" {
			r.t.Errorf("%s: %s", p.Name, line)
		}
	}
	if len(values) != int(fed) {
		r.t.Errorf("the workers have printed %d of %d values", len(values), fed)
	}
}
