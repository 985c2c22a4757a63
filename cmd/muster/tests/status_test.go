package tests

import (
	"bufio"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/page"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A situation is what the clients of one group do, and the one trouble that it must give.
type situation struct {
	name  string
	kinds []string
	want  groups.TroubleKind // empty for a healthy one
	// start returns what the clients do each second, or nil.
	start func(p *play) func(second int)
}

// A play is one situation with one kind of group. The topics busy and old get 10 records a second,
// quiet has 10 in all, and expired has had 10.
type play struct {
	classicStage
	group string
	join  func(topics ...string) actor
	end   *int64 // of busy and old
}

var (
	memberKinds  = []string{"muster", "zookeeper", "classic", "consumer", "mixed"}
	unmixedKinds = memberKinds[:4]
)

// commitEvery commits the end of busy at that interval, and calls then after the given number of commits.
func (p *play) commitEvery(a actor, seconds, commits int, then func()) func(int) {
	var last time.Time
	return func(int) {
		if commits != 0 && time.Since(last) >= time.Duration(seconds)*time.Second && a.commit("busy", *p.end) {
			last, commits = time.Now(), commits-1
			if commits == 0 && then != nil {
				then()
			}
		}
	}
}

const forever = -1

var situations = []situation{
	{"keeps-up", append(memberKinds, "job"), "", func(p *play) func(int) { return p.commitEvery(p.join("busy"), 1, forever, nil) }},
	{"commits-once-a-minute", append(memberKinds, "job"), "", func(p *play) func(int) { return p.commitEvery(p.join("busy"), 60, forever, nil) }},
	{"never-commits-a-quiet-topic", memberKinds, "", func(p *play) func(int) { p.join("quiet"); return nil }},
	{"has-given-up-a-topic", memberKinds, "", func(p *play) func(int) {
		first := p.join("busy", "old")
		var next func(int)
		return func(second int) {
			if next != nil {
				next(second)
			} else if first.commit("old", 1) {
				first.stop()
				next = p.commitEvery(p.join("busy"), 1, forever, nil)
			}
		}
	}},
	{"has-read-all-and-stopped", append(unmixedKinds[:4:4], "job"), "", func(p *play) func(int) {
		a, done := p.join("quiet"), false
		return func(int) {
			if !done && a.commit("quiet", 10) {
				a.stop()
				done = true
			}
		}
	}},
	{"restarts-one-by-one", []string{"muster", "classic", "consumer", "mixed"}, "", func(p *play) func(int) {
		var members []actor
		for range 6 {
			members = append(members, p.join("empty"))
		}
		return func(second int) {
			if i := second/6 - 1; second%6 == 0 && i >= 0 && i < len(members) {
				members[i].stop()
				p.join("empty")
			}
		}
	}},
	{"is-reset-before-its-start", []string{"job"}, "", func(p *play) func(int) {
		p.muster("offsets reset", p.group, "--topic busy --to-earliest --store topic --execute")
		return nil
	}},
	{"runs-children-that-commit-nothing", []string{"run"}, "", func(p *play) func(int) { return p.run("busy", "sleep", "600") }},

	{"hangs", memberKinds, groups.TroubleStalled, func(p *play) func(int) {
		a := p.join("busy")
		commit := p.commitEvery(a, 1, forever, nil)
		return func(second int) {
			if !p.hasSeenCommits() {
				commit(second)
			} else {
				commit = func(int) {}
			}
		}
	}},
	{"hangs-before-its-first-commit", memberKinds, groups.TroubleStalled, func(p *play) func(int) { p.join("busy"); return nil }},
	{"crashes-before-its-first-commit", unmixedKinds, groups.TroubleStalled, func(p *play) func(int) {
		a := p.join("busy")
		return func(second int) {
			if second%45 == 38 {
				a.stop()
			} else if second%45 == 44 {
				a = p.join("busy")
			}
		}
	}},
	{"stops", unmixedKinds, groups.TroubleNoMembers, func(p *play) func(int) {
		a := p.join("busy")
		return p.commitEvery(a, 1, 1, a.stop)
	}},
	{"dies", []string{"job"}, groups.TroubleNoMembers, func(p *play) func(int) { return p.commitEvery(p.join(), 5, 3, nil) }},
	{"comes-and-goes", memberKinds, groups.TroubleRebalancing, func(p *play) func(int) {
		a := p.join("empty")
		return func(second int) {
			if second%3 == 2 {
				a.stop()
			} else if second%3 == 0 && second > 0 {
				a = p.join("empty")
			}
		}
	}},
	{"falls-behind", append(memberKinds, "job"), groups.TroubleFallingBehind, func(p *play) func(int) {
		a := p.join("busy")
		return func(int) { a.commit("busy", *p.end/2) }
	}},
	{"has-skipped-deleted-records", append(memberKinds, "job"), groups.TroubleRecordsLost, func(p *play) func(int) {
		a := p.join("expired")
		return func(int) { a.commit("expired", 2) }
	}},
	{"misspells-its-topic", []string{"muster", "zookeeper"}, groups.TroubleMissingTopic, func(p *play) func(int) { p.join("bsuy"); return nil }},
	{"commits-past-the-end", []string{"job"}, groups.TroublePastEnd, func(p *play) func(int) {
		a := p.join()
		return func(int) { a.commit("quiet", 11) }
	}},
	{"runs-children-that-fail", []string{"run"}, groups.TroubleChildrenFailing, func(p *play) func(int) { return p.run("quiet", "false") }},
}

func (p *play) muster(words ...string) string {
	p.Helper()
	args := strings.Fields(strings.Join(words, " ") + " --etcd-endpoints " + p.daemon.EtcdEndpoints()[0])
	status, out, errOut := call(p.T, args...)
	if status != 0 {
		p.Fatalf("%s: status %d: %s", args, status, errOut)
	}
	return out
}

func (p *play) run(topic string, command ...string) func(int) {
	f := front{t: p.T, etcd: p.daemon.EtcdEndpoints()[0]}
	f.start(append([]string{"run", "-g", p.group, "-t", topic, "--session-timeout", "60s", "--"}, command...)...)
	return nil
}

// hasSeenCommits reports whether the daemon has watched the group commit for long enough to know its interval.
func (p *play) hasSeenCommits() bool {
	for _, f := range p.daemon.(*broker.Daemon).Observer().Latest().Groups {
		if f.Group == p.group && f.LastCommit != nil && f.LastMove != nil {
			return f.LastCommit.Sub(*f.Observed) > 10*time.Second && f.LastCommit.Sub(f.LastMove.Time) > 10*time.Second
		}
	}
	return false
}

// TestSituations plays all situations at once on one daemon. No group may ever have a trouble
// but its own, and in the end the command, the page and the metrics must tell exactly those.
func TestSituations(t *testing.T) {
	soak.Only(t, "waits minutes for troubles to last")
	web := page.New()
	s := newClassicStage(t, func(cfg *broker.Config) {
		cfg.HTTP, cfg.Page, cfg.ZooKeeperListen = "127.0.0.1:0", web, "127.0.0.1:0"
	})
	d := s.daemon.(*broker.Daemon)
	web.Start(page.Sources{Observer: d.Observer(), Store: d.Registry(), Dialer: d.Dialer(), Broker: 1})
	t.Cleanup(web.Close)
	for _, topic := range []string{"busy", "old", "quiet", "empty", "expired", "anchor"} {
		s.createTopic(topic, 1)
	}
	producer, end := s.client(), int64(0)
	produce := func(topics ...string) {
		var records []*kgo.Record
		for i := range 10 * len(topics) {
			records = append(records, &kgo.Record{Topic: topics[i/10], Value: fmt.Append(nil, "record ", end+int64(i%10))})
		}
		s.must(producer.ProduceSync(t.Context(), records...).FirstErr())
		end += 10
	}
	produce("busy", "old", "quiet", "expired")
	deletion := kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{{Topic: "expired", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: 10}}}}}
	_, err := deletion.RequestWith(t.Context(), producer)
	s.must(err)
	scripts, want := startSituations(s, &end)

	began, least := time.Now(), 150*time.Second
	eyes := witnesses{t, d.EtcdEndpoints()[0], d.HTTPAddress()}
	var told chan string // gets the text of muster status once the command and the page agree
	var text string
	var asking sync.WaitGroup
	defer asking.Wait()
	for second := 0; text == ""; second++ {
		next := time.Now().Add(time.Second)
		produce("busy", "old")
		for _, script := range scripts {
			script(second)
		}
		got := eyes.metrics()
		if extra := slices.DeleteFunc(slices.Clone(got), func(s string) bool { return slices.Contains(want, s) }); len(extra) > 0 {
			t.Fatalf("false alarms after %s: %q\n%s", time.Since(began), extra, eyes.text())
		}
		if told == nil && time.Since(began) > least && slices.Equal(got, want) {
			told = make(chan string, 1)
			asking.Go(func() { // the clients must go on meanwhile
				text := eyes.agree(want)
				if text != "" {
					wantFindings(t, s.st, d.Observer().Latest().Status().Troubles)
				}
				told <- text
			})
		}
		select {
		case text = <-told:
			told = nil
		case <-time.After(time.Until(next)):
		}
		if time.Since(began) > least+3*time.Minute {
			t.Fatalf("want    %q\nmetrics %q\npage    %q\ncommand %q", want, got, eyes.page(), eyes.command())
		}
	}

	for _, kind := range memberKinds { // the command of a stall prints its record
		m := regexp.MustCompile(`(?m)^group hangs\.` + kind + ` is stalled.*\n  see: muster (consume .* --offset (\d+) -c 1) `).FindStringSubmatch(text)
		if m == nil {
			t.Fatalf("no command for the stall of kind %s", kind)
		}
		if got := (&play{classicStage: s}).muster(m[1]); got != "record "+m[2]+"\n" {
			t.Errorf("%s prints %q", m[1], got)
		}
	}
	s.expect("groups list", 0, `\bGROUP STATE MEMBERS LAG TREND `, `^hangs\.classic needs-you 1 \d+ standing-still `, `^keeps-up\.classic stable 1 `)
	s.expect("groups verify hangs.muster", 0, "successful", "^group hangs.muster is stalled")
}

