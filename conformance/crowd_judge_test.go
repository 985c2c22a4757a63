package conformance

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// timedOffset is an offset that OffsetFetch returned, with the time of its first answer in ns.
type timedOffset struct{ offset, at int64 }

// delivery is what muster consume printed of a partition under one fencing token. Times are in ns.
type delivery struct{ from, first, last int64 }

// noteDelivery turns a line of muster consume into those of a member program. The fencing token
// stands for the generation.
func (g *crowdGroup) noteDelivery(line string) []string {
	words := strings.Fields(line)
	n, err := numbers(words)
	if err != nil || len(n) != 5 {
		return []string{line}
	}
	token, at, p, offset := n[0], n[1], n[2], n[3]
	if g.deliveries[p] == nil {
		g.deliveries[p] = map[int64]*delivery{}
	}
	if g.deliveries[p][token] == nil {
		g.deliveries[p][token] = &delivery{from: offset, first: at}
	}
	g.deliveries[p][token].last = at
	return []string{"assigned " + words[0], "read " + strings.Join(words[2:], " ")}
}

// fetchGroups asks one daemon for the offsets of groups, whether it coordinates them or not.
func fetchGroups(ctx context.Context, n *cluster, groups []string) ([]kmsg.OffsetFetchResponseGroup, error) {
	request := kmsg.OffsetFetchRequest{Version: 8}
	for _, name := range groups {
		request.Groups = append(request.Groups, kmsg.OffsetFetchRequestGroup{Group: name,
			Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: crowdTopic, Partitions: []int32{0, 1, 2}}}})
	}
	conn, err := dialWire(n.kafka)
	if err != nil {
		return nil, err
	}
	defer conn.close()
	defer context.AfterFunc(ctx, conn.close)()
	a, err := conn.ask(request.Key(), request.Version, true, request.AppendTo(nil))
	if err != nil {
		return nil, err
	}
	response := kmsg.OffsetFetchResponse{Version: request.Version}
	err = response.ReadFrom(a.b)
	return response.Groups, err
}

// checkAnswers asks one daemon for the offsets of all groups. It may refuse or be down, but
// must not answer with less than was acknowledged before the question.
func (w *crowd) checkAnswers(n *cluster) {
	asked := time.Now().UnixNano()
	w.mu.Lock()
	w.collect()
	groups, least := map[string]*crowdGroup{}, map[string]partitionOffsets{}
	for _, g := range w.groups {
		groups[g.name], least[g.name] = g, g.acknowledged
	}
	w.mu.Unlock()
	answers, err := fetchGroups(w.ctx, n, slices.Collect(maps.Keys(groups)))
	if err != nil {
		return
	}
	now, most := time.Now().UnixNano(), w.sent()
	for _, a := range answers {
		got, code := offsetsOf(a)
		if code != 0 {
			if !retriable(code) { // any other code ends a Java client
				w.report("daemon %d answers OffsetFetch for %s with code %d", n.id, a.Group, code)
			}
			continue
		}
		for p, offset := range got {
			if offset < least[a.Group][p] && !w.resent(groups[a.Group], position{int32(p), offset}) || offset > most[p] {
				w.report("daemon %d has offset %d for partition %d of %s, want %d (acknowledged) to %d (produced)", n.id, offset, p, a.Group, least[a.Group][p], most[p])
			}
		}
		w.mu.Lock()
		groups[a.Group].noteFetch(got, asked, now)
		w.mu.Unlock()
	}
}

// resent reports whether a member has sent the commit of exactly that offset again. librdkafka may
// send a retry after a newer commit, and the coordinator then rightly stores the older offset.
func (w *crowd) resent(g *crowdGroup, at position) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.collect()
	return slices.ContainsFunc(g.members, func(m *crowdMember) bool { return m.kcat.resent[at] })
}

// offsetsOf returns the offsets in an answer, with 0 for none, or its first error code.
func offsetsOf(a kmsg.OffsetFetchResponseGroup) (offsets partitionOffsets, code int16) {
	for _, topic := range a.Topics {
		for _, p := range topic.Partitions {
			if p.ErrorCode != 0 {
				return offsets, p.ErrorCode
			}
			offsets[p.Partition] = max(p.Offset, 0)
		}
	}
	return offsets, a.ErrorCode
}

func (g *crowdGroup) noteFetch(offsets partitionOffsets, asked, answered int64) {
	for p, offset := range offsets {
		g.acknowledged[p] = max(g.acknowledged[p], offset)
		if g.usesMuster() && offset > g.committed[p] {
			g.committed[p], g.fetched[p] = offset, append(g.fetched[p], timedOffset{offset, answered})
		}
	}
	g.askedAt = max(g.askedAt, asked)
}

// awaitAnswers waits until OffsetFetch has been checked for every group, with all commits so far.
func (w *crowd) awaitAnswers(when string) {
	w.t.Helper()
	now := time.Now().UnixNano()
	w.await("OffsetFetch answers "+when, func(g *crowdGroup) bool { return g.askedAt > now })
}

// sharedDeliveries finds owners of muster consume that overlap in time, or start before a commit.
func (g *crowdGroup) sharedDeliveries() (wrong []string) {
	for p, deliveries := range g.deliveries {
		var previous delivery
		for _, token := range slices.Sorted(maps.Keys(deliveries)) {
			d := *deliveries[token]
			if d.first < previous.last {
				wrong = append(wrong, fmt.Sprintf("partition %d had two owners for %v before token %d", p, time.Duration(previous.last-d.first), token))
			}
			if i := slices.IndexFunc(g.fetched[p], func(f timedOffset) bool { return f.at < d.first && f.offset > d.from }); i >= 0 {
				wrong = append(wrong, fmt.Sprintf("partition %d: token %d began at %d after a commit of %d", p, token, d.from, g.fetched[p][i].offset))
			}
			previous = d
		}
	}
	return wrong
}

// judge waits until every group has caught up, and then checks all that the members printed.
func (w *crowd) judge() {
	w.t.Helper()
	produced := map[position]string{}
	for p, end := range w.sent() {
		for offset := range end {
			produced[position{int32(p), offset}] = fmt.Sprint(offset)
		}
	}
	w.awaitCommits("at the end", crowdPartitions)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.collect()
	wrong, commits := slices.Clone(w.faults), 0
	for _, g := range w.groups {
		e := groupEvidence{produced: produced}
		for _, m := range g.members {
			e.members, commits = append(e.members, &m.memberOutput), commits+len(m.commits)
		}
		if g.client != byKadm {
			for _, text := range slices.Concat(e.violations(), g.sharedDeliveries()) {
				wrong = append(wrong, g.name+": "+text)
			}
		}
	}
	w.t.Logf("%d groups, %d records, %d acknowledged commits", len(w.groups), len(produced), commits)
	if len(wrong) > 0 {
		w.t.Errorf("%d violations, among them:\n%s", len(wrong), strings.Join(wrong[:min(len(wrong), 20)], "\n"))
	}
}
