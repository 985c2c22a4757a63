package conformance

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	cdpinput "github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// TestPage follows the README's tour in a browser. A mark in the page proves at the end
// that it has not been loaded again since the first view.
func TestPage(t *testing.T) {
	t.Parallel()
	p := newPageRun(t)
	w := p.browser
	w.open(p.url)
	w.shows("#overview", `^No groups yet .*muster consume --group`)

	// A stall takes 30 s to count, so these two run beside the other steps.
	p.fill("orders", 6, 30_000)
	p.fill("invoices", 1, 100_000)
	p.startSlowConsumer("billing", "billing-1", "invoices", 0)
	p.startSlowConsumer("archive", "archive-1", "invoices", 4000)
	p.startTour()
	p.timed("first view", func() { w.open(p.url); p.showsTour() })
	eval[bool](w, `window.loadedOnce = true`)

	p.watchMembersChange()
	p.watchMigration()
	p.watchKafkaClients()
	p.useKeyboard()
	p.watchMisspeltTopic()
	p.watchCluster()
	p.watchStall()
	p.tryMischief()
	w.wantQuiet(p.url) // from here on, the console reports the connections that fail
	p.watchOutage()
	w.holds(`window.loadedOnce`)
}

func (p *pageRun) openGroup(name string) {
	p.t.Helper()
	link := `#groups a[href="?group=` + url.QueryEscape(name) + `"]`
	p.browser.click("#to-groups")
	p.browser.holds(`document.querySelector(%s)`, link)
	p.browser.click(link)
	p.browser.shows("#group h1", "^"+regexp.QuoteMeta(name)+"$")
}

// runCommands gives a shell one of each kind of command that the view offers. It leaves out the
// status and the doctor, which fail at a problem, and the steps of a migration.
func (p *pageRun) runCommands() {
	p.t.Helper()
	ran := map[string]bool{}
	for _, command := range eval[[]string](p.browser, `Array.from(document.querySelectorAll('.copy')).filter((e) => e.checkVisibility()).map((e) => e.title)`) {
		kind := strings.Join(strings.Fields(command)[1:3], " ") + regexp.MustCompile(` --partition| -o`).FindString(command)
		if !ran[kind] && !strings.HasPrefix(kind, "status ") && kind != "registry doctor" && kind != "offsets migrate" {
			p.run("sh", "-c", `muster() { "$0" "$@"; }; `+command, p.muster)
			ran[kind] = true
		}
	}
	if len(ran) == 0 {
		p.t.Error("the view offers no command")
	}
}

func (p *pageRun) watchMembersChange() {
	w := p.browser
	p.openGroup("shop")
	w.shows("#members tr", `\Anode-1 \S+ pid \d+ orders:0-1 0 <?\d+ \w+\nnode-2 \S+ pid \d+ orders:2-3 0 .*\nnode-3 \S+ pid \d+ orders:4-5 0 .*\z`)

	p.timed("a death", func() { p.members["node-3"].Kill(); p.showsDeath() })
	w.shows("#picture tbody tr", `^orders ?:4(-5)? .*node-3 <?[\d.]+ m?s node-2$`)

	p.members["node-2"].signal(syscall.SIGTERM)
	w.shows("#moves li", `\A\S+ node-2 left .*from node-2 to node-1, gap of `)
	p.join("node-4")
	w.shows("#moves li", `\A\S+ node-4 joined .*from node-1 to node-4, gap of `)
	if text := w.text("body"); strings.Contains(text, "deleted") {
		p.t.Errorf("nobody deleted a key, but the page says: %s", text)
	}
	w.shows(".facts", `Members 2 Partitions owned 6 of 6 Lag 0 `)
	p.review("group")
	p.runCommands()
}

func (p *pageRun) watchMigration() {
	w := p.browser
	p.tool("offsets", "migrate", "shop")
	w.shows("#migration", `Phase dual since .* Next step to phase topic: ready muster offsets migrate advance shop --etcd-endpoints http`)
	w.shows("#partitions tr", `^orders:0 .* registry [\d,]+, topic [\d,]+`)
	p.review("migration")
	p.tool("offsets", "migrate", "advance", "shop")
	w.shows("#migration", `Phase topic since `)

	p.produceNumbers("orders", 5000)
	w.holds(`Array.from(document.querySelectorAll('#partitions [data-label=offset]'))
		.reduce((sum, e) => sum + Number(e.textContent.replace(',', '')), 0) === 35000`)
	w.shows(".facts", ` Lag 0 `)
	w.click("#to-groups")
	w.shows("#groups tr", `^shop stable 2 6 of 6 0 caught up `)
}

