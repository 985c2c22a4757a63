package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// start finds the start offsets of newly claimed partitions. It reads the committed offsets
// only after the claim, when no former owner can commit any more. For a partition without
// one, it applies the reset policy and commits the result at once. It retries after an error,
// and never treats one as "nothing committed".
//
// It groups the deliveries by broker, so that a silent broker delays only its own partitions.
func (d *driver) start(list []*delivery) {
	byHome := map[int32][]*delivery{}
	for _, o := range list {
		byHome[o.Partition.Home] = append(byHome[o.Partition.Home], o)
	}
	reads := d.newStartReads(list)
	var brokers sync.WaitGroup
	for _, list := range byHome {
		brokers.Go(func() { d.startAtBroker(list, reads) })
	}
	brokers.Wait()
}

// startAtBroker uses reads for the first attempt.
func (d *driver) startAtBroker(list []*delivery, reads *startReads) {
	backoff := pause.Backoff{Min: minRetryPause, Max: maxRetryPause, Jitter: true}
	for len(list) > 0 {
		again := d.startOnce(list, reads)
		unsettled := make(map[*delivery]bool, len(again))
		for _, o := range again {
			unsettled[o] = true
		}
		for _, o := range list {
			if !unsettled[o] {
				close(o.settled)
			}
		}
		list = again
		reads = d.newStartReads(list)
		if len(list) > 0 && !backoff.Wait(d.ctx) {
			return
		}
	}
}

// startOnce makes one attempt, and returns the deliveries that need another.
func (d *driver) startOnce(list []*delivery, reads *startReads) (again []*delivery) {
	found, err := reads.committed()
	if err != nil {
		return list
	}
	if !reads.noOtherStore {
		d.compareStores(found)
	}
	var fresh, old []*delivery
	var positions []offsets.Fetched
	for _, o := range list {
		switch f, read := found[o]; {
		case !read:
			// One that overtakes stays even if it is revoked, because the next delivery waits only for this one.
			if o.overtakes() || o.waiting() {
				again = append(again, o)
			}
		case errors.Is(f.Err, offsets.ErrFenced):
			o.Fenced()
		case errors.Is(f.Err, client.ErrPending):
			d.notePending(o, f.Err)
			again = append(again, o)
		case f.Err != nil:
			d.warnings.Waiting("partition cannot start until its offset can be read", "error", f.Err)
			again = append(again, o)
		case f.Offset == offsets.None:
			fresh = append(fresh, o)
		default:
			old, positions = append(old, o), append(positions, f)
		}
	}
	again = append(again, d.startOld(old, positions, false)...)
	return append(again, d.startUncommitted(fresh, reads)...)
}

// pendingPatience is how long an offset may be pending before the consumer warns of it.
const pendingPatience = time.Second

// notePending warns of a pending offset, unless its transaction is short.
func (d *driver) notePending(o *delivery, err error) {
	switch now := time.Now(); {
	case o.warnAt.IsZero():
		o.warnAt = now.Add(pendingPatience)
	case now.After(o.warnAt):
		o.warnAt = now.Add(failureLogPause)
		d.warnings.Waiting("partition waits for a transaction, trying again", "error", err)
	}
}

// noteStart notes whether a broker has told where a partition starts. It warns of the first failure, and
// leaves the others to package retrylog.
func (d *driver) noteStart(o *delivery, warning string, err error) {
	if d.sessionContext().Err() != nil {
		return
	}
	if err != nil && !o.startFailed {
		o.startFailed = true
		d.warnings.Waiting(warning, "topic", o.Partition.Topic, "partition", o.Partition.Name(), "error", err)
	}
	d.failures.Note(retrylog.Partition("starting", o.Partition.Topic, o.Partition.Number), err, time.Now())
}

