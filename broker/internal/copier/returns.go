package copier

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/offsets/groupapi"
)

// This file prepares a group's return to the old ZooKeeper. The consumers there know only the offsets that the return
// copies from the registry, and the daemons do not watch them. So the return is the last chance to use what Kafka knows.

// ClientsAtKafka names the consumers that read a group at Kafka now, or wait for it there, or returns "". Clients that only share the group's
// name do not count. If Kafka does not answer, ClientsAtKafka goes by the copier's last comparison with Kafka.
func (c *Copier) ClientsAtKafka(ctx context.Context, group string) (string, error) {
	stored, err := cutover.ReadCopies(ctx, c.opts.Store, c.opts.Root, group)
	if err != nil || stored.Shared {
		return "", err
	}
	hold := c.opts.Holds.Describe(ctx, []string{group})[0]
	ranAtLastCheck := stored.AtKafka && stored.RestingSince.IsZero()
	if hold.Problem != "" && ranAtLastCheck {
		return "they ran at the last check, and Kafka does not answer now", nil
	}
	var clients groupapi.Hold
	for _, m := range hold.Others {
		clients.Others = append(clients.Others, groupapi.KafkaMember(m))
	}
	return clients.Clients(), nil
}

// AuditReturn is Audit for a group that is about to return to the old ZooKeeper. It first gives the registry the offsets that
// the group has only in Kafka. Its result also has the dangers that the copier has listed, and that the return makes come true.
func (c *Copier) AuditReturn(ctx context.Context, group string) cutover.Findings {
	lacking := c.adoptKafkasOwnOffsets(ctx, group)
	f, found, err := c.audit(ctx, group)
	if err != nil {
		found.Add(cutover.Range{Cause: cutover.Unseen})
	}
	if f == nil {
		return found
	}
	for _, span := range f.dangersOfReturn(lacking) {
		isListed := func(r cutover.Range) bool { return r.Topic == span.Topic && r.Partition == span.Partition }
		if !slices.ContainsFunc(found.Ranges, isListed) {
			found.Add(span)
		}
	}
	return found
}

// adoptKafkasOwnOffsets copies to the registry the offsets of the partitions that a group has read only at Kafka. A consumer
// at Muster would start at these offsets too. It reports whether the registry may still lack some of them.
func (c *Copier) adoptKafkasOwnOffsets(ctx context.Context, group string) (lacking bool) {
	f, err := c.readForAudit(ctx, group)
	if err != nil {
		return true
	}
	if !f.before.AtKafka && !hasBeenAtKafka(f.before) {
		return false
	}
	f.Upstream = c.opts.Holds.Inspect(ctx, []string{group})[0]
	if f.Err != nil || f.before.Namesake {
		return true
	}
	f.atKafka = f.topicsAtKafka()
	c.addRows(ctx, []*facts{f}, time.Now().Add(-logsLast))
	rows := slices.DeleteFunc(f.rows, func(r row) bool { return r.counterpart() != onlyInKafka })
	return c.adoptOffsets(ctx, group, becauseLost, rows...) != nil
}

// dangersOfReturn returns the losses that the offset keys and the logs alone do not show. These are the topics without offset keys
// in which the group lacks offsets, and the logs that have lost their tail and have grown again. lacking means that Kafka
// may have offsets which the registry has not got.
func (f facts) dangersOfReturn(lacking bool) (list []cutover.Range) {
	for _, span := range f.before.Doubts.Ranges {
		r, hasKeys := f.rowOf(span)
		rereadsAll := r.here != none && r.here <= r.log.start
		if (span.Cause == cutover.NoOffset && !hasKeys) || (span.PastEnd && hasKeys && !rereadsAll) {
			span.More = 0 // Findings.Add counts one partition
			list = append(list, span)
		}
	}
	if !lacking {
		return list
	}
	withKeys := f.topics()
	for _, topic := range slices.Sorted(maps.Keys(f.before.Topics)) {
		if known := f.before.Topics[topic]; known.NoKeys && !known.NoOffsets && !slices.Contains(withKeys, topic) {
			for number := range int32(known.Partitions) {
				list = append(list, cutover.Range{Topic: topic, Partition: number, To: none, Cause: cutover.NoOffset})
			}
		}
	}
	return list
}
