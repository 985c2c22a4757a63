package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The size of a large company. Each of its groups is one consumer of Kafka 0.8, on the ZooKeeper port.
const (
	companyTopics, companyGroups = 5000, 2000
	// sharedTopic is the one topic that the groups read. All others have one partition.
	sharedTopic, sharedPartitions = "shared", 4
	companyCap                    = 512 << 20

	// weighedGroups make a group's memory stand out from the noise of the heap.
	weighedGroups = 500
	// settleFor lets the daemon's observers read all groups.
	settleFor = 10 * time.Second
	// companyLimit bounds a wait for thousands of groups or topics.
	companyLimit = 5 * time.Minute
)

// A company is a daemon with all its observers at work.
type company struct {
	*daemon
	pprof string // host:port
}

// startCompany returns a daemon with so many topics.
func (b *bench) startCompany(ctx context.Context, dir string, topics int) (*company, error) {
	var p, more ports
	if err := findPorts(&p, &more); err != nil {
		return nil, err
	}
	c := &company{pprof: loopback(more.peer)}
	var err error
	c.daemon, err = b.startDaemon(ctx, filepath.Join(b.dir, dir), p, append(withZooKeeper(p), "--http", loopback(more.client), "--pprof-listen", c.pprof)...)
	if err != nil {
		return nil, err
	}
	if err := createMany(ctx, c.kafka, companyPartitions(topics)); err != nil {
		c.Kill()
		return nil, err
	}
	return c, nil
}

// companyPartitions returns the numbers of partitions of so many topics.
func companyPartitions(topics int) map[string]int {
	partitions := map[string]int{sharedTopic: sharedPartitions}
	for i := range topics - 1 {
		partitions[fmt.Sprintf("team.events.topic-%05d", i)] = 1
	}
	return partitions
}