// wantFindings checks that the doctor reports each trouble for which it has a code.
func wantFindings(t *testing.T, st registry.Store, troubles []groups.Report) {
	examiner := doctor.Doctor{Store: expiredLeases{st}, Ask: doctor.Network(groupapi.Dialer{}), Settle: time.Millisecond}
	report, err := examiner.Examine(t.Context())
	if err != nil {
		t.Error(err)
		return
	}
	for _, trouble := range troubles {
		if trouble.Kind == groups.TroubleRebalancing {
			continue // it causes findings now and then, but no finding says the same
		}
		hasCode := slices.ContainsFunc(doctor.Codes(), func(code doctor.Code) bool {
			return doctor.Finding{Code: code, Group: trouble.Group}.IsToldBy(trouble)
		})
		if hasCode && !slices.ContainsFunc(report.Findings, func(f doctor.Finding) bool { return f.IsToldBy(trouble) }) {
			t.Errorf("the doctor does not report that %s %s", trouble.Subject, trouble.What)
		}
	}
}

// startSituations returns the scripts of all plays, and the troubles that they must give, sorted.
func startSituations(s classicStage, end *int64) (scripts []func(int), want []string) {
	healthy, rows := 0, 0
	for _, situation := range situations {
		for _, kind := range situation.kinds {
			if kind == "run" && runtime.GOOS != "linux" {
				continue
			}
			p := &play{classicStage: s, group: situation.name + "." + kind, end: end}
			p.join = func(topics ...string) actor {
				if kind == "job" {
					return jobActor(s, p.group)
				}
				return joiners[kind](s, p.group, topics...)
			}
			if kind == "mixed" {
				p.muster("offsets reset", p.group, "--topic anchor --to-earliest --store registry --execute")
				p.muster("offsets migrate advance", p.group)
				anchor := musterActor(s, p.group, "anchor")
				s.until("the member in the registry has joined", func() bool { return anchor.commit("anchor", 0) })
			}
			if script := situation.start(p); script != nil {
				scripts = append(scripts, script)
			}
			rows++
			if situation.want == "" {
				healthy++
			} else {
				want = append(want, "group "+p.group+" "+string(situation.want))
			}
		}
	}
	if 3*healthy < rows {
		s.Errorf("only %d of %d rows are healthy", healthy, rows)
	}
	slices.Sort(want)
	return scripts, want
}