func (p *pageRun) watchMisspeltTopic() {
	p.start("typo", nil, nil, p.consumeArgs("reports", "reports-1", "odrers")...)
	p.browser.shows("#needy li", `^reports waits for a topic that does not exist since \d\d:\d\d:\d\d .*odrers`)
}

// tryMischief adds a group whose name is HTML, and tries to write.
func (p *pageRun) tryMischief() {
	const hostile = `<img src=x onerror=alert(1)>`
	w := p.browser
	p.start("hostile", nil, nil, append(p.consumeArgs(hostile, "<b>bold</b>", "invoices"), "--exit-at-end")...).exits(0, patience)
	p.openGroup(hostile)
	w.shows("#moves li", `<b>bold</b> joined`)
	w.holds(`!document.querySelector('main img, main b')`)
	w.shows(".facts", `Members 0 `) // until then the page offers a command for a key that is gone
	p.runCommands()

	keys := func() []byte { return p.tool("registry", "tree", "/consumers/reports", "--revisions") }
	before := keys()
	for _, path := range []string{"", "?group=reports", "events", "events?group=reports", "static/main.js", "metrics", "groups/reports/delete"} {
		res, err := http.Post(p.url+path, "application/x-www-form-urlencoded", strings.NewReader("group=reports"))
		if err != nil {
			p.t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != http.StatusMethodNotAllowed {
			p.t.Errorf("POST /%s: %s", path, res.Status)
		}
	}
	if after := keys(); !bytes.Equal(before, after) {
		p.t.Errorf("POST has changed the group from\n%s\nto\n%s", before, after)
	}
}

// watchKafkaClients shows a group with many partitions, whose members have UUIDs as ids.
func (p *pageRun) watchKafkaClients() {
	w := p.browser
	partitions := shortOrFull(60, 1000)
	p.fill("clicks", partitions, 1000)
	ctx, cancel := context.WithCancel(context.Background())
	var readers sync.WaitGroup
	p.t.Cleanup(func() { cancel(); readers.Wait() })
	for i := range 3 {
		client, err := kgo.NewClient(kgo.SeedBrokers(p.kafka), kgo.ClientID("indexer"), kgo.ConsumerGroup("search"), kgo.ConsumeTopics("clicks"),
			kgo.Balancers(kgo.RangeBalancer()), kgo.HeartbeatInterval(200*time.Millisecond), kgo.AutoCommitInterval(200*time.Millisecond))
		if err != nil {
			p.t.Fatal(err)
		}
		readers.Go(func() {
			defer client.Close()
			for ctx.Err() == nil {
				client.PollFetches(ctx)
			}
		})
		if i == 0 {
			p.openGroup("search")
		}
		w.shows("#group", fmt.Sprintf(`^search stable .* Members %d Partitions owned [\d,]+ of [\d,]+ Lag 0 `, i+1))
	}
	w.shows("#members tr", `\A(indexer-[[:xdigit:]]{8} indexer-[-[:xdigit:]]{36} .* clicks:\d+-\d+ .*\n?){3}\z`)
	w.shows("#picture tbody tr", `^clicks ?:\d+-\d+ .* [\d.]+ m?s indexer-[[:xdigit:]]{8}$`)
	w.shows("#partitions tr", `\Aclicks:0 indexer-\S+ .* <?\d+ (s|min)$`)
	p.review("large-group")
	w.holds(`document.querySelectorAll('#partitions tr').length === 30`)
	w.click("#more-partitions")
	w.holds(`document.querySelectorAll('#partitions tr').length === %s`, partitions)
}

// useKeyboard filters, sorts, opens a group and goes back, all without a mouse.
func (p *pageRun) useKeyboard() {
	w := p.browser
	w.tabTo("#to-groups")
	w.press(kb.Enter)
	w.shows("#groups tr", `^shop `)
	w.focusFilter()
	w.press("nothing")
	w.shows("#no-groups", `^No group matches “nothing”`)
	w.press(strings.Repeat(kb.Backspace, len("nothing")) + "invo")
	w.tabTo("#sort")
	w.press(kb.ArrowDown)
	w.shows("#groups th", `\Aarchive\nbilling\z`)
	w.holds(`location.search === '?filter=invo&sort=name'`)

	// The archive's row changes all the time. That must take neither the focus nor the selection.
	const archive = `#groups a[href="?group=archive"]`
	w.tabTo(archive)
	const lag = `document.querySelector('#groups tr:has([href="?group=archive"]) [data-label=lag]').textContent`
	before := eval[string](w, lag)
	eval[bool](w, `getSelection().selectAllChildren(document.activeElement), true`)
	w.holds(lag+` !== %s`, before)
	w.holds(`document.activeElement.matches(%s) && getSelection().toString() === 'archive'`, archive)

	w.press(kb.Enter)
	w.shows("#members tr", `^archive-1 `)
	w.holds(`location.search === '?group=archive&filter=invo&sort=name' && document.activeElement.matches('#group h1')`)
	w.tabTo("#members .copy")
	w.press(kb.Enter)
	w.shows("#toast", `^Copied muster registry get /consumers/archive/ids/archive-1 --etcd-endpoints `+p.etcd+`$`)

	eval[bool](w, `history.back(), true`)
	w.shows("#groups th", `\Aarchive\nbilling\z`)
	w.holds(`document.querySelector('#filter').value === 'invo' && document.querySelector('#sort').value === 'name'`)
	eval[bool](w, `history.back(), true`)
	w.holds(`location.search === '?filter=invo' && document.querySelector('#sort').value === ''`)
	w.focusFilter()
	w.press(kb.End + strings.Repeat(kb.Backspace, len("invo")))
	w.shows("#groups tr", `^shop `)
}

// focusFilter presses the slash. Unlike press, it lets the page keep the key from typing.
func (w *browser) focusFilter() {
	w.t.Helper()
	_, err := chromedp.Call(w.ctx, cdpinput.DispatchKeyEvent, cdpinput.DispatchKeyEventParams{Type: "keyDown", Key: "/", Text: "/"})
	w.check(err)
}

func (p *pageRun) watchStall() {
	w := p.browser
	w.click("#to-groups")
	w.shows("#groups tr", `\Abilling unhealthy .* standing still `)
	w.shows("#groups tr", `^archive stable .* catching up `)
	w.shows("#summary", `^5 groups, 2 unhealthy$`)
	w.shows("#needy li", `\Abilling .*stalled since \d\d:\d\d:\d\d .*\nreports .*\z`)
	w.shows("#changes li", `^\d\d:\d\d:\d\d \S+: `)
	p.review("overview")
	for word, want := range map[string]string{"stalled": `\Abilling\z`, "healthy": `\Aarchive\nsearch\nshop\z`, "table": `\A\z`} {
		eval[bool](w, `history.pushState(null, '', %s), dispatchEvent(new PopStateEvent('popstate'))`, "?sort=name&filter="+word)
		w.shows("#groups th", want)
	}
	eval[bool](w, `history.pushState(null, '', './'), dispatchEvent(new PopStateEvent('popstate'))`)
	p.openGroup("billing")
	w.shows("#partitions tr", `^invoices:0 billing-1( on \S+)? stalled for `)
	p.review("stalled-group")
}

func (p *pageRun) watchCluster() {
	w := p.browser
	w.click("#to-cluster")
	w.shows("#doctor", `\d+ problems?\.`)
	w.shows("#daemons tr", `^daemon 1 answers `+p.kafka)
	w.shows("#topics tr", `^orders 1 6 1 0$`)
	w.shows("#problems li", `^group reports waits for a topic that does not exist .* topic-missing .*odrers`)
	w.shows("#etcd-members tr", `^\S+ leader \S+ yes$`)
	p.showsStatus()
	p.review("cluster")
	p.runCommands()
}

func (p *pageRun) watchOutage() {
	w := p.browser
	w.click("#to-groups")
	w.shows("#groups tr", `^shop stable `)
	p.showsLive()
	w.holds(checkCall("greens") + ".length > 0")
	stale := func() {
		p.showsBanner()
		w.await(func() string { return strings.Join(w.inspect("greens"), " is green; ") })
	}
	p.timed("banner after SIGSTOP", func() { p.daemon.freeze(); stale() })
	w.shows("#groups tr", `^shop stable 2 6 of 6 0 `)
	p.daemon.thaw()
	p.showsLive()

	p.timed("banner after SIGTERM", func() { p.daemon.signal(syscall.SIGTERM); stale() })
	p.daemon.exits(0, patience)
	// The daemon gives up its registration first, and the page's last update may show that.
	w.shows("#groups tr", `^shop (stable|blocked) 2 6 of 6 0 `)
	p.review("stale")
	p.serve()
	p.timed("live after a restart", p.showsLive)
	p.join("node-5")
	w.shows("#groups tr", `^shop stable 3 6 of 6 0 .* node-5 joined`)
}

// TestPageBehindProxy opens the page over plain http under a path prefix, on a daemon whose
// registry is another daemon's.
func TestPageBehindProxy(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	p := newPageRun(t)
	w := p.browser
	second, address := newCluster(p.sandbox), "127.0.0.1:"+freePorts(p.sandbox, 1)[0]
	p.ready(p.start("second", nil, nil, p.muster, "server", "--broker-id", "2", "--data-dir", second.data, "--listen", second.kafka,
		"--etcd-external", p.etcd, "--http", address))
	p.tool("topics", "create", "orders")
	p.start("consumer", nil, nil, p.consumeArgs("-it's", "node-1", "orders")...)

	var streams atomic.Int32
	daemon := &httputil.ReverseProxy{ErrorLog: log.New(io.Discard, "", 0),
		Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: address}) }}
	proxy := httptest.NewServer(http.StripPrefix("/ops/muster", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/events" {
			streams.Add(1)
			defer streams.Add(-1)
		}
		daemon.ServeHTTP(w, r)
	})))
	defer proxy.Close()
	defer w.open("about:blank") // the proxy waits for the stream to end
	base := strings.Replace(proxy.URL, "127.0.0.1", proxyHost, 1) + "/ops/muster/"

	w.open(base + "?group=no;body%&filter=it&sort=lag")
	w.shows("#group", `^no;body% There is no such group`)
	w.click("#group-head a")
	w.shows("#groups tr", `^-it's stable `)
	w.holds(`location.href === %s && navigator.clipboard === undefined`, base+"?filter=it&sort=lag")

	w.tabTo("#groups .copy")
	w.press(kb.Enter)
	w.shows("#toast", `^Copied `)
	w.focusFilter()
	_, err := chromedp.Call(w.ctx, cdpinput.DispatchKeyEvent, cdpinput.DispatchKeyEventParams{Type: "keyDown", Commands: []string{"selectAll", "paste"}})
	w.check(err)
	w.holds(`document.querySelector('#filter').value === %s`, `muster groups describe --etcd-endpoints `+p.etcd+` -- '-it'\''s'`)

	// A member that insists on the registry keeps a migration from going on.
	p.run(p.muster, "offsets", "migrate", "--etcd-endpoints", p.etcd, "--", "-it's")
	p.start("pinned", nil, nil, append(p.consumeArgs("-it's", "pinned", "orders"), "--set", "offsets.storage=zookeeper")...)
	w.open(base + "?group=-it%27s")
	w.shows("#migration", `Next step to phase topic: not ready .*pinned.* muster offsets migrate advance `)
	p.review("blocked-migration")
	p.runCommands()

	// A headless browser hides no tabs, so the test only tells the page that it has.
	for _, hidden := range []bool{true, false} {
		eval[bool](w, `Object.defineProperty(document, 'hidden', {value: %s, configurable: true}).dispatchEvent(new Event('visibilitychange'))`, hidden)
		until(t, patience, "only a visible tab has a stream", func() bool { return streams.Load() == map[bool]int32{false: 1}[hidden] })
	}
	p.showsLive()
	w.wantQuiet(base)

	p.timed("banner after the registry froze", func() { p.daemon.freeze(); p.showsBanner() })
	w.shows("#banner", `registry`)
	p.daemon.thaw()
	p.showsLive()
	p.watchManyGroups()
}