// startOld starts partitions at their committed offsets. It first compares each offset and its epoch with
// the log, because the client would silently start at the nearer end of a log that does not
// contain it. With fallback, the offsets come from the other store, and the next commit
// copies them.
func (d *driver) startOld(list []*delivery, positions []offsets.Fetched, fallback bool) (again []*delivery) {
	if len(list) == 0 {
		return nil
	}
	d.askBounds(list)
	checks := d.checkEpochs(list, positions)
	d.askStableEnds(list, positions, checks)
	for i, o := range list {
		facts := o.startFacts(positions[i], checks[i])
		err := cmp.Or(facts.first.err, facts.last.err, o.bounds[boundStable].err, checks[i].err)
		d.noteStart(o, "cannot compare the offset with the log, trying again", err)
		if err != nil {
			again = append(again, o)
			continue
		}
		at, why := facts.choose()
		where := []any{"topic", o.Partition.Topic, "partition", o.Partition.Name(), "was", at.committed.Offset, "log_start", facts.first.offset, "log_end", facts.last.offset}
		switch why {
		case atLoss:
			d.noteLoss(o, at.committed.Offset, at.from)
		case atOtherStore:
			d.warnings.Happened("offset out of range, starting at the other store's offset", append(where, "offset", at.from)...)
		case byReset:
			d.warnings.Happened("offset out of range, resetting it", append(where, "reset", cmp.Or(facts.reset, Smallest), "offset", at.from)...)
		}
		if at.outside && facts.mark == nil {
			o.unmarked.Store(&rewind{was: at.committed.Offset, to: at.from})
		}
		if fallback {
			at.committed, at.committedEpoch = offsets.Position{Offset: offsets.None}, offsets.Epoch{}
		}
		o.starts <- at
	}
	return again
}

func (o *delivery) startFacts(committed offsets.Fetched, check epochCheck) startFacts {
	f := startFacts{committed: committed, check: check, mark: o.mark.Load(), reset: o.d.c.cfg.Reset,
		first: o.bounds[timestampEarliest], last: o.bounds[timestampLatest]}
	f.stable = f.last.offset
	if end, asked := o.bounds[boundStable]; asked {
		f.stable = min(f.stable, end.offset)
	}
	return f
}

// askStableEnds adds the last stable offset to the bounds of each log that the reset policy starts at its end.
func (d *driver) askStableEnds(list []*delivery, positions []offsets.Fetched, checks []epochCheck) {
	if d.c.cfg.Reset != Largest || d.c.cfg.Isolation != ReadCommitted {
		return
	}
	var outside []*delivery
	for i, o := range list {
		if end, asked := o.bounds[boundStable]; asked && end.err == nil {
			continue
		}
		facts := o.startFacts(positions[i], checks[i])
		if _, why := facts.choose(); why == byReset && facts.first.err == nil && facts.last.err == nil {
			outside = append(outside, o)
		}
	}
	for i, end := range d.listOffsets(d.sessionContext(), ReadCommitted, outside, slices.Repeat([]int64{timestampLatest}, len(outside))) {
		outside[i].bounds[boundStable] = end
	}
}

// askBounds asks where the logs begin and end. It sends both requests at once, because a
// silent broker makes each take its full timeout. It keeps the answers of earlier attempts,
// since the two requests might never both succeed in one attempt. An old answer is safe: an
// offset that was within the log then is not beyond its end now. The end includes open
// transactions, because a committed offset may be inside one.
func (d *driver) askBounds(list []*delivery) {
	var calls sync.WaitGroup
	answers := map[int64]map[*delivery]logOffset{timestampEarliest: {}, timestampLatest: {}}
	for timestamp, found := range answers {
		calls.Go(func() {
			var missing []*delivery
			for _, o := range list {
				if r, asked := o.bounds[timestamp]; !asked || r.err != nil {
					missing = append(missing, o)
				}
			}
			for i, r := range d.listOffsets(d.sessionContext(), ReadUncommitted, missing, slices.Repeat([]int64{timestamp}, len(missing))) {
				found[missing[i]] = r
			}
		})
	}
	calls.Wait()
	for timestamp, found := range answers {
		for o, r := range found {
			o.bounds[timestamp] = r
		}
	}
}

// waiting reports whether the delivery is still wanted: not revoked, ended or lost.
func (o *delivery) waiting() bool {
	select {
	case <-o.Revoked():
		return false
	case <-o.done:
		return false
	default:
		return o.Alive()
	}
}

// overtakes reports whether an earlier delivery of the partition is still searching for its
// start. Both have the same token if the partition came back before it was released, so
// fencing does not order their commits. The earlier one could commit a later start after this
// one has begun, and skip the records in between.
func (o *delivery) overtakes() bool {
	if o.earlier == nil {
		return false
	}
	select {
	case <-o.earlier:
		return false
	default:
		return true
	}
}

