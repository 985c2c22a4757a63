package zookeeper

import (
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
)

// opNames has each request's label, and its abbreviation in ZooKeeper's answer to cons.
var opNames = map[opcode]struct{ label, short string }{
	opCreate: {"create", "CREA"}, opCreate2: {"create", "CREA"}, opCreateContainer: {"create", "CREA"}, opCreateTTL: {"create", "CREA"},
	opDelete: {"delete", "DELE"}, opExists: {"exists", "EXIS"}, opGetData: {"getData", "GETD"}, opSetData: {"setData", "SETD"},
	opGetACL: {"getACL", "GETA"}, opSetACL: {"setACL", "SETA"}, opGetChildren: {"getChildren", "GETC"}, opGetChildren2: {"getChildren", "GETC"},
	opSync: {"sync", "SYNC"}, opPing: {"ping", "PING"}, opCheck: {"check", "CHEC"}, opMulti: {"multi", "MULT"}, opAuth: {"auth", "AUTH"},
	opSetWatches: {"setWatches", "SETW"}, opCloseSession: {"closeSession", "CLOS"}, opError: {"other", "NA"},
}

var codeNames = map[code]string{
	errSystem: "SYSTEMERROR", errMarshalling: "MARSHALLINGERROR", errUnimplemented: "UNIMPLEMENTED", errBadArguments: "BADARGUMENTS",
	errNoNode: "NONODE", errNoAuth: "NOAUTH", errBadVersion: "BADVERSION", errEphemeralParent: "NOCHILDRENFOREPHEMERALS",
	errNodeExists: "NODEEXISTS", errNotEmpty: "NOTEMPTY", errSessionExpired: "SESSIONEXPIRED", errInvalidACL: "INVALIDACL",
	errAuthFailed: "AUTHFAILED", errSessionMoved: "SESSIONMOVED",
}

type metrics struct {
	durations                       map[opcode]prometheus.Observer
	errors, refused, closed, noRoom *prometheus.CounterVec
	events                          prometheus.Counter
}

func newMetrics(s *Server) metrics {
	reg := s.opts.Metrics
	if reg == nil {
		reg = prometheus.NewRegistry()
	}
	metric.BoolFunc(reg, "zookeeper_serving", "1 while the daemon takes ZooKeeper sessions, else 0.", s.Serving)
	metric.GaugeFunc(reg, "zookeeper_connections", "Open connections of ZooKeeper clients.", s.Connections)
	metric.GaugeFunc(reg, "zookeeper_connections_limit", "Connections that the daemon has room for.", s.connectionLimit)
	metric.GaugeFunc(reg, "zookeeper_sessions", "ZooKeeper sessions in the cluster.", s.gauge(func(r *replica) int { return len(r.tree.fences) }))
	metric.GaugeFunc(reg, "zookeeper_nodes", "Nodes in the daemon's tree.", s.gauge(func(r *replica) int { return len(r.tree.nodes) }))
	metric.GaugeFunc(reg, "zookeeper_watches", "Watches of the daemon's clients.", s.gauge(func(r *replica) int { return r.load().watches }))
	reg.MustRegister(treeCollector{s,
		metric.Desc("zookeeper_tree_bytes", "What the nodes count towards --zookeeper-max-bytes.", "account"),
		metric.Desc("zookeeper_tree_limit_bytes", "An account's share of --zookeeper-max-bytes.", "account")})
	m := metrics{
		durations: map[opcode]prometheus.Observer{},
		events:    metric.Counter(reg, "zookeeper_events_total", "Watch events for the daemon's clients."),
		errors:    metric.CountersBy(reg, "zookeeper_errors_total", "Error codes in replies.", "error", slices.Collect(maps.Values(codeNames))...),
		noRoom:    metric.CountersBy(reg, "zookeeper_writes_refused_total", "Writes beyond --zookeeper-max-bytes.", "reason", "size", "rate"),
		refused: metric.CountersBy(reg, "zookeeper_connections_refused_total", "Connections closed before their handshake.",
			"reason", "not_allowed", "limit", "unavailable"),
		closed: metric.CountersBy(reg, "zookeeper_connections_closed_total", "Connections that ended during or after their handshake.",
			"reason", "client", "moved", "expired", "silent", "slow", "memory", "unavailable", "error"),
	}
	durations := metric.Histogram(reg, "zookeeper_request_duration_seconds", "Time from a request until its reply is ready.", metric.RequestBuckets, "op")
	for op, name := range opNames {
		m.durations[op] = durations.WithLabelValues(name.label)
	}
	return m
}

