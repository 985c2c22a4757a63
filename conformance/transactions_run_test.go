package conformance

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const jobPartitions = 3

// tally compares a job's outputs with those that its inputs call for, which all differ.
type tally struct {
	due     []string // in the order of the inputs
	missing map[string]bool
	surplus []string // repeated, or never due
	whole   int      // due[:whole] have all been seen
}

func newTally(due []string) *tally {
	t := &tally{missing: map[string]bool{}}
	t.expect(due...)
	return t
}

func (t *tally) expect(outputs ...string) {
	t.due = append(t.due, outputs...)
	for _, o := range outputs {
		t.missing[o] = true
	}
}

func (t *tally) see(outputs ...string) {
	for _, o := range outputs {
		if !t.missing[o] {
			t.surplus = append(t.surplus, o)
		}
		delete(t.missing, o)
	}
	for t.whole < len(t.due) && !t.missing[t.due[t.whole]] {
		t.whole++
	}
}

func (t *tally) hasFirst(n int) bool { return t.whole >= n }
func (t *tally) seen() int           { return len(t.due) - len(t.missing) }

func (t *tally) String() string {
	return fmt.Sprintf("%d of %d outputs are missing, first %q; %d are surplus, first %q", len(t.missing), len(t.due),
		t.due[t.whole:min(t.whole+1, len(t.due))], len(t.surplus), t.surplus[:min(5, len(t.surplus))])
}

// job is the instances of a program, which form a group.
type job struct {
	jobProgram
	instances []*process
	failures  int // instances that ended with an error

	// Guarded by jobRun.mu.
	inputs int
	tally  *tally
}

// jobRun feeds all jobs, and reads their output with read_committed while it is written.
type jobRun struct {
	txnSite
	jobs        []*job
	client      *kgo.Client
	stopFeeding func()
	mu          sync.Mutex
}

func startJobs(site txnSite, instances int) *jobRun {
	site.t.Helper()
	need(site.t, "kcat")
	r := &jobRun{txnSite: site, client: site.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))}
	admin := kadm.NewClient(r.client)
	admin.SetTimeoutMillis(int32(patience.Milliseconds()))
	for _, program := range jobPrograms(r.outside) {
		r.createTopic(r.client, program.input, jobPartitions)
		// Transactions span segments, and a restart has to find the aborted ones in closed segments.
		if _, err := admin.CreateTopic(r.t.Context(), jobPartitions, 1, map[string]*string{"segment.ms": new("5000")}, program.output); err != nil {
			r.t.Fatal(err)
		}
		j := &job{jobProgram: program, tally: newTally(nil), instances: make([]*process, instances)}
		r.jobs = append(r.jobs, j)
		reader := r.connect(kgo.ConsumeTopics(j.output), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(memberPause))
		r.repeat(func(ctx context.Context) { r.readOutput(ctx, j, reader) })
	}
	r.stopFeeding = r.repeat(func(context.Context) { r.feedInputs() })
	for _, j := range r.jobs {
		for slot := range instances {
			r.launch(j, slot)
		}
	}
	r.awaitProgress("at the start")
	return r
}

// feedInputs writes a record to each partition, or fills up a job's backlog. The client is
// idempotent and never gives up, and conclude checks that it has written all.
func (r *jobRun) feedInputs() {
	var records []*kgo.Record
	r.mu.Lock()
	for _, j := range r.jobs {
		n := jobPartitions
		if j.backlog > 0 {
			n = j.backlog - len(j.tally.missing)
		}
		for range n {
			j.inputs++
			key := fmt.Sprint("k", j.inputs)
			records = append(records, &kgo.Record{Topic: j.input, Partition: int32(j.inputs % jobPartitions), Key: []byte(key), Value: []byte("all " + key)})
			j.tally.expect(j.outputs(j.inputs)...)
		}
	}
	r.mu.Unlock()
	for _, record := range records {
		r.client.Produce(r.t.Context(), record, r.failIfDropped)
	}
}

func (r *jobRun) readOutput(ctx context.Context, j *job, reader *kgo.Client) {
	records := reader.PollFetches(ctx).Records()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, record := range records {
		j.tally.see(string(record.Key) + "=" + string(record.Value))
	}
}

func (r *jobRun) launch(j *job, slot int) {
	id := fmt.Sprintf("%s-%c", j.group, 'a'+slot)
	j.instances[slot] = r.start(id, nil, nil, j.command(id)...)
}

// supervise restarts instances that have ended, as a fenced producer must.
func (r *jobRun) supervise(j *job) {
	r.t.Helper()
	for slot, p := range j.instances {
		if p.Running() || len(j.tally.missing) == 0 {
			continue
		}
		if j.recovers {
			r.t.Fatalf("%s has ended: %s", p.Name, p.State())
		}
		if !p.Cmd.ProcessState.Success() {
			j.failures++
			r.t.Logf("%s has ended: %s", p.Name, lastError(p))
		}
		r.launch(j, slot)
	}
}

