package zookeeper

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/zkport/zkpath"
	"github.com/muster-io/muster/registry"
)

// version names the release of ZooKeeper whose requests are all served. Clients parse the
// text, and require a date in it.
const version = "3.4.14-muster, built on 01/01/2026 00:00 GMT"

// maxReportBytes is enough for cons with defaultMaxConnections.
const maxReportBytes = 4 << 20

// words has the four-letter words that need a replica. They run under its lock.
var words = map[string]func(*report){
	"isro": func(p *report) { p.printf("rw") },
	"srvr": (*report).srvr, "stat": (*report).stat, "mntr": (*report).mntr, "cons": (*report).cons, "dump": (*report).dump,
	"wchs": (*report).wchs, "wchc": (*report).wchc, "wchp": (*report).wchp, "crst": (*report).crst, "srst": (*report).srst,
}

// wordRights has the operation on the cluster that a word needs, because it shows or changes what concerns other clients.
var wordRights = map[string]access.Operation{
	"cons": access.Describe, "wchc": access.Describe, "wchp": access.Describe, "crst": access.Alter, "srst": access.Alter,
}

func isWord(b []byte) bool {
	return !slices.ContainsFunc(b, func(c byte) bool { return c < 'a' || c > 'z' })
}

// answerWord answers a four-letter word in one write, because kazoo reads only once.
func (s *Server) answerWord(socket net.Conn, word string) {
	p := &report{server: s, replica: s.serving(), asker: session{client: access.Client{Address: remoteIP(socket)}, rights: s.opts.Access}}
	switch {
	case word == "ruok":
		p.printf("imok")
	case word == "envi":
		p.printf("Environment:\nzookeeper.version=%s\nos.name=%s\nos.arch=%s\n", version, runtime.GOOS, runtime.GOARCH)
	case word == "conf":
		p.conf(socket.LocalAddr())
	case words[word] == nil:
		p.printf("%s is not a command; use ruok, envi, conf, %s\n", word, strings.Join(slices.Sorted(maps.Keys(words)), ", "))
	case !p.asker.may(right{op: wordRights[word], resource: access.Cluster()}):
		p.printf("%s needs the right %s on the cluster\n", word, wordRights[word])
	case p.replica == nil && word == "isro":
		p.printf("null")
	case p.replica == nil:
		p.printf("This ZooKeeper instance is not currently serving requests\n")
	default:
		p.mode = s.opts.Mode()
		p.replica.mu.Lock()
		words[word](p)
		p.replica.mu.Unlock()
	}
	socket.Write(p.text)
	s.buffered.Add(-int64(len(p.text)))
	// Closing with unread input, such as echo's newline, would reset the connection.
	if tcp, ok := socket.(*net.TCPConn); ok {
		tcp.CloseWrite()
		tcp.SetReadDeadline(time.Now().Add(time.Second))
		io.CopyN(io.Discard, tcp, smallBuffer)
	}
}

// A report is the answer to a four-letter word, in the format of ZooKeeper 3.4.
type report struct {
	server  *Server
	replica *replica
	asker   session // it has only its rights
	mode    string
	text    []byte // charged to the server
	full    bool
}

func (p *report) printf(format string, args ...any) {
	before := len(p.text)
	p.text = fmt.Appendf(p.text, format, args...)
	p.full = !p.server.charge(len(p.text)-before, len(p.text)) || len(p.text) > maxReportBytes
}

// item prints an entry of a list, and reports whether there is room for another.
func (p *report) item(format string, args ...any) bool {
	p.printf(format, args...)
	if p.full {
		p.printf("(truncated)\n")
		return false
	}
	return true
}

func (p *report) conf(local net.Addr) {
	o := &p.server.opts
	_, port, _ := net.SplitHostPort(local.String())
	p.printf("clientPort=%s\ntickTime=%d\nmaxClientCnxns=%d\nminSessionTimeout=%d\nmaxSessionTimeout=%d\nserverId=%d\n", port,
		minSessionTimeout.Milliseconds()/2, o.MaxConnections(), minSessionTimeout.Milliseconds(), maxSessionTimeout.Milliseconds(), o.BrokerID)
}

func (p *report) srvr() {
	p.printf("Zookeeper version: %s\n", version)
	p.summary()
}

func (p *report) stat() {
	p.printf("Zookeeper version: %s\nClients:\n", version)
	if p.asker.has(right{op: wordRights["cons"], resource: access.Cluster()}) {
		p.clients(func(*conn) string { return "" })
	} else {
		p.printf("\n") // health checks need the rest
	}
	p.summary()
}

func (p *report) summary() {
	r := p.replica
	fastest, mean, slowest := r.traffic.latencyMs()
	p.printf("Latency min/avg/max: %d/%d/%d\nReceived: %d\nSent: %d\n", fastest, mean, slowest, r.traffic.requests, r.traffic.requests+r.traffic.events)
	p.printf("Connections: %d\nOutstanding: %d\nZxid: %#x\nMode: %s\nNode count: %d\n",
		p.server.Connections(), r.load().pending, r.tree.revision, p.mode, len(r.tree.nodes))
}