// witnesses are the three places that tell the troubles. Each returns "subject kind", sorted.
type witnesses struct {
	t          *testing.T
	etcd, http string
}

func (w witnesses) text() string {
	_, out, errOut := call(w.t, "status", "-o", "wide", "--settle", "1ms", "--etcd-endpoints", w.etcd)
	return out + errOut
}

func (w witnesses) command() (list []string) {
	status, out, errOut := call(w.t, "status", "-o", "json", "--settle", "1ms", "--etcd-endpoints", w.etcd)
	var got struct {
		Healthy  bool
		Troubles []groups.Report
	}
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		return []string{errOut}
	}
	for _, t := range got.Troubles {
		list = append(list, t.Subject+" "+string(t.Kind))
	}
	if got.Healthy != (status == 0) || got.Healthy && len(list) > 0 {
		w.t.Errorf("status %d: %s", status, out)
	}
	return slices.Sorted(slices.Values(list))
}

func (w witnesses) metrics() (list []string) {
	_, all := readPage(w.t, "http://"+w.http+"/metrics")
	text := ""
	for line := range strings.Lines(all) { // the expressions would be slow on the whole page
		if strings.Contains(line, "_trouble") {
			text += line
		}
	}
	for _, m := range regexp.MustCompile(`(?m)^muster_(cluster|group)_trouble{\w+="(.*)",kind="(.*)"} 1$`).FindAllStringSubmatch(text, -1) {
		subject := map[string]string{"cluster": "daemon ", "group": "group "}[m[1]] + m[2]
		if m[2] == "" {
			subject = map[bool]string{true: "Kafka", false: "etcd"}[m[3] == string(groups.TroubleKafkaDown)]
		}
		list = append(list, subject+" "+m[3])
	}
	if sum, _ := sumOf(`(?m)^muster_troubles{.*} (\d+)$`, text); sum != len(list) {
		w.t.Errorf("muster_troubles adds up to %d, but the series are %q", sum, list)
	}
	return slices.Sorted(slices.Values(list))
}

