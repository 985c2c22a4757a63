package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

const (
	// lastingDelay is how long requests must have waited for one cause before it is reported.
	lastingDelay = 10 * time.Second
	// delayGap is how long a cause counts after its last wait. It exceeds the 11 s over which Kafka
	// measures a quota, and the time that a request to a silent broker takes to fail.
	delayGap = 12 * time.Second
	// failureCost is the wait that one failed attempt stands for. The next one follows sooner.
	failureCost = time.Second
	// maxDelays bounds the causes that are followed at one time.
	maxDelays = 256
)

// A Cause is a reason for which requests wait although Kafka is up.
type Cause string

// The subject of the first four causes is a broker's address, and that of the others is a topic.
const (
	ProduceQuota Cause = "produce-quota"
	FetchQuota   Cause = "fetch-quota"
	RequestQuota Cause = "request-quota"
	SilentBroker Cause = "silent-broker"
	NoLeader     Cause = "no-leader"
	FewReplicas  Cause = "few-replicas"
)

// A Delay is a lasting cause for which the daemon's clients wait.
type Delay struct {
	Cause   Cause
	Subject string
	Since   time.Time
}

// String says what happens, and what to look at.
func (d Delay) String() string {
	return fmt.Sprintf(map[Cause]string{
		ProduceQuota: "Kafka's broker at %s throttles the daemon's writes: raise producer_byte_rate or request_percentage for the daemon's user or client id",
		FetchQuota:   "Kafka's broker at %s throttles the daemon's reads: raise consumer_byte_rate or request_percentage for the daemon's user or client id",
		RequestQuota: "Kafka's broker at %s throttles the daemon's requests: raise request_percentage for the daemon's user or client id",
		SilentBroker: "Kafka's broker at %s does not answer the daemon, so its partitions and groups wait",
		NoLeader:     "a partition of topic %s has no working leader in Kafka",
		FewReplicas:  "writes to topic %s wait for in-sync replicas in Kafka",
	}[d.Cause], d.Subject)
}

type delayKey struct {
	cause   Cause
	subject string
}

// An episode is a series of waits with less than delayGap between them.
type episode struct {
	since, until time.Time
	waited       time.Duration // waits that overlap count once
}

func (e episode) over(now time.Time) bool { return now.Sub(e.until) >= delayGap }

type delays struct {
	mu       sync.Mutex
	episodes map[delayKey]episode
}

// addWait notes a wait, whose end may lie ahead.
func (d *delays) addWait(key delayKey, from, until time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e, known := d.episodes[key]
	if !known || e.over(from) {
		maps.DeleteFunc(d.episodes, func(_ delayKey, e episode) bool { return e.over(from) })
		if len(d.episodes) >= maxDelays {
			return
		}
		e = episode{since: from, until: from}
	}
	if until.After(e.until) {
		e.waited += min(until.Sub(from), until.Sub(e.until))
		e.until = until
	}
	d.episodes[key] = e
}

// Delays returns the lasting causes for which clients wait now, the oldest first. It does not
// block. While Up fails, that error says more.
func (c *Cluster) Delays() (list []Delay) {
	c.delays.mu.Lock()
	defer c.delays.mu.Unlock()
	now := time.Now()
	for key, e := range c.delays.episodes {
		if waited := e.waited - max(e.until.Sub(now), 0); waited >= lastingDelay && !e.over(now) {
			list = append(list, Delay{key.cause, key.subject, e.since})
		}
	}
	slices.SortFunc(list, func(a, b Delay) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Cause, b.Cause), cmp.Compare(a.Subject, b.Subject))
	})
	return list
}

// NoteDelay notes that a client's request for a topic has to be tried again.
func (c *Cluster) NoteDelay(cause Cause, topic string) {
	now := time.Now()
	c.delays.addWait(delayKey{cause, topic}, now, now.Add(failureCost))
}

// noteOutcome notes whether the broker at an address has answered a request, and has throttled it.
func (c *Cluster) noteOutcome(ctx context.Context, address string, began time.Time, quota Cause, throttled time.Duration, err error) {
	silent := delayKey{SilentBroker, address}
	_, tooOld := errors.AsType[*upstreaminfo.VersionError](err)
	switch {
	case address == "":
		return
	case err == nil, tooOld:
		c.delays.mu.Lock()
		delete(c.delays.episodes, silent)
		c.delays.mu.Unlock()
	case !errors.Is(ctx.Err(), context.Canceled):
		c.delays.addWait(silent, began, time.Now().Add(failureCost))
	}
	if throttled > 0 {
		now := time.Now()
		c.delays.addWait(delayKey{quota, address}, now, now.Add(throttled))
	}
}
