package conformance

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
)

// output returns the stdout of one of Muster's commands, whatever its exit status.
func (p *pageRun) output(args ...string) string {
	p.t.Helper()
	tool := p.start("tool", nil, nil, slices.Concat([]string{p.muster}, args, []string{"--etcd-endpoints", p.etcd})...)
	until(p.t, javaPatience, "the command ends", func() bool { return !tool.Running() })
	return tool.printed()
}

var (
	// passing matches what differs between two looks, or is written in another form on the page.
	passing = regexp.MustCompile(`, since \d\d:\d\d:\d\d \([^)]*\)|lag [\d,]+|\d+ keys examined at revision \d+|--etcd-endpoints \S+|` +
		`^\s*(see|code|note|warning|unknown): |^\(to reach this cluster.*`)
	clauseEnd = regexp.MustCompile(`[:;] `)
)

// lacksClauses returns the clauses of a command's sentences that the page does not show. Tables are left to the caller.
func lacksClauses(page, printed string) (missing []string) {
	page = strings.ToLower(strings.Join(strings.Fields(page), " "))
	for line := range strings.Lines(printed) {
		if isRow := strings.Contains(strings.TrimSpace(line), "  "); isRow {
			continue
		}
		for _, clause := range clauseEnd.Split(passing.ReplaceAllString(line, "; "), -1) {
			if clause = strings.ToLower(strings.Trim(clause, " ,.\n")); !strings.Contains(page, clause) {
				missing = append(missing, clause)
			}
		}
	}
	return missing
}

// showsStatus waits until the view Cluster has all that muster status prints.
func (p *pageRun) showsStatus() {
	p.t.Helper()
	p.browser.await(func() string {
		printed := p.output("status")
		if missing := lacksClauses(p.browser.text("#cluster"), printed); missing != nil || printed == "" {
			return fmt.Sprintf("the page lacks %q of\n%s", missing, printed)
		}
		return ""
	})
}

// showsCutover waits until the view Cut-over has all that muster cutover status prints.
func (p *pageRun) showsCutover() {
	p.t.Helper()
	// The page has the totals in its legend, and hides the idle groups behind a button.
	counted := regexp.MustCompile(`(?m)^(\d+ groups?: |not shown: ).*$`)
	p.browser.await(func() string {
		printed, page := p.output("cutover", "status"), p.browser.text("#cutover")
		missing := lacksClauses(page, counted.ReplaceAllString(printed, ""))
		for _, row := range regexp.MustCompile(`(?m)^(\S+) +(zookeeper|split|muster|kafka) .*  (\S.*)$`).FindAllStringSubmatch(printed, -1) {
			missing = append(missing, lacksClauses(page, row[1]+"; "+strings.TrimPrefix(row[3], "-"))...)
		}
		if missing != nil || printed == "" {
			return fmt.Sprintf("the page lacks %q of\n%s", missing, printed)
		}
		return ""
	})
}

func TestPageWithAnExternalEtcd(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	p := newPageRun(t)
	second, address := newCluster(p.sandbox), "127.0.0.1:"+freePorts(p.sandbox, 1)[0]
	second.id, second.etcd = 2, p.etcd
	second.startDaemon("--etcd-external", p.etcd, "--http", address)
	p.start("typo", nil, nil, p.consumeArgs("reports", "reports-1", "odrers")...)
	p.browser.open("http://" + address + "/?view=cluster")
	p.browser.shows("#problems li", `topic-missing`)
	p.showsStatus()
	p.browser.shows("#etcd-members tr", ` leader `)
}

// TestCutoverShowsOwnersAtEachStage follows consumers of Kafka 0.8.2 from ZooKeeper through Muster to Kafka.
func TestCutoverShowsOwnersAtEachStage(t *testing.T) {
	soakOnly(t, "TestOwnersAtKafka and TestOwnersInTheOldZooKeeper have the same facts without Java")
	t.Parallel()
	need(t, "chromium")
	e := newEstate(t)
	p := &pageRun{cluster: e.cluster, http: "127.0.0.1:" + freePorts(e.sandbox, 1)[0], browser: newBrowser(e.sandbox)}
	d := e.newDeployment("billing", "0.8.2", "", "auto.commit.interval.ms=500")
	startTwo := func(start func()) {
		d.nextGeneration()
		start()
		start()
	}
	startTwo(func() { d.startOld(e.behind.zookeeper); d.awaitStarted() })
	old := e.connectZooKeeper(e.behind.zookeeper)
	const spout = `{"topology":{"name":"count","id":"0f3c"},"offset":5,"partition":0,"broker":{"port":9092,"host":"kafka1"},"topic":"orders"}`
	for _, node := range [][2]string{{"/hbase"}, {"/storm"}, {"/storm/count"}, {"/storm/count/partition_0", spout}} {
		must(t, func() (string, error) {
			return old.Create("/kafka"+node[0], []byte(node[1]), 0, zk.WorldACL(zk.PermAll))
		})
	}
	e.startDaemon(append(e.flags(), "--http", p.http)...)
	p.showsOwners("zookeeper", "in-zookeeper", "the old ZooKeeper", func() map[string]string { return ownerNodes(old, "/kafka") })
	p.browser.click("#to-cutover")
	p.browser.shows("#spouts tr", `^/kafka/storm/count in ZooKeeper count orders 1 .* copy-spout `)
	p.showsCutover()
	p.review("cutover")

	heal := e.cutZooKeeper()
	e.awaitOutput("groups owner billing --partition orders:0", `unknown`)
	heal()

	d.stopAll()
	startTwo(func() { d.startOld(e.zookeeper); d.awaitStarted() })
	port := e.connectZooKeeper(e.zookeeper)
	p.showsOwners("muster", "stable", "Muster, with 2 members", func() map[string]string { return ownerNodes(port, "") })

	d.stopAll()
	e.tool("offsets", "migrate", "billing")
	startTwo(func() { d.startJava(e.behind.direct) })
	p.showsOwners("kafka", "at-kafka", "Kafka, where its clients read", func() map[string]string {
		owners := map[string]string{}
		shown := e.behind.v44.tool("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand", "--bootstrap-server", e.behind.direct, "--describe", "--group", "billing")
		for line := range strings.Lines(shown) {
			if f := strings.Fields(line); len(f) > 6 && f[0] == "billing" && f[6] != "-" {
				owners[f[1]+":"+f[2]] = f[6]
			}
		}
		return owners
	})
	p.browser.click("#to-cutover")
	p.showsCutover()
	p.browser.click("#to-cluster")
	p.showsStatus()
}

