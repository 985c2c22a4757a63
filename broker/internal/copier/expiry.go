package copier

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

// Kafka expires the offsets of a group that has been idle for offsets.retention.minutes, and ZooKeeper never did. This file
// tells that expiry from a deletion. The copier commits expired offsets again, and only reports deleted ones in Copies.Doubts.

// vanishedOffsets returns the offsets that an idle, migrated group has lost in Kafka since the previous comparison, and that may have expired.
func (f facts) vanishedOffsets() (list []cutover.SavedOffset) {
	usesKafka := (f.before.AtKafka || !f.inRegistry()) && !f.before.Namesake
	idle := !f.before.RestingSince.IsZero() && !f.members && !f.Held && !f.Taken
	if !usesKafka || !idle || f.ignored || f.firstPass() || f.countKeys().Deleted {
		return nil
	}
	lastingOnesVanished := f.before.Lasting && !f.anyLasts(f.rows)
	for _, r := range f.rows {
		last, seen := f.lastSeen(r)
		wasMissing := func(span cutover.Range) bool { return span.Cause == cutover.NoCopy && r.isIn(span) }
		switch {
		case r.inKafka != nil, f.hasNewID(r.Topic):
		case seen && last.there != none && !last.lasting:
			list = append(list, cutover.SavedOffset{Topic: r.Topic, Partition: r.Number, Offset: last.there})
		// No daemon remembers the last commit, so the group repeats the records since the registry's offset. An offset
		// outside the log would make the group skip records, and committing it would end the alarm about that.
		case !seen && r.log.has(r.here) && !lastingOnesVanished && !slices.ContainsFunc(f.before.Doubts.Ranges, wasMissing):
			list = append(list, cutover.SavedOffset{Topic: r.Topic, Partition: r.Number, Offset: r.here})
		}
	}
	return list
}

// outlasts reports whether the group has been idle for Kafka's retention. It reports false if the retention is unknown.
func (f facts) outlasts(r upstreaminfo.Retention) bool {
	retention := time.Duration(r.Minutes) * time.Minute
	lateBy := min(copyEvery, retention/4) // the copier sees only at its next comparison that a group has stopped
	return retention > 0 && f.now.Sub(f.before.RestingSince) >= retention-lateBy
}

// saveExpired stores the offsets that Kafka has expired in the group's Copies.Saved, from which restoreSaved commits them.
// So neither a refusal by Kafka nor the election of another copier loses them.
func (t *term) saveExpired(ctx context.Context, f *facts, retention func() upstreaminfo.Retention) error {
	c := f.before
	if len(c.Saved) > 0 {
		return nil
	}
	c.Saved = f.vanishedOffsets()
	if len(c.Saved) == 0 || !f.outlasts(retention()) {
		return nil
	}
	t.opts.Logger.Info("Kafka has expired the offsets of an idle group, so they are committed again", "group", f.name, "offsets", len(c.Saved))
	return t.save(ctx, f, c, nil)
}

func (c *Copier) readRetention(ctx context.Context) upstreaminfo.Retention {
	var brokers []upstreaminfo.Broker
	for id := range c.opts.Kafka.Routes().Brokers {
		brokers = append(brokers, upstreaminfo.Broker{ID: id})
	}
	return upstreaminfo.ReadRetention(ctx, brokers, func(ctx context.Context, _ upstreaminfo.Broker, req kmsg.Request) (kmsg.Response, error) {
		shards := c.opts.Kafka.AskSharded(ctx, req) // the request names its broker
		if len(shards) != 1 {
			return nil, kerr.BrokerNotAvailable
		}
		return shards[0].Resp, shards[0].Err
	})
}
