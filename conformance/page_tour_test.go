package conformance

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// pageRun is a daemon that serves its page, and a browser.
type pageRun struct {
	*cluster
	browser *browser
	http    string              // host:port
	url     string              // of the page
	members map[string]*process // of the tour's group, by id
}

// newPageRun starts the daemon and the browser, which shows nothing yet. A benchmark gets a
// build without the race detector.
func newPageRun(t testing.TB) *pageRun {
	t.Helper()
	need(t, "chromium")
	b := newSandbox(t)
	p := &pageRun{cluster: newCluster(b), http: "127.0.0.1:" + freePorts(b, 1)[0], members: map[string]*process{}}
	if _, measuring := t.(*testing.B); measuring {
		p.muster = plainBinary(b)
	}
	p.url = "http://" + p.http + "/"
	p.serve()
	p.browser = newBrowser(b)
	return p
}

// serve starts the daemon, always at the same addresses.
func (p *pageRun) serve(more ...string) {
	p.t.Helper()
	p.startDaemon(append([]string{"--http", p.http, "--offsets-topic-num-partitions", "4", "--group-initial-rebalance-delay-ms", "0"}, more...)...)
}

// fill creates a topic and writes records to it.
func (p *pageRun) fill(topic string, partitions, records int) {
	p.t.Helper()
	p.tool("topics", "create", topic, "--partitions", strconv.Itoa(partitions))
	p.produceNumbers(topic, records)
}

func (p *pageRun) produceNumbers(topic string, n int) {
	p.t.Helper()
	var lines bytes.Buffer
	for i := range n {
		fmt.Fprintln(&lines, i+1)
	}
	p.feed(lines.Bytes(), p.muster, "produce", "--topic", topic, "--etcd-endpoints", p.etcd)
}

// consumeArgs are those of the README's consumers, with a session that outlasts a frozen daemon.
func (p *pageRun) consumeArgs(group, id, topic string) []string {
	return []string{p.muster, "consume", "--etcd-endpoints", p.etcd, "--group", group, "--id", id, "--topic", topic,
		"--from-beginning", "--format", `%p %o %s\n`, "--set", "zookeeper.session.timeout.ms=15000"}
}

// join starts a member of the tour's group.
func (p *pageRun) join(id string) {
	p.t.Helper()
	p.members[id] = p.start(id, nil, nil, p.consumeArgs("shop", id, "orders")...)
}

// startTour starts the three consumers of the README's tour, one after the other. It waits,
// without the page, until they share the topic orders and have read it.
func (p *pageRun) startTour() {
	p.t.Helper()
	for _, id := range []string{"node-1", "node-2", "node-3"} {
		p.join(id)
		until(p.t, patience, id+" owns a partition", func() bool { return strings.Contains(tail(p.members[id].stderr), "partition assigned") })
	}
	until(p.t, patience, "three members have read everything", func() bool {
		owns := map[string]int{}
		for _, r := range p.describe("shop").Partitions {
			if r.Owner != nil && r.Lag != nil && *r.Lag == 0 {
				owns[*r.Owner]++
			}
		}
		return owns["node-1-0"] == 2 && owns["node-2-0"] == 2 && owns["node-3-0"] == 2
	})
}

// startSlowConsumer starts a consumer whose output is read at so many bytes a second. At 0,
// it stands still as soon as its pipe is full.
func (p *pageRun) startSlowConsumer(group, id, topic string, rate int) {
	p.t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		p.t.Fatal(err)
	}
	p.start(id, nil, w, p.consumeArgs(group, id, topic)...)
	w.Close()
	var reader sync.WaitGroup
	p.t.Cleanup(func() { r.Close(); reader.Wait() })
	if rate == 0 {
		return
	}
	reader.Go(func() {
		tick := time.NewTicker(time.Second / 10)
		defer tick.Stop()
		for buf := make([]byte, rate/10); ; <-tick.C {
			if _, err := r.Read(buf); err != nil {
				return
			}
		}
	})
}

// What the page shows at the moments for which there is a time limit. The tests and the
// benchmarks share them.

func (p *pageRun) showsTour() {
	p.t.Helper()
	p.browser.shows("#groups tr", `^shop stable 3 6 of 6 0 caught up `)
}

// showsDeath waits, in the view of the group, for the outcome of killing node-3.
func (p *pageRun) showsDeath() {
	p.t.Helper()
	p.browser.shows("#partitions tr", `\A(orders:[0-2] node-1 .*\n){3}(orders:[3-5] node-2 .*\n?){3}\z`)
	p.browser.shows("#moves li", `\A\d\d:\d\d:\d\d node-3 died \(seen by the daemon on its host\) .*from node-3 to node-2, gap of `)
}

func (p *pageRun) showsBanner() {
	p.t.Helper()
	p.browser.shows("#banner", `as of \d\d:\d\d:\d\d`)
}

func (p *pageRun) showsLive() {
	p.t.Helper()
	p.browser.shows("header", `Live from daemon \d+$`)
}

// timed logs how long f takes. Tests do not judge that.
func (p *pageRun) timed(what string, f func()) {
	p.t.Helper()
	began := time.Now()
	f()
	p.t.Logf("%s: %s", what, time.Since(began).Round(time.Millisecond))
}
