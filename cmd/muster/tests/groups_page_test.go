package tests

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/testkit/pages"
	"github.com/muster-io/muster/registry"
)

// scene is what happens before a command of the page is run.
type scene struct {
	setUp   func(p *pageStage)
	command string
}

// pageStage is the group that the page is about.
type pageStage struct {
	*stage
	begin time.Time
}

func (p *pageStage) at(seconds int) time.Time {
	return p.begin.Add(time.Duration(seconds) * time.Second)
}

const nodeA, nodeB, nodeC = "node-a:1f0c", "node-b:77d2", "node-c:e391"

// pageScenes are in the order of the page.
var pageScenes = []scene{
	{func(p *pageStage) {
		for i, id := range []string{nodeA, nodeB} {
			p.member(id, "range", `{"orders":1}`)
			first := int32(3 * i)
			p.claimed(id, "orders", p.at(i), "joined", first, first+1, first+2)
			for n := range int32(3) {
				plant(p.t, p.st, p.paths.Offset(p.partition("orders", first+n)), fmt.Sprint(5-n), 0)
			}
		}
	}, "describe billing"},
	{func(p *pageStage) {
		p.member(nodeC, "range", `{"orders":1}`)
		p.released(nodeA, "orders", p.at(60), nodeC+" joined", 2)
	}, "describe billing"},
	{func(*pageStage) {}, "verify billing"},
	{func(p *pageStage) {
		p.claimed(nodeB, "orders", p.at(61), nodeC+" joined", 2)
		p.released(nodeB, "orders", p.at(120), nodeC+" joined", 4, 5)
		p.claimed(nodeC, "orders", p.at(121), "joined", 4, 5)
	}, "plan billing --without node-c"},
	{func(*pageStage) {}, "plan billing --strategy sticky"},
	{func(p *pageStage) {
		// As at the end of its session: everything goes at once.
		txn := registry.Txn{Then: []registry.Op{registry.Delete(p.paths.ID(nodeC)),
			registry.Delete(p.paths.Owner(p.partition("orders", 4))), registry.Delete(p.paths.Owner(p.partition("orders", 5)))}}
		if _, err := p.st.Txn(p.t.Context(), txn); err != nil {
			p.t.Fatal(err)
		}
		death := history.Departure(p.paths, nodeC, history.DiedWatched, p.at(200).Add(-14*time.Millisecond))
		plant(p.t, p.st, death.Key, string(death.Value), 0)
		p.claimed(nodeB, "orders", p.at(200), nodeC+" is gone", 4, 5)
		p.released(nodeB, "orders", p.at(200), nodeC+" is gone", 2)
		p.claimed(nodeA, "orders", p.at(200), nodeC+" is gone", 2)
	}, "history billing"},
}

// fleeting is what differs from run to run.
var fleeting = regexp.MustCompile(`\d{4}-\d\d-\d\dT\S+ +\d+|- +\d+ +(node)|\b\d+m\d\ds\b|\b\d+(\.\d+)? ?m?s\b|\d\d:\d\d:\d\d\.\d+ rev=\d+|\(lease [0-9a-f]+\)|TIME +REVISION`)

// withoutProgress removes what depends on how far the daemon has come in observing a group.
func withoutProgress(text string) string {
	text = regexp.MustCompile(`(?m)^the oldest unread record.*\n`).ReplaceAllString(withoutColumns(text, "LAG-TIME"), "")
	return regexp.MustCompile(`(?m)^(lag \d+)[,;] .*`).ReplaceAllString(text, "$1")
}

// withoutLastMove is for the history of a coordinator, which is written after the move.
func withoutLastMove(text string) string {
	return regexp.MustCompile(`(?m)^last move .*\n`).ReplaceAllString(text, "")
}

func settled(text string) string {
	text = fleeting.ReplaceAllString(withoutProgress(text), "#$1")
	return regexp.MustCompile(` +`).ReplaceAllString(text, " ")
}

// The transcript shows what the commands print, and the guide quotes from it.
func TestGeneratedGroupsPage(t *testing.T) {
	const page = "cmd/muster/tests/testdata/groups.txt"
	st := live.store
	p := &pageStage{&stage{t, st, "", registry.Root("").Group("billing"), keptAlive(t, st).Lease()}, time.Now().Add(-5 * time.Minute)}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	clearAfter(t, st, p.paths.Prefix())
	fillTopic(t, ctx, st)
	text := pages.Read(t, page)
	blocks := regexp.MustCompile("(?s)```console\n\\$ muster groups ([^\n]*)\n(.*?)```\n").FindAllStringSubmatchIndex(text, -1)
	if len(blocks) != len(pageScenes)+1 {
		t.Fatalf("the page has %d outputs, want %d", len(blocks), len(pageScenes)+1)
	}
	var b strings.Builder
	at := 0
	check := func(i int, command, printed string) {
		t.Helper()
		m := blocks[i]
		if got := text[m[2]:m[3]]; got != command {
			t.Fatalf("output %d is of %q, want %q", i, got, command)
		}
		b.WriteString(text[at:m[4]] + outputForPage(t, text[m[4]:m[5]], printed, settled))
		at = m[5]
	}
	for i, s := range pageScenes {
		s.setUp(p)
		check(i, s.command, p.asked(s.command, text[blocks[i][4]:blocks[i][5]]))
	}
	check(len(pageScenes), "watch billing", p.watched(ctx))
	pages.Check(t, page, b.String()+text[at:])
	checkQuotes(t, "docs/inspect.md", page)
}