// watchManyGroups checks that the rows below the window are there for whoever scrolls or filters.
func (p *pageRun) watchManyGroups() {
	w := p.browser
	client, err := kgo.NewClient(kgo.SeedBrokers(p.kafka))
	if err != nil {
		p.t.Fatal(err)
	}
	defer client.Close()
	var offsets kadm.Offsets
	offsets.AddOffset("orders", 0, 0, -1)
	for i := range 60 {
		until(p.t, patience, "a commit succeeds", func() bool {
			return kadm.NewClient(client).CommitAllOffsets(p.t.Context(), fmt.Sprint("idle-", i), offsets) == nil
		})
	}
	w.open(p.url + "?sort=name")
	w.shows("#summary", `^61 groups`)
	w.holds(`document.querySelectorAll('#groups tr').length < 61`)
	w.press(kb.End)
	w.shows("#groups th", `\A-it's.*\nidle-0\n(.*\n){58}idle-59\z`)
	// A row above the window sleeps, and catches up when it comes into sight.
	w.resize(narrowScreen)
	w.holds(`(scrollBy(0, innerHeight), document.querySelector('#groups tr:first-child[data-asleep]'))`)
	p.tool("groups", "delete", "idle-59")
	p.start("late", nil, nil, p.consumeArgs("idle-0", "late", "orders")...)
	w.shows("#summary", `^60 groups`)
	w.press(kb.Home)
	w.shows("#groups tr", `^idle-0 stable 1 `)
	w.holds(`!document.querySelector('[data-asleep]')`)
	w.resize(wideScreen)
	if found := w.inspect("badReorders"); len(found) > 0 {
		p.t.Errorf("a list is out of order, or has lost the focus: %q", found)
	}
	w.focusFilter()
	w.press("idle-58" + kb.Enter)
	w.shows("#group h1", `^idle-58$`)
}