// ownerNodes returns the owners of the group billing, by partition.
func ownerNodes(conn *zk.Conn, chroot string) map[string]string {
	owners := map[string]string{}
	for topic, partitions := range estateTopics {
		for n := range partitions {
			if value, _, err := conn.Get(fmt.Sprintf("%s/consumers/billing/owners/%s/%d", chroot, topic, n)); err == nil {
				owners[fmt.Sprint(topic, ":", n)] = string(value)
			}
		}
	}
	return owners
}

// showsOwners waits until two members have all seven partitions, and describe, owner and the page name the same ones as truth.
func (p *pageRun) showsOwners(at, state, who string, truth func() map[string]string) {
	p.t.Helper()
	var want, members map[string]string
	until(p.t, 2*javaPatience, "describe has the owners at "+at, func() bool {
		time.Sleep(500 * time.Millisecond)
		var d struct {
			RunsAt     string `json:"runs_at"`
			Partitions []struct {
				Topic, Owner, Member, Host string
				Partition                  int
				Offset, Lag                *int64
			}
		}
		_ = json.Unmarshal([]byte(p.output("groups", "describe", "billing", "-o", "json")), &d) // it may fail during a move
		got := map[string]string{}
		want, members = truth(), map[string]string{}
		for _, r := range d.Partitions {
			if name := fmt.Sprint(r.Topic, ":", r.Partition); r.Host != "" && r.Offset != nil && r.Lag != nil {
				got[name], members[name] = r.Owner, cmp.Or(r.Member, "none")
			}
		}
		return d.RunsAt == at && len(want) == 7 && maps.Equal(got, want) && len(slices.Compact(slices.Sorted(maps.Values(members)))) == 2
	})
	table := p.output("groups", "describe", "billing")
	p.t.Log(table)
	if err := lacks(table, `^group billing, 2 members, .*, `+state+`$`, `^who has it: `+who+`$`); err != nil || strings.Contains(table, "cut-over:") {
		p.t.Errorf("%v in\n%s", err, table)
	}
	if out := p.output("groups", "owner", "billing", "--partition", "orders-3"); !strings.Contains(out, members["orders:3"]) || !strings.Contains(out, " "+at+" ") {
		p.t.Errorf("orders:3 is at %s with %s, but owner prints\n%s", at, members["orders:3"], out)
	}
	p.browser.open("http://" + p.http + "/?group=billing")
	p.browser.shows("#group-head", `Who has it: `+who)
	for name, member := range members {
		label := regexp.QuoteMeta(strings.Fields(p.labelOf(member))[0])
		p.browser.shows("#partitions tr", `^`+name+` `+label+` on \S+ .*[\d,]+ [\d,]+ [\d,]+`)
	}
	p.review("owners-" + at)
}

// labelOf returns the row of a member on the page, which begins with its label.
func (p *pageRun) labelOf(member string) string {
	p.t.Helper()
	p.browser.shows("#members th", regexp.QuoteMeta(member))
	rows := strings.Split(p.browser.text("#members th"), "\n")
	return rows[slices.IndexFunc(rows, func(row string) bool { return strings.Contains(row, member) })]
}

func TestPageHasTheLagOfAClientThatNeverCommitted(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	need(t, "kcat")
	p := newPageRun(t)
	p.fill("orders", 1, 1)
	p.start("kcat", nil, nil, "kcat", "-m", "60", "-b", p.kafka, "-G", "forgetful", "-X", "enable.auto.offset.store=false", "-q", "orders")
	p.browser.open(p.url)
	p.browser.shows("#groups tr", `^forgetful stable 1 1 of 1 `)
	// Only what arrives under the owner is known to be unread, and a stall takes up to 90 s to count.
	until(t, 3*time.Minute, "the group has stalled", func() bool {
		p.produceNumbers("orders", 10)
		time.Sleep(2 * time.Second)
		return strings.Contains(p.browser.text("#needy"), " or more")
	})
	p.browser.holds(`(() => {
		const [, inCard] = document.querySelector('#needy').innerText.match(/lag ([\d,]+) or more/);
		return document.querySelector('#groups [data-label=lag]').innerText.replace(/\s/g, '') === '≥' + inCard;
	})()`)
}