// lastError returns the last line of a log that is not part of a stack trace.
func lastError(p *process) (last string) {
	for line := range strings.Lines(tail(p.stderr)) {
		if !strings.HasPrefix(line, "\t") {
			last = strings.TrimSpace(line)
		}
	}
	return last
}

// awaitJobs waits until done is true of all jobs. It fails at once on a surplus output.
func (r *jobRun) awaitJobs(when string, done func(*job) bool) {
	r.t.Helper()
	began := time.Now()
	until(r.t, 2*javaPatience, when, func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		all := true
		for _, j := range r.jobs {
			if len(j.tally.surplus) > 0 || !done(j) && time.Since(began) > javaPatience {
				r.t.Fatalf("%s, %s: %v", j.group, when, j.tally)
			}
			r.supervise(j)
			all = all && done(j)
		}
		return all
	})
}

// awaitProgress waits until each job has processed new inputs of every partition, and all before
// them. A job with a backlog only has to go on.
func (r *jobRun) awaitProgress(when string) {
	r.t.Helper()
	const more = 4 * jobPartitions
	due, seen := map[*job]int{}, map[*job]int{}
	r.mu.Lock()
	for _, j := range r.jobs {
		due[j], seen[j] = len(j.tally.due), j.tally.seen()
	}
	r.mu.Unlock()
	r.awaitJobs(when, func(j *job) bool {
		return j.tally.hasFirst(due[j]+more) || j.backlog > 0 && j.tally.seen() >= seen[j]+more
	})
}

// conclude lets the jobs finish. Then their offsets must be at the end, no transaction may hang,
// and a second client must read the same output from the start.
func (r *jobRun) conclude() {
	r.t.Helper()
	r.stopFeeding()
	r.awaitJobs("at the end", func(j *job) bool { return len(j.tally.missing) == 0 })
	admin, ctx := kadm.NewClient(r.client), r.t.Context()
	for _, j := range r.jobs {
		for _, p := range j.instances {
			p.Kill()
		}
	}
	until(r.t, patience, "all transactions have ended", func() bool {
		open, err := admin.ListTransactions(ctx, nil, []string{"Ongoing", "PrepareCommit", "PrepareAbort"})
		return err == nil && len(open) == 0
	})
	until(r.t, patience, "no partition has an open transaction", func() bool {
		producers, err := admin.DescribeProducers(ctx, nil)
		return err == nil && !slices.ContainsFunc(producers.SortedPartitions(), func(p kadm.DescribedProducersPartition) bool { return p.Err != nil && p.Topic != consumerOffsets }) &&
			!slices.ContainsFunc(producers.SortedProducers(), func(p kadm.DescribedProducer) bool { return p.CurrentTxnStartOffset >= 0 })
	})
	for _, j := range r.jobs {
		if sum := r.stableOffsets(admin, j.group, j.input); sum != int64(j.inputs) {
			r.t.Errorf("%s has committed %d of %d inputs", j.group, sum, j.inputs)
		}
		again := newTally(j.tally.due)
		again.see(r.readWithKcat(j.output, "read_committed")...)
		if !again.hasFirst(len(again.due)) || len(again.surplus) > 0 {
			r.t.Errorf("%s, as kcat reads it: %v", j.group, again)
		}
		aborted := len(r.readWithKcat(j.output, "read_uncommitted")) - len(again.due)
		r.t.Logf("%s: %d inputs, %d aborted outputs, %d instances ended with an error", j.group, j.inputs, aborted, j.failures)
	}
}

// stableOffsets returns the sum of a group's offsets in a topic, once none is pending.
func (o *outside) stableOffsets(admin *kadm.Client, group, topic string) (sum int64) {
	o.t.Helper()
	var offsets kadm.OffsetResponses
	until(o.t, patience, group+" has no pending offsets", func() bool {
		var err error
		offsets, err = admin.FetchOffsets(kadm.RequireStable(o.t.Context()), group)
		return err == nil && offsets.Ok()
	})
	for _, offset := range offsets[topic] {
		sum += offset.At
	}
	return sum
}

// readWithKcat returns a topic's records as key=value.
func (o *outside) readWithKcat(topic, isolation string) []string {
	o.t.Helper()
	var out strings.Builder
	o.start("tool", nil, &out, "kcat", "-C", "-e", "-q", "-b", o.kafka, "-t", topic, "-K=", "-X", "fetch.wait.max.ms=10", "-X", "isolation.level="+isolation).exits(0, patience)
	return strings.FieldsFunc(out.String(), func(r rune) bool { return r == '\n' })
}
