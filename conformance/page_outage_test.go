package conformance

import (
	"net/http"
	"strings"
	"testing"
)

// TestPageInAnOutage looks at the page of a survivor while one of three daemons is dead, and then two.
func TestPageInAnOutage(t *testing.T) {
	soakOnly(t, "TestSituationsOfACluster has the same facts without a browser")
	t.Parallel()
	need(t, "chromium")
	b := newSandbox(t)
	c := newThree(b)
	p := &pageRun{cluster: c.cluster, http: "127.0.0.1:" + freePorts(b, 1)[0], browser: newBrowser(b)}
	first := c.nodes[0]
	first.daemon = c.start("daemon-1", nil, nil, first.serverArgs(append(c.flags, "--http", p.http)...)...)
	for _, n := range c.nodes[1:] {
		c.launch(n)
	}
	for _, n := range c.nodes {
		c.ready(n.daemon)
	}
	p.fill("orders", 6, 6000)
	for _, group := range []string{"audit", "billing", "mail", "search", "shop", "stock"} {
		p.start(group, nil, nil, p.consumeArgs(group, group+"_vm-1798282577123-9f3a1b2c", "orders")...)
	}
	w := p.browser
	w.open("http://" + p.http + "/")
	w.shows("#summary", `^6 groups, none unhealthy$`)
	w.shows("#groups tr", `^shop stable 1 6 of 6 0 caught up .* shop_vm-1798282577123-9f3a1b2c joined$`)

	w.click("#to-cluster")
	w.shows("#doctor", `^Nothing is wrong`)
	p.showsStatus()
	w.click("#to-groups")

	c.nodes[1].daemon.Kill()
	w.shows("#summary", `^Daemon 2 is down$`)
	w.shows("#causes li", `\ADaemon 2 is down since \d\d:\d\d:\d\d .* 2 partitions wait; it blocks 6 groups: .* muster brokers describe 2 .*\z`)
	w.shows("#census", `^6 groups, 6 blocked$`)
	w.shows("#groups tr", `^shop blocked 1 6 of 6 ≥ 0 `)
	p.review("dead-daemon")
	w.click("#to-cluster")
	w.shows("#daemons tr", `^daemon 2 down `+c.nodes[1].kafka)
	w.shows("#cluster-risk", `^One more failure would cost etcd its quorum: 1 of its 3 voters is down`)
	w.shows("#etcd-members tr", ` leader `)
	p.showsStatus()
	p.review("dead-daemon-cluster")
	w.click("#to-groups")
	w.shows("#groups tr", `^shop blocked `)

	c.nodes[2].daemon.Kill()
	w.shows("#summary", `^etcd has no quorum$`)
	w.shows("#causes li", `\Aetcd has no quorum since .* no answer from daemon 2, daemon 3; .*\z`)
	w.shows("#groups tr", `^shop unknown `)
	p.review("no-quorum")
	w.open("http://" + p.http + "/?view=cluster")
	w.shows("#daemons tr", `\Adaemon 1 answers .*\ndaemon 2 (down|silent) .*\ndaemon 3 (down|silent) .*\z`)
	w.shows("#doctor", `^1 problem\.`)
	w.shows("#problems li", `^etcd has no quorum .* etcd-without-quorum `)
	w.shows("#banner", `because etcd has no quorum`)
	if out := p.output("status"); !strings.Contains(out, "code: etcd-without-quorum") {
		t.Errorf("the command says: %s", out)
	}
	w.click("#to-groups")

	c.launch(c.nodes[1])
	c.restart(c.nodes[2])
	w.shows("#summary", `^6 groups, none unhealthy$`)
}

func TestPageOfADaemonThatWaitsForAQuorum(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	need(t, "chromium")
	b := newSandbox(t)
	c, address, w := newThree(b), "127.0.0.1:"+freePorts(b, 1)[0], newBrowser(b)
	c.startAll()
	for _, n := range c.nodes {
		n.daemon.Kill()
	}
	first := c.nodes[0]
	first.daemon = c.start("daemon-1", nil, nil, first.serverArgs(append(c.flags, "--http", address)...)...)
	until(t, patience, "the daemon serves HTTP", func() bool {
		res, err := http.Get("http://" + address + "/")
		return err == nil && res.Body.Close() == nil
	})
	w.open("http://" + address + "/")
	w.shows("#banner", `is starting: .* needs most members of its cluster`)
	c.restart(c.nodes[1])
	w.shows("#summary", `^Daemon 3 is down`)
}