func createMany(ctx context.Context, address string, partitions map[string]int) error {
	for batch := range slices.Chunk(slices.Sorted(maps.Keys(partitions)), 100) {
		req := kmsg.NewPtrCreateTopicsRequest()
		req.TimeoutMillis = int32(companyLimit.Milliseconds())
		for _, topic := range batch {
			req.Topics = append(req.Topics, kmsg.CreateTopicsRequestTopic{Topic: topic, NumPartitions: int32(partitions[topic]), ReplicationFactor: 1})
		}
		err := (&store{name: "Muster", address: address}).request(ctx, req, func(resp kmsg.Response) (code int16) {
			for _, t := range resp.(*kmsg.CreateTopicsResponse).Topics {
				code = cmp.Or(code, t.ErrorCode)
			}
			return code
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// liveHeap returns the least of a few looks at the heap, because each also has what was allocated
// since its collection.
func (c *company) liveHeap(ctx context.Context) (float64, error) {
	least := math.Inf(1)
	for range 5 {
		bytes, err := c.heapAfterCollection(ctx)
		if err := errors.Join(err, sleep(ctx, time.Second)); err != nil {
			return 0, fmt.Errorf("read the heap's profile: %w", err)
		}
		least = min(least, bytes)
	}
	return least, nil
}

func (c *company) heapAfterCollection(ctx context.Context) (float64, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.pprof+"/debug/pprof/heap?gc=1&debug=1", nil)
	if err != nil {
		return 0, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		return 0, err
	}
	return strconv.ParseFloat(lineAfter(string(text), "# HeapAlloc", "="), 64)
}

// weighGroups gives the heap that a group takes, with its session and its keys in etcd, beside few and many topics.
func (b *bench) weighGroups(ctx context.Context) error {
	each := map[string][]float64{}
	patterns := []string{"static", "white_list"}
	for _, topics := range []int{companyTopics / 10, companyTopics} {
		for _, pattern := range patterns {
			bytes, err := b.weighGroup(ctx, topics, pattern)
			if err != nil {
				return err
			}
			each[pattern] = append(each[pattern], bytes)
			b.figure("scale", fmt.Sprintf("a group's heap beside %d topics, %s", topics, pattern), "kB").add(bytes / 1000)
		}
	}
	for _, pattern := range patterns {
		b.figure("scale", "a group's heap beside 10 times the topics, "+pattern, "times").target(1.2).add(each[pattern][1] / each[pattern][0])
	}
	return nil
}

func (b *bench) weighGroup(ctx context.Context, topics int, pattern string) (bytes float64, _ error) {
	c, err := b.startCompany(ctx, fmt.Sprint("weigh-", topics, pattern), topics)
	if err != nil {
		return 0, err
	}
	defer c.Kill()
	settled := func() (float64, error) {
		if err := sleep(ctx, settleFor); err != nil {
			return 0, err
		}
		return c.liveHeap(ctx)
	}
	// The first group starts what all groups share.
	err = withOldGroups(ctx, c.zookeeper, "first", pattern, 1, func(time.Duration) error {
		before, err := settled()
		if err != nil {
			return err
		}
		return withOldGroups(ctx, c.zookeeper, "group", pattern, weighedGroups, func(time.Duration) error {
			after, err := settled()
			bytes = (after - before) / weighedGroups
			return err
		})
	})
	return bytes, err
}

// runUnderCap runs the whole company in a control group with little memory. A lost session fails it.
func (b *bench) runUnderCap(ctx context.Context) error {
	capped, remove, err := b.withMemoryCap(companyCap)
	if err != nil {
		return err
	}
	defer remove()
	c, err := capped.startCompany(ctx, "capped", companyTopics)
	if err != nil {
		return err
	}
	defer c.Kill()
	return withOldGroups(ctx, c.zookeeper, "group", "static", companyGroups, func(time.Duration) error {
		err := until(ctx, time.Second, companyLimit, "muster status finds all groups healthy", func() (bool, error) {
			text, err := b.capture(ctx, companyLimit, "status", c.client("status")...)
			return err == nil && strings.Contains(text, fmt.Sprint(companyGroups, " groups, none unhealthy")), c.Alive()
		})
		if err != nil {
			return err
		}
		before, err1 := c.cpu()
		err2 := sleep(ctx, idleFor)
		after, err3 := c.cpu()
		peak, err4 := c.memory("VmHWM")
		heap, err5 := c.liveHeap(ctx)
		if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
			return err
		}
		b.figure("scale", "2,000 groups beside 5,000 topics, under a cap of 512 MiB: VmHWM", "MiB").target(companyCap >> 20).add(peak)
		b.figure("scale", "… their live heap", "MiB").add(heap / (1 << 20))
		b.figure("scale", "… CPU at rest", "% of a core").add(100 * (after - before).Seconds() / idleFor.Seconds())
		return nil
	})
}

// withMemoryCap returns a bench whose program runs in a new control group. It needs root.
func (b *bench) withMemoryCap(bytes int) (_ *bench, remove func(), _ error) {
	dir, limit := "/sys/fs/cgroup/memory", "memory.limit_in_bytes"
	if _, err := os.Stat(filepath.Join(dir, limit)); err != nil { // version 2
		dir, limit = "/sys/fs/cgroup", "memory.max"
	}
	dir, err := os.MkdirTemp(dir, "muster-figures-")
	if err != nil {
		return nil, nil, fmt.Errorf("make a control group, which needs root: %w", err)
	}
	remove = func() { _ = os.Remove(dir) } // an empty one does no harm
	quote := func(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
	script := fmt.Sprintf("#!/bin/sh\necho $$ >%s && exec %s \"$@\"\n", quote(filepath.Join(dir, "cgroup.procs")), quote(b.binary))
	capped := *b
	capped.binary = filepath.Join(b.dir, "capped-muster")
	if err := errors.Join(os.WriteFile(filepath.Join(dir, limit), []byte(strconv.Itoa(bytes)), 0), os.WriteFile(capped.binary, []byte(script), 0o700)); err != nil {
		remove()
		return nil, nil, fmt.Errorf("limit the memory of a control group: %w", err)
	}
	return &capped, remove, nil
}

// withOldGroups starts n groups that read one topic, and calls f with the time until all owned their
// partitions. They keep their sessions while f runs.
func withOldGroups(ctx context.Context, address, prefix, pattern string, n int, f func(took time.Duration) error) error {
	var number atomic.Int64
	started, began := make(chan error, n), time.Now()
	keep := func(ctx context.Context, z zkSession) error {
		err := startOldConsumer(z, fmt.Sprint(prefix, "-", number.Add(1)), pattern, sharedTopic, map[string]int{sharedTopic: sharedPartitions})
		started <- err
		if err != nil {
			return err
		}
		return keepAlive(ctx, z)
	}
	return withSessions(ctx, address, n, func(zkSession) error { return nil }, keep, func() error {
		for range n {
			if err := <-started; err != nil {
				return err
			}
		}
		return f(time.Since(began))
	})
}

// A zkClient has the requests of an old consumer's start.
type zkClient interface {
	create(path, data string, flags int) error
	children(path string) (int, error)
	get(path string, watch bool) (string, error)
}

// startOldConsumer sends what the only consumer of a group sends in Kafka 0.8.2, until it owns all
// partitions of the topics. It sets no watch on its group, whose events it would have to read.
func startOldConsumer(z zkClient, group, pattern, subscription string, partitions map[string]int) error {
	dir, id := "/consumers/"+group, group+"_host-1700000000000-0123abcd"
	registration := fmt.Sprintf(`{"version":1,"subscription":{%q:1},"pattern":%q,"timestamp":"1700000000000"}`, subscription, pattern)
	if err := z.create(dir+"/ids/"+id, registration, zkEphemeral); err != nil {
		return err
	}
	for _, path := range []string{"/brokers/ids", dir + "/ids"} {
		if _, err := z.children(path); err != nil {
			return err
		}
	}
	if _, err := z.get(dir+"/ids/"+id, false); err != nil {
		return err
	}
	var owners []string
	for topic, n := range partitions {
		if _, err := z.get("/brokers/topics/"+topic, true); err != nil {
			return err
		}
		for p := range n {
			if _, err := z.get(fmt.Sprintf("%s/offsets/%s/%d", dir, topic, p), false); err != nil && !errors.Is(err, zkNoNode) {
				return err
			}
			owners = append(owners, fmt.Sprintf("%s/owners/%s/%d", dir, topic, p))
		}
	}
	for _, path := range owners {
		if err := z.create(path, id+"-0", zkEphemeral); err != nil {
			return err
		}
	}
	return nil
}

// children returns the number of a node's children.
func (z zkSession) children(path string) (int, error) {
	b, err := z.do(zkGetChildren, path, false)
	if err != nil {
		return 0, fmt.Errorf("list %s: %w", path, err)
	}
	if len(b) < 4 {
		return 0, fmt.Errorf("list %s: a reply of %d bytes", path, len(b))
	}
	return int(binary.BigEndian.Uint32(b)), nil
}

// compareStarts times the start of many small consumers, and of one large one, beside ZooKeeper.
func (b *bench) compareStarts(ctx context.Context) error {
	partitions := companyPartitions(companyTopics - sharedPartitions + 1)
	many := func(k *keeper, group string) (took time.Duration, err error) {
		err = withOldGroups(ctx, k.address, group, "static", companyGroups, func(d time.Duration) error { took = d; return nil })
		return took, err
	}
	large := func(k *keeper, group string) (time.Duration, error) {
		began := time.Now()
		z, err := dialZooKeeper(k.address)
		if err != nil {
			return 0, err
		}
		defer z.close()
		if _, err := z.children("/brokers/topics"); err != nil {
			return 0, err
		}
		err = startOldConsumer(z, group, "white_list", ".*", partitions)
		return time.Since(began), err
	}
	return b.withKeepers(ctx, "starts", func(ctx context.Context, servers []*keeper) error {
		if err := errors.Join(createMany(ctx, servers[0].kafka, partitions), servers[1].imitateTopics(partitions)); err != nil {
			return err
		}
		return errors.Join(b.timeStarts(ctx, servers, "2,000 groups start", "many", many),
			b.timeStarts(ctx, servers, "a consumer of .* claims 5,000 partitions", "large", large))
	})
}

func (b *bench) timeStarts(ctx context.Context, servers []*keeper, name, prefix string, start func(k *keeper, group string) (time.Duration, error)) error {
	err := b.warmKeepers(ctx, servers, name, func(k *keeper, group string) (float64, error) {
		took, err := start(k, prefix+group)
		return 1 / took.Seconds(), err
	})
	if err != nil {
		return err
	}
	for run := range b.runs {
		var seconds []float64
		for _, k := range servers {
			before, err1 := k.cpu()
			took, err2 := start(k, fmt.Sprint(prefix, run))
			after, err3 := k.cpu()
			if err := errors.Join(err1, err2, err3, sleep(ctx, time.Second)); err != nil {
				return fmt.Errorf("%s%s: %w", k.label, name, err)
			}
			seconds = append(seconds, took.Seconds())
			b.figure("scale", k.label+name, "s").addTime(took)
			b.figure("scale", k.label+"… "+name+" and stops, CPU", "s").addTime(after - before)
		}
		b.figure("scale", name+", of ZooKeeper's time", "times").target(1).add(seconds[0] / seconds[1])
	}
	return nil
}

// imitateTopics gives ZooKeeper the nodes that brokers would.
func (k *keeper) imitateTopics(partitions map[string]int) error {
	z, err := dialZooKeeper(k.address)
	if err != nil {
		return err
	}
	defer z.close()
	err = errors.Join(z.create("/consumers", "", zkPersistent), z.create("/brokers/ids/1", `{"version":1,"host":"localhost","port":9092}`, zkPersistent))
	for topic, n := range partitions {
		var replicas []string
		for p := range n {
			replicas = append(replicas, fmt.Sprintf(`"%d":[1]`, p))
		}
		if err == nil {
			err = z.create("/brokers/topics/"+topic, `{"version":1,"partitions":{`+strings.Join(replicas, ",")+`}}`, zkPersistent)
		}
	}
	return err
}

// compareDualCommits gives the time of a dual commit at the ZooKeeper port as a multiple of a single one.
func (b *bench) compareDualCommits(ctx context.Context) error {
	kinds := slices.DeleteFunc(slices.Clone(dualKinds), func(k dualKind) bool { return k.load.zookeeper == 0 })
	return b.withOffsetsIn(ctx, "etcd", func(c *cluster) error {
		for run := range b.runs {
			var took []float64
			for i, k := range kinds {
				l, err := c.dualLoad(ctx, k, fmt.Sprintf("run-%d-kind-%d", run, i))
				if err != nil {
					return fmt.Errorf("prepare %s: %w", k.name, err)
				}
				r, err := l.run(b.commits, 0)
				if err != nil {
					return fmt.Errorf("%s: %w", k.name, err)
				}
				took = append(took, ms(r.p50))
				b.figure("scale", "a commit: "+k.name+", p50", "ms").add(ms(r.p50))
			}
			b.figure("scale", "a dual commit at the ZooKeeper port, of a single one", "times").target(1.3).add(took[1] / took[0])
		}
		return nil
	})
}