// startFresh begins partitions for which nothing is committed.
func (d *driver) startFresh(list []*delivery, reads *startReads) (again []*delivery) {
	if len(list) == 0 {
		return nil
	}
	since, err := reads.since()
	if err != nil {
		d.log.Warn("cannot fetch offsets, trying again", "error", err)
		return list
	}
	timestamps := make([]int64, len(list))
	for i, o := range list {
		timestamps[i] = timestampOf(d.startPolicy(o.Partition, since))
	}
	resolved := d.listOffsets(d.sessionContext(), d.c.cfg.Isolation, list, timestamps)
	var commits []offsets.Commit
	var ready []*delivery
	var epochs []int32
	var atLogStart []registry.Partition
	for i, o := range list {
		d.noteStart(o, "cannot find where to start, trying again", resolved[i].err)
		if resolved[i].err != nil {
			again = append(again, o)
			continue
		}
		ready, epochs = append(ready, o), append(epochs, resolved[i].epoch)
		commit := offsets.Commit{Partition: o.Partition, Offset: resolved[i].offset, Token: o.Token}
		if timestamps[i] == timestampLatest && commit.Offset > 0 { // only a start at the end has records before it that the log can lose
			commit.Epoch, commit.TopicID = offsets.EpochOf(resolved[i].epoch), o.topicID()
		}
		commits = append(commits, commit)
		if timestamps[i] == timestampEarliest && !reads.noCutover {
			atLogStart = append(atLogStart, o.Partition)
		}
	}
	if !d.c.cfg.commitsStart() {
		d.tellCutover(atLogStart)
		for i, o := range ready {
			o.starts <- startAt{from: commits[i].Offset, epoch: epochs[i], committed: offsets.Position{Offset: offsets.None}, skipsNone: true}
		}
		return again
	}
	limited, cancel := context.WithTimeout(d.sessionContext(), d.storage.limit())
	defer cancel()
	outcomes, err := d.storage.Commit(limited, commits)
	d.countCommits(len(commits), outcomes)
	if err != nil && d.sessionContext().Err() == nil {
		d.log.Warn("cannot commit the start, trying again", "error", err)
	}
	stored := map[registry.Partition]bool{}
	for i, out := range outcomes {
		stored[commits[i].Partition] = out.Stored
	}
	d.tellCutover(slices.DeleteFunc(atLogStart, func(p registry.Partition) bool { return !stored[p] }))
	for i, o := range ready {
		if i < len(outcomes) && outcomes[i].Err != nil && d.sessionContext().Err() == nil {
			d.warnings.Waiting("cannot commit the start, trying again", "error", outcomes[i].Err)
		}
		switch {
		case i >= len(outcomes), !outcomes[i].Stored && !outcomes[i].Fenced:
			again = append(again, o) // the commit failed, or someone has written an offset: read it
		case outcomes[i].Fenced:
			o.Fenced()
		default:
			d.log.Info("no offset was committed", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", outcomes[i].Now.Offset)
			o.starts <- startAt{from: outcomes[i].Now.Offset, epoch: epochs[i], committed: outcomes[i].Now, skipsNone: true, after: commits[i].Epoch, committedEpoch: commits[i].Epoch}
		}
	}
	return again
}

// commitsStart reports whether the consumer commits the start of a partition that has no offset.
func (c *Config) commitsStart() bool {
	nextStartsHere := c.Reset != Largest
	return !c.ManualCommit || !(nextStartsHere || c.NoStartCommit)
}

// groupSince returns the earliest revision at which the registry shows the group: see
// [offsets.Store.Since], and its oldest registration.
func (d *driver) groupSince(ctx context.Context) (int64, error) {
	since, err := d.storage.Since(ctx)
	if err != nil {
		return 0, err
	}
	for kv := range d.view.Load().All(membership.ViewIDs) {
		if since == 0 || kv.CreateRevision < since {
			since = kv.CreateRevision
		}
	}
	return since, nil
}

// startPolicy returns Smallest for a partition that was created after the group. Its records were written
// for the group, so none may be skipped.
func (d *driver) startPolicy(p registry.Partition, groupSince int64) Reset {
	if t := d.topic(p.Topic); groupSince != 0 && t.PartitionSince(t.kv, p.Number) > groupSince {
		return Smallest
	}
	return d.c.cfg.Reset
}

type logOffset struct {
	offset int64
	epoch  int32
	err    error
	gapEnd int64 // see private.Tail
}

// listLimit bounds one ListOffsets request to all brokers, with the lookup before it. The client's
// own limits normally end it sooner.
const listLimit = 2 * brokerSilence

// listOffsets is askOffsets for the partitions of deliveries.
func (d *driver) listOffsets(ctx context.Context, level Isolation, list []*delivery, timestamps []int64) []logOffset {
	partitions := make([]registry.Partition, len(list))
	for i, o := range list {
		partitions[i] = o.Partition
	}
	return d.askOffsets(ctx, level, partitions, timestamps)
}

// askOffsets asks the brokers for one offset of each partition. Each partition has its own
// error, so a silent broker does not fail the partitions of the others.
func (d *driver) askOffsets(ctx context.Context, level Isolation, list []registry.Partition, timestamps []int64) []logOffset {
	out := make([]logOffset, len(list))
	if len(list) == 0 {
		return out
	}
	fail := func(err error) []logOffset {
		for i := range out {
			out[i].err = err
		}
		return out
	}
	brokers, err := d.fetch.brokers(ctx)
	if err != nil {
		return fail(fmt.Errorf("no broker is registered: %w", err))
	}
	ctx, cancel := context.WithTimeout(ctx, listLimit)
	defer cancel()
	index := map[registry.TopicPartition]int{}
	byTopic := map[string]*kmsg.ListOffsetsRequestTopic{}
	for i, partition := range list {
		index[partition.TopicPartition()] = i
		t := byTopic[partition.Topic]
		if t == nil {
			t = &kmsg.ListOffsetsRequestTopic{Topic: partition.Topic}
			byTopic[partition.Topic] = t
		}
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition, p.Timestamp = partition.Number, timestamps[i]
		client.SetTopicID(&p.UnknownTags, d.topic(partition.Topic).ID())
		t.Partitions = append(t.Partitions, p)
	}
	req := kmsg.NewPtrListOffsetsRequest()
	req.UnknownTags.Set(private.TagTail, nil)
	if level == ReadCommitted {
		req.IsolationLevel = client.ReadCommitted
	}
	for _, t := range byTopic {
		req.Topics = append(req.Topics, *t)
	}
	if err := d.fetch.findLeaders(ctx, maps.Keys(byTopic)); err != nil {
		return fail(fmt.Errorf("%w: %w", errNoAnswer, client.ExplainDenial(d.fetch.dialer, err)))
	}
	fail(errNoAnswer)
	for _, shard := range brokers.RequestSharded(ctx, req) {
		res, ok := shard.Resp.(*kmsg.ListOffsetsResponse)
		if asked, is := shard.Req.(*kmsg.ListOffsetsRequest); is && shard.Err != nil {
			err := client.ExplainDenial(d.fetch.dialer, shard.Err)
			if !errors.Is(err, kerr.TopicAuthorizationFailed) {
				err = fmt.Errorf("%w: %w", errNoAnswer, err)
			}
			for _, t := range asked.Topics {
				for _, p := range t.Partitions {
					out[index[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}]].err = err
				}
			}
		}
		if shard.Err != nil || !ok {
			continue
		}
		for _, t := range res.Topics {
			for _, p := range t.Partitions {
				if i, ok := index[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}]; ok {
					tail, _ := client.ReadTail(&p.UnknownTags)
					out[i] = logOffset{p.Offset, p.LeaderEpoch, kerr.ErrorForCode(p.ErrorCode), tail.GapEnd}
				}
			}
		}
	}
	for i, partition := range list {
		d.reportDenial(partition.Topic, out[i].err)
	}
	return out
}

// reportDenial tells the listener if err says that a right on the topic is missing.
func (d *driver) reportDenial(topic string, err error) {
	if f := d.c.cfg.Listener.Denied; f != nil && errors.Is(err, kerr.TopicAuthorizationFailed) {
		f(topic, err)
	}
}

var errNoAnswer = errors.New("no answer from the partition's broker")

// Timestamps of ListOffsets that stand for an end of the log.
const (
	timestampLatest   = -1
	timestampEarliest = -2
)

// boundStable is the key of the last stable offset in delivery.bounds. It is no timestamp.
const boundStable = math.MinInt64

func timestampOf(r Reset) int64 {
	if r == Largest {
		return timestampLatest
	}
	return timestampEarliest
}