// A treeCollector reports the accounts of the tree.
type treeCollector struct {
	server      *Server
	used, limit *prometheus.Desc
}

func (c treeCollector) Describe(out chan<- *prometheus.Desc) { out <- c.used; out <- c.limit }

func (c treeCollector) Collect(out chan<- prometheus.Metric) {
	for a, name := range accountNames {
		used := c.server.gauge(func(r *replica) int { return int(r.tree.used[a]) })
		limit := c.server.gauge(func(r *replica) int { return int(r.shares[a]) })
		out <- prometheus.MustNewConstMetric(c.used, prometheus.GaugeValue, float64(used()), name)
		out <- prometheus.MustNewConstMetric(c.limit, prometheus.GaugeValue, float64(limit()), name)
	}
}

// Connections returns the number of open connections. It takes no lock.
func (s *Server) Connections() int { return int(s.connections.Load()) }

// Serving reports whether the server takes sessions.
func (s *Server) Serving() bool { return s.serving() != nil }

// gauge returns a function that reads the current replica, or returns 0 if there is none.
func (s *Server) gauge(read func(*replica) int) func() int {
	return func() int {
		r := s.replica.Load()
		if r == nil {
			return 0
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		return read(r)
	}
}

// traffic sums up a connection or a replica for the four-letter words. The replica's lock guards it.
type traffic struct {
	requests, events        int64
	total, fastest, slowest time.Duration
}

func (t *traffic) add(took time.Duration) {
	t.requests++
	if t.requests == 1 || took < t.fastest {
		t.fastest = took
	}
	t.total, t.slowest = t.total+took, max(t.slowest, took)
}

func (t *traffic) latencyMs() (fastest, mean, slowest int64) {
	return t.fastest.Milliseconds(), t.total.Milliseconds() / max(t.requests, 1), t.slowest.Milliseconds()
}

type connStats struct {
	opened  time.Time
	pending atomic.Int32 // 1 while a request waits for its reply

	// These describe that request, and belong to the connection's goroutine.
	op    opcode
	began time.Time

	// These are guarded by the replica's lock.
	traffic
	last lastReply
}

type lastReply struct {
	op         opcode
	xid        int32
	zxid, atMs int64
	took       time.Duration
}

// countRequest takes a frame with a whole header.
func (c *conn) countRequest(frame []byte) {
	c.stats.op, c.stats.began = opcode(binary.BigEndian.Uint32(frame[4:])), time.Now()
	if c.server.metrics.durations[c.stats.op] == nil {
		c.stats.op = opError
	}
	c.stats.pending.Store(1)
}

// countSent counts an event or a reply. It needs the replica's lock.
func (c *conn) countSent(xid int32, zxid int64, answer code) {
	m, s := &c.server.metrics, &c.stats
	if xid == xidEvent && zxid == -1 && answer == 0 {
		m.events.Inc()
		s.events++
		c.replica.traffic.events++
		return
	}
	took := time.Since(s.began)
	s.pending.Store(0)
	s.last = lastReply{s.op, xid, zxid, s.began.Add(took).UnixMilli(), took}
	s.add(took)
	c.replica.traffic.add(took)
	m.durations[s.op].Observe(took.Seconds())
	if answer != 0 {
		m.errors.WithLabelValues(cmp.Or(codeNames[answer], "other")).Inc()
	}
}

// closeReason returns the label for the error that ended the connection.
func (c *conn) closeReason(err error) string {
	switch {
	case err == errHungUp || err == errSessionClosed:
		return "client"
	case errors.Is(err, errSessionMoved):
		return "moved"
	case errors.Is(err, errSessionExpired):
		return "expired"
	case err == errSilent:
		return "silent"
	case err == errSlowReader:
		return "slow"
	case err == errNoBuffer || err == errTooManyWatches:
		return "memory"
	case c.lostRegistry(err):
		return "unavailable"
	}
	return "error"
}

type clientLoad struct{ pending, watchers, watches int }

// load sums up the connections. It needs the replica's lock.
func (r *replica) load() (l clientLoad) {
	for c := range r.openConns {
		l.pending += int(c.stats.pending.Load())
		l.watchers += min(len(c.watches), 1)
		l.watches += len(c.watches)
	}
	return l
}

// openConns skips the clients that have hung up, which stay in r.conns until they expire.
func (r *replica) openConns(yield func(*conn) bool) {
	for _, c := range r.conns {
		if c.watches != nil && !yield(c) {
			return
		}
	}
}