// page reads the first frame of the overview.
func (w witnesses) page() (list []string) {
	res, err := http.Get("http://" + w.http + "/events")
	if err != nil {
		return []string{err.Error()}
	}
	defer res.Body.Close()
	line, _ := bufio.NewReader(res.Body).ReadString('\n')
	type trouble struct{ Subject, Kind string }
	var frame struct {
		Causes []trouble
		Lists  struct {
			Groups struct {
				Rows map[string]struct {
					Name     string
					Troubles []trouble
				}
			}
		}
	}
	if err := json.Unmarshal([]byte(strings.TrimPrefix(line, "data: ")), &frame); err != nil {
		return []string{line}
	}
	for _, t := range frame.Causes {
		list = append(list, t.Subject+" "+t.Kind)
	}
	for g := range maps.Values(frame.Lists.Groups.Rows) {
		for _, t := range g.Troubles {
			list = append(list, "group "+g.Name+" "+t.Kind)
		}
	}
	return slices.Sorted(slices.Values(list))
}

// agree returns the text of muster status if the page and the command tell exactly these troubles, or else "".
func (w witnesses) agree(want []string) string {
	if !slices.Equal(w.page(), want) || !slices.Equal(w.command(), want) {
		return ""
	}
	return w.text()
}

// await waits until all three tell exactly these troubles, and returns the text of muster status.
func (w witnesses) await(want ...string) string {
	w.t.Helper()
	(&front{t: w.t}).until(func() (bool, string) {
		for _, witness := range []func() []string{w.metrics, w.page, w.command} {
			if got := witness(); !slices.Equal(got, want) {
				return false, fmt.Sprintf("%q, want %q", got, want)
			}
		}
		return true, ""
	})
	return w.text()
}