// outputForPage returns shown if it differs from printed only in what changes from run to run.
func outputForPage(t *testing.T, shown, printed string, normalize func(string) string) string {
	t.Helper()
	if normalize(shown) == normalize(printed) {
		return shown
	}
	t.Logf("the command prints\n%s\nthe page shows\n%s", printed, shown)
	return printed
}

// asked is what a command prints. Brokers have 3 s to tell where their logs end: where they
// were busy with other things, they are asked again.
func (p *pageStage) asked(command, want string) (printed string) {
	p.t.Helper()
	for range 3 {
		_, out, stderr := ask(p.t, "", append([]string{"groups"}, strings.Fields(command)...)...)
		if printed = trimmed(stderr + out); settled(printed) == settled(want) {
			break
		}
	}
	return printed
}

// fillTopic makes the topic of the page, with five records in each partition. Another
// test of this process may have had one of that name.
func fillTopic(t *testing.T, ctx context.Context, st registry.Store) {
	t.Helper()
	remove := func(ctx context.Context) {
		if _, err := registry.DeleteTopic(ctx, st, "", "orders", registry.DeleteOptions{}); err != nil && !errors.Is(err, registry.ErrNoTopic) {
			t.Error(err)
		}
	}
	remove(ctx)
	if _, err := registry.CreateTopic(ctx, st, "", registry.TopicSpec{Name: "orders", Partitions: 6, ReplicationFactor: 1}, []int32{1}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { remove(context.Background()) })
	awaitTopic(t, st, "", "orders", 6) // a producer gives an unknown topic up after a second
	k, err := kgo.NewClient(kgo.SeedBrokers(live.daemon.Address()), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	for n := range int32(30) {
		if err := k.ProduceSync(ctx, &kgo.Record{Topic: "orders", Partition: n % 6, Value: []byte("x")}).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
}

// watched is what a watch prints while a member joins. It takes each step when the one before was
// told, and leaves out the further lines about a step that took a second.
func (p *pageStage) watched(ctx context.Context) string {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lines, _ := groupWatch(p.t, ctx, "billing")
	var b strings.Builder
	told := func(n int) {
		for n > 0 {
			if line := <-lines; !strings.Contains(line, " ownerless for ") && !strings.Contains(line, " owned again after ") {
				b.WriteString(line + "\n")
				n--
			}
		}
	}
	told(1)
	p.member(nodeC, "range", `{"orders":1}`)
	told(2)
	why := nodeC + " joined"
	p.released(nodeA, "orders", time.Now(), why, 2)
	told(1)
	p.claimed(nodeB, "orders", time.Now(), why, 2)
	told(1)
	p.released(nodeB, "orders", time.Now(), why, 4, 5)
	told(2)
	p.claimed(nodeC, "orders", time.Now(), "joined", 4, 5)
	told(3)
	return b.String()
}

// trimmed is without blanks at the ends of lines, which a page would lose.
func trimmed(text string) string {
	return regexp.MustCompile(` +\n`).ReplaceAllString(text, "\n")
}

// checkQuotes requires that each console block of a guide is in a transcript. A stale block is
// rewritten with the first one of the same command.
func checkQuotes(t *testing.T, guide, transcript string) {
	t.Helper()
	console := regexp.MustCompile("(?s)(```console\n.*?\n).*?```\n")
	blocks := console.FindAllString(pages.Read(t, transcript), -1)
	pages.Check(t, guide, console.ReplaceAllStringFunc(pages.Read(t, guide), func(quote string) string {
		if slices.Contains(blocks, quote) {
			return quote
		}
		t.Logf("%s lacks\n%s", transcript, quote)
		for _, block := range blocks {
			if strings.HasPrefix(block, console.FindStringSubmatch(quote)[1]) {
				return block
			}
		}
		t.Errorf("%s quotes a command that no test runs", guide)
		return quote
	}))
}

// withoutColumns removes the last columns of each table, as far as they have one of the headings. A table ends at a shorter line.
func withoutColumns(output string, headings ...string) string {
	lines, n := strings.Split(output, "\n"), 0
	for i, line := range lines {
		fields := strings.Fields(line)
		if len(fields) <= n {
			n = 0
		}
		for n < len(fields) && slices.Contains(headings, fields[len(fields)-1-n]) {
			n++
		}
		for _, field := range slices.Backward(fields[len(fields)-n:]) {
			lines[i] = strings.TrimRight(strings.TrimSuffix(lines[i], field), " ")
		}
	}
	return strings.Join(lines, "\n")
}
