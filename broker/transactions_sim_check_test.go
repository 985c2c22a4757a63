package broker

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/registry"
)

func (s *sim) transactions() []*simTransaction {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.history
}

// saw notes that a reader has got a record or an offset as committed.
func (s *sim) saw(value string) *simTransaction {
	index, _ := strconv.Atoi(value) // the producers write only numbers
	x := s.transactions()[index]
	if !x.mayCommit.Load() {
		s.errorf("transaction %d is open or aborted, but is read as committed", index)
	}
	x.mustCommit.Store(true)
	return x
}

// fetchOffset returns a job's next input. A stable one must be after all that is known to be committed.
func (s *sim) fetchOffset(group string, job int32, stable bool, send func(*simCall) error) (int64, error) {
	var least int64
	for _, x := range s.transactions() {
		if stable && x.job == job && x.mustCommit.Load() {
			least = max(least, x.input+1)
		}
	}
	c := s.call(group, &kmsg.OffsetFetchRequest{Version: 7, Group: group, RequireStable: stable, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "in", Partitions: []int32{job}}}})
	if err := send(c); err != nil {
		return 0, err
	}
	got := c.resp.(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0]
	if got.Offset >= 0 {
		s.saw(*got.Metadata)
	}
	if max(got.Offset, 0) < least {
		s.errorf("job %d has the stable offset %d in group %s, but has committed %d", job, got.Offset, group, least)
	}
	return max(got.Offset, 0), nil
}

// read returns the transaction of each committed record in a partition, and whether one is open there.
func (s *sim) read(partition int32, send func(*simCall) error) (list []*simTransaction, open bool, err error) {
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.IsolationLevel = 11, 1
	req.Topics = []kmsg.FetchRequestTopic{{Topic: "out", Partitions: []kmsg.FetchRequestTopicPartition{{Partition: partition, CurrentLeaderEpoch: -1, PartitionMaxBytes: 1 << 20}}}}
	c := s.call(fmt.Sprint("out", partition), req)
	if err := send(c); err != nil {
		return nil, false, err
	}
	got, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{IsolationLevel: kgo.ReadCommitted()},
		&c.resp.(*kmsg.FetchResponse).Topics[0].Partitions[0], kgo.DefaultDecompressor(), nil)
	for _, r := range got.Records {
		list = append(list, s.saw(string(r.Value)))
	}
	return list, got.LastStableOffset != got.HighWatermark, got.Err
}

// check lets all transactions time out and their ids expire, and then compares the logs and the
// offsets with the history. The schedule must have ended its faults and its producers.
func (s *sim) check() {
	time.Sleep(simTimeout + simExpiration + 15*time.Second)
	found := make([][simOutputs]int, len(s.history))
	for p := range int32(simOutputs) {
		list, open, err := s.read(p, (*simCall).do)
		s.must(err)
		if open {
			s.errorf("a transaction hangs in partition %d", p)
		}
		for _, x := range list {
			found[x.index][p]++
		}
	}
	var done [simJobs]int64
	for i, x := range s.history {
		if !x.mustCommit.Load() {
			continue
		}
		if found[i] != x.records {
			s.errorf("transaction %d is lost or torn: the partitions have %v of its records %v", i, found[i], x.records)
		}
		if x.input != done[x.job] {
			s.errorf("transaction %d has committed input %d of job %d, but %d was next", i, x.input, x.job, done[x.job])
		}
		done[x.job] = x.input + 1
	}
	for job, want := range done {
		for _, group := range s.groups {
			if got, err := s.fetchOffset(group, int32(job), true, (*simCall).do); err != nil || got != want {
				s.errorf("job %d has output for %d inputs, but offset %d in group %s (error: %v)", job, want, got, group, err)
			}
		}
	}
	s.checkNothingLeft()
	s.t.Logf("the jobs have committed %v of %d transactions", done, len(s.history))
}

func (s *sim) checkNothingLeft() {
	for n := range s.nodes {
		for _, name := range []string{"muster_transactions_memory_bytes", "muster_transactions_preparing"} {
			if got := s.gauge(n, name); got != 0 {
				s.errorf("daemon %d is left with %s %v", n, name, got)
			}
		}
	}
	if keys := s.keys(isTransactionKey); len(keys) > 0 {
		s.errorf("the registry is left with %q", keys)
	}
}

func (s *sim) keys(match func(string) bool) (keys []string) {
	res, err := s.store.Range(s.t.Context(), registry.RangeRequest{Key: "/", Prefix: true})
	s.must(err)
	for _, kv := range res.KVs {
		keys = append(keys, kv.Key)
	}
	return slices.DeleteFunc(keys, func(key string) bool { return !match(key) })
}

func (s *sim) gauge(node int, name string) float64 {
	families, err := s.boot(node).daemon.metrics.Gather()
	for _, f := range families {
		if f.GetName() == name {
			return f.Metric[0].GetGauge().GetValue()
		}
	}
	s.t.Fatalf("no gauge %s: %v", name, err)
	return 0
}