func (p *report) mntr() {
	r, size, ephemerals := p.replica, 0, 0
	for path, n := range r.tree.nodes {
		size += len(path) + len(n.kv.Value)
		if n.kv.Lease != 0 {
			ephemerals++
		}
	}
	load := r.load()
	fastest, mean, slowest := r.traffic.latencyMs()
	row := func(name string, value any) { p.printf("zk_%s\t%v\n", name, value) }
	row("version", version)
	row("avg_latency", mean)
	row("max_latency", slowest)
	row("min_latency", fastest)
	row("packets_received", r.traffic.requests)
	row("packets_sent", r.traffic.requests+r.traffic.events)
	row("num_alive_connections", p.server.Connections())
	row("outstanding_requests", load.pending)
	row("server_state", p.mode)
	row("znode_count", len(r.tree.nodes))
	row("watch_count", load.watches)
	row("ephemerals_count", ephemerals)
	row("approximate_data_size", size)
}

func (p *report) cons() {
	p.clients(func(c *conn) string {
		last := c.stats.last
		fastest, mean, slowest := c.stats.latencyMs()
		return fmt.Sprintf(",sid=%s,lop=%s,est=%d,to=%d,lcxid=%#x,lzxid=%#x,lresp=%d,llat=%d,minlat=%d,avglat=%d,maxlat=%d",
			sessionText(c.id), cmp.Or(opNames[last.op].short, "NA"), c.stats.opened.UnixMilli(), c.timeout.Milliseconds(),
			uint64(last.xid), uint64(last.zxid), last.atMs, last.took.Milliseconds(), fastest, mean, slowest)
	})
}

func (p *report) clients(details func(*conn) string) {
	for _, c := range p.sortedConns() {
		s := &c.stats
		if !p.item(" /%s[1](queued=%d,recved=%d,sent=%d%s)\n", c.socket.RemoteAddr(), s.pending.Load(), s.requests, s.requests+s.events, details(c)) {
			break
		}
	}
	p.printf("\n")
}

func (p *report) sortedConns() []*conn {
	return slices.SortedFunc(p.replica.openConns, func(a, b *conn) int { return cmp.Compare(a.id, b.id) })
}

// dump covers the cluster. It includes the leases of brokers and of Muster's own consumers,
// because scripts look there for /brokers/ids.
func (p *report) dump() {
	t := p.replica.tree
	p.printf("SessionTracker dump:\nSessions (%d):\n", len(t.fences))
	for _, id := range slices.Sorted(maps.Keys(t.fences)) {
		if !p.item("\t%s\n", sessionText(id)) {
			return
		}
	}
	p.printf("ephemeral nodes dump:\nSessions with Ephemerals (%d):\n", len(t.ephemerals))
	for _, id := range slices.Sorted(maps.Keys(t.ephemerals)) {
		p.printf("%s:\n", sessionText(id))
		for _, path := range slices.Sorted(maps.Keys(t.ephemerals[id])) {
			if p.asker.sees(t, path) && !p.item("\t%s\n", safetext.Escape(t.spell(path))) {
				return
			}
		}
	}
}

// spell returns a wire path that resolves to path.
func (t *tree) spell(path string) string {
	rest, ok := strings.CutPrefix(t.watchName(path), t.groups)
	if !ok {
		return path
	}
	names := strings.Split(rest, "/")
	for i, name := range names {
		names[i] = zkpath.WireName(name)
	}
	return t.groups + strings.Join(names, "/")
}

func (p *report) wchs() {
	load, paths := p.replica.load(), 0
	for range p.watchedNames {
		paths++
	}
	p.printf("%d connections watching %d paths\nTotal watches:%d\n", load.watchers, paths, load.watches)
}

// watchedNames yields a name once, even if it has both kinds of watch.
func (p *report) watchedNames(yield func(string) bool) {
	for key := range p.replica.watches {
		if (!key.children || p.replica.watches[watchKey{name: key.name}] == nil) && !yield(key.name) {
			return
		}
	}
}

func (p *report) wchc() {
	for _, c := range p.sortedConns() {
		if len(c.watches) > 0 {
			p.printf("%s\n", sessionText(c.id))
		}
		for w := range c.watches {
			if _, both := c.watches[watch{watchKey{name: w.name}, w.wirePath}]; both && w.children {
				continue
			}
			if p.asker.sees(p.replica.tree, w.name) && !p.item("\t%s\n", safetext.Escape(w.wirePath)) {
				return
			}
		}
	}
	p.printf("\n")
}

func (p *report) wchp() {
	for name := range p.watchedNames {
		if !p.asker.sees(p.replica.tree, name) {
			continue
		}
		sessions := map[registry.LeaseID]bool{}
		for _, children := range []bool{false, true} {
			for w := range p.replica.watches[watchKey{name, children}] {
				sessions[w.conn.id] = true
			}
		}
		p.printf("%s\n", safetext.Escape(cmp.Or(p.replica.tree.spell(name), "/")))
		for _, id := range slices.Sorted(maps.Keys(sessions)) {
			if !p.item("\t%s\n", sessionText(id)) {
				return
			}
		}
	}
	p.printf("\n")
}

func (p *report) crst() {
	for c := range p.replica.openConns {
		c.stats.traffic, c.stats.last = traffic{}, lastReply{}
	}
	p.printf("Connection stats reset.\n")
}

func (p *report) srst() {
	p.replica.traffic = traffic{}
	p.printf("Server stats reset.\n")
}
