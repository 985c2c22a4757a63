package upstream

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// No single broker's metadata can be trusted. One that is cut off from its controller answers with
// old leaders for ever, and one that starts lists itself before it lists the topics.

const (
	// settleTime is how long a missing topic proves nothing after an outage or a change of brokers.
	settleTime = 30 * time.Second
	// blankTime is the same while Kafka has shown no topic at all. A controller on ZooKeeper can take
	// minutes to load a large cluster.
	blankTime = 5 * time.Minute
	// rewindTime is how long all listings must have lower leader epochs before they are believed.
	// Kafka has then been restored from a backup.
	rewindTime = 30 * time.Second
	// formerTime is how long a broker that has left the routes is still asked for a second opinion.
	formerTime = 10 * time.Minute
)

// A view decides which broker is asked for metadata, and what is believed of its response. It does
// no I/O. Brokers are named by their addresses.
type view struct {
	seeds     []string
	preferred string               // is asked first
	reviewer  string               // gave the last second opinion
	listed    map[string]time.Time // when the routes last had each broker
	lagging   map[string]bool      // the broker's last listing was older than the routes

	behindSince    time.Time // of the first in a row of such listings
	unsettledUntil time.Time
	blankUntil     time.Time // zero once Kafka has shown a topic
}

func newView(seeds []string, now time.Time) view {
	return view{seeds: seeds, listed: map[string]time.Time{}, lagging: map[string]bool{}, blankUntil: now.Add(blankTime)}
}

// addresses returns the live brokers and the seeds, the most credible first.
func (v *view) addresses(r *Routes) []string {
	const preferred, live, seed, lagging = 0, 1, 2, 3
	ranks := map[string]int{}
	for _, address := range v.seeds {
		ranks[address] = seed
	}
	for _, address := range r.Brokers {
		ranks[address] = live
	}
	if v.preferred != "" {
		ranks[v.preferred] = preferred
	}
	for address := range ranks {
		if v.lagging[address] {
			ranks[address] = lagging
		}
	}
	// Those of one rank stay in random order.
	return slices.SortedFunc(maps.Keys(ranks), func(a, b string) int { return cmp.Compare(ranks[a], ranks[b]) })
}

// noteOutage notes that no broker has answered.
func (v *view) noteOutage(now time.Time) {
	v.unsettledUntil = now.Add(settleTime)
	v.blankUntil = now.Add(blankTime)
}

// applyMetadata returns the routes after a response, or r if nothing has changed. all says that the
// response lists every topic.
func (v *view) applyMetadata(r *Routes, got metadataResult, all bool, serves func(string) bool, now time.Time) *Routes {
	_, behind := r.compareEpochs(got.resp)
	base := r
	if all {
		switch {
		case !behind:
			v.behindSince = time.Time{}
		case v.behindSince.IsZero():
			v.behindSince = now
		case now.Sub(v.behindSince) >= rewindTime && r.Brokers[got.brokerID()] != "":
			base, behind = &Routes{}, false
		}
		v.lagging[got.address] = behind
	}
	next := base.apply(got.resp, all, behind || v.lagging[got.address], serves, now)
	v.noteBrokers(r, next, now)
	if showsTopics(got.resp) {
		v.blankUntil = time.Time{}
	}
	next.Unsettled = now.Before(v.unsettledUntil) || now.Before(v.blankUntil)
	if !next.equal(r) {
		return next
	}
	if !all {
		v.preferred = "" // somebody doubts these routes, and this broker may be the one that lags
	}
	return r
}

func (v *view) noteBrokers(before, next *Routes, now time.Time) {
	if len(before.Brokers) > 0 && !maps.Equal(before.Brokers, next.Brokers) {
		v.unsettledUntil = now.Add(settleTime)
	}
	for _, address := range next.Brokers {
		v.listed[address] = now
	}
	for address, at := range v.listed {
		if now.Sub(at) >= formerTime {
			delete(v.listed, address)
			delete(v.lagging, address)
		}
	}
}

func showsTopics(resp *kmsg.MetadataResponse) bool {
	return slices.ContainsFunc(resp.Topics, func(t kmsg.MetadataResponseTopic) bool { return t.ErrorCode == 0 })
}

// reviewers returns the brokers that can give a second opinion, beginning with the one whose turn it is.
func (v *view) reviewers() []string {
	list := slices.AppendSeq(slices.Clone(v.seeds), maps.Keys(v.listed))
	slices.Sort(list)
	list = slices.DeleteFunc(slices.Compact(list), func(address string) bool { return address == v.preferred })
	if len(list) == 0 {
		return nil
	}
	turn := max(slices.IndexFunc(list, func(address string) bool { return address > v.reviewer }), 0)
	v.reviewer = list[turn]
	return slices.Concat(list[turn:], list[:turn])
}

// applyOpinion reports whether a broker knows better than the routes, and then prefers it.
func (v *view) applyOpinion(r *Routes, got metadataResult, all bool) bool {
	ahead, behind := r.compareEpochs(got.resp)
	live := r.hasAddress(got.address)
	if all {
		v.lagging[got.address] = behind || !live && !ahead
	}
	// A broker that has lost its controller still lists itself. The others do not list it.
	disowns := live && showsTopics(got.resp) && len(got.resp.Brokers) < len(r.Brokers)
	better := !behind && (ahead || disowns)
	if better {
		v.preferred = got.address
		delete(v.lagging, got.address)
	}
	return better
}
