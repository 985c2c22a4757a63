// Package drops remembers the producers whose records a daemon has refused although they cannot notice it.
// A producer with acks=0 gets no answer, so only the daemon can tell the operator of the loss.
//
// A Table has each drop for five minutes, for the critical alert. It passes the drops that persist on to the
// client's record. The others must not reach the registry, because any stranger can cause them.
package drops

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/clients"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
)

const (
	// Lasts is how long the Table has a drop. A later success does not end that, because the records stay lost.
	Lasts = 5 * time.Minute
	// maxRows bounds the table and its series. A further producer replaces the one whose drop is the oldest.
	maxRows = 100
	maxText = 250
)

// A Drop is one refusal.
type Drop struct {
	ClientID, Host string
	Topic          string // empty if the daemon has not read it
	Err            error
	Cure           string // empty for the usual one of Err's code
	// Persists means that the request was a Produce of an admitted client.
	Persists bool
}

// A subject is what one row is about.
type subject struct{ clientID, host, topic, cause string }

type row struct {
	subject
	why, cure string
	count     int
	last      time.Time
	persists  bool
}

// A Table has the latest drops. It is safe for concurrent use, and a nil Table notes nothing.
type Table struct {
	desc    *prometheus.Desc
	persist func(clients.Sender, cutover.Drop, time.Time)

	mu   sync.Mutex
	rows map[subject]*row
}

// New returns an empty Table, and registers its metric. persist gets the drops that persist, and must not block.
func New(r prometheus.Registerer, persist func(clients.Sender, cutover.Drop, time.Time)) *Table {
	t := &Table{persist: persist, rows: map[subject]*row{}, desc: metric.Desc("wire_producer_drops",
		"Refusals that a producer cannot notice, until 5 minutes after its last one.", "client_id", "host", "topic", "cause", "cure")}
	r.MustRegister(t)
	return t
}

// Note records a drop.
func (t *Table) Note(d Drop, now time.Time) {
	if t == nil {
		return
	}
	cause := "connection closed"
	code, coded := errors.AsType[*kerr.Error](d.Err)
	if coded {
		cause = code.Message
	}
	s := subject{clean(d.ClientID), d.Host, clean(d.Topic), cause}
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.rows[s]
	if r == nil || now.Sub(r.last) >= Lasts {
		if r == nil && len(t.rows) == maxRows {
			delete(t.rows, slices.MinFunc(slices.Collect(maps.Values(t.rows)), func(a, b *row) int { return a.last.Compare(b.last) }).subject)
		}
		r = &row{subject: s}
		t.rows[s] = r
	}
	r.why = clean(d.Err.Error())
	r.cure = strings.ToValidUTF8(cmp.Or(d.Cure, cureOf(code)), "?")
	r.count++
	r.last = now
	r.persists = d.Persists
	if d.Persists {
		t.persist(clients.Sender{ID: d.ClientID, Host: d.Host}, cutover.Drop{Topic: s.topic, Cause: cause, Why: r.why, Fix: r.cure}, now)
	}
}

// clean bounds a client's text, and makes it fit for a label.
func clean(text string) string { return strings.ToValidUTF8(safetext.Abridge(text, maxText), "?") }

func cureOf(code *kerr.Error) string {
	switch code {
	case kerr.TopicAuthorizationFailed:
		return "give the daemons' user in Kafka the rights Describe and Write on the topic"
	case kerr.UnknownTopicOrPartition, kerr.UnknownTopicID:
		return "create the topic or partition, or correct the producer's topic; with --kafka, check --kafka-topics too"
	case kerr.MessageTooLarge, kerr.RecordListTooLarge:
		return "raise the topic's max.message.bytes, or let the producer send smaller batches"
	case kerr.NotLeaderForPartition:
		return "the producer finds the new leader by itself; give it acks=1 or all, and retries, so that it sends such records again"
	}
	return "remove that cause, and give the producer acks=1 or all, so that it notices a refusal"
}

// current returns the rows that last, those with the most drops first.
func (t *Table) current(now time.Time) (list []row) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.rows {
		if now.Sub(r.last) < Lasts {
			list = append(list, *r)
		}
	}
	slices.SortFunc(list, func(a, b row) int {
		return cmp.Or(b.count-a.count, cmp.Compare(a.host, b.host), cmp.Compare(a.clientID, b.clientID), cmp.Compare(a.topic, b.topic), cmp.Compare(a.cause, b.cause))
	})
	return list
}

// Describe implements prometheus.Collector.
func (t *Table) Describe(to chan<- *prometheus.Desc) { to <- t.desc }

// Collect implements prometheus.Collector.
func (t *Table) Collect(to chan<- prometheus.Metric) {
	for _, r := range t.current(time.Now()) {
		to <- prometheus.MustNewConstMetric(t.desc, prometheus.GaugeValue, float64(r.count), r.clientID, r.host, r.topic, r.cause, r.cure)
	}
}

// Texts describes each recent drop that does not persist, with its client, topic, cause and fix. The status
// takes the others from the registry, where an operator can accept them.
func (t *Table) Texts(now time.Time) (texts []string) {
	for _, r := range t.current(now) {
		if r.persists {
			continue
		}
		who := "a client"
		if r.clientID != "" {
			who = "client " + safetext.Name(r.clientID)
		}
		who += " at " + r.host
		if r.topic != "" {
			who += ", topic " + safetext.Name(r.topic)
		}
		texts = append(texts, fmt.Sprintf("%s (%s, the last at %s): %s; %s", who, safetext.Count(r.count, "refusal"),
			r.last.UTC().Format("15:04:05 MST"), safetext.Escape(r.why), r.cure))
	}
	return texts
}
