package tests

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/pages"
)

// offsetsCommands are those of the page, in its order.
var offsetsCommands = []string{
	"show billing",
	"lag billing",
	"reset billing --to-earliest --topic orders:0,1",
	"reset billing --to-earliest --topic orders:0,1 --execute",
	"undo billing --execute",
	"export billing",
	"import saved.txt",
	"delete billing --topic orders:2 --store registry",
}

// operatorName is who ran the command, and when.
var operatorName = regexp.MustCompile(`last reset: .*`)

// The transcript shows what the commands print, and the guide quotes from it.
func TestGeneratedOffsetsPage(t *testing.T) {
	const page = "cmd/muster/tests/testdata/offsets.txt"
	st := live.store
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	fillTopic(t, ctx, st)
	committed(t, "registry", "billing orders 0 4", "billing orders 1 3", "billing orders 2 5", "billing orders 3 0")
	committed(t, "topic", "billing orders 0 5", "billing orders 1 3", "billing orders 2 7")
	t.Chdir(t.TempDir())
	write(t, "saved.txt", "/consumers/billing/offsets/orders/1-0:2\n/consumers/billing/offsets/orders/1-1:3\n/consumers/billing/offsets/orders/1-5:1\n")
	text := pages.Read(t, page)
	blocks := regexp.MustCompile("(?s)```console\n\\$ muster offsets ([^\n]*)\n(.*?)```\n").FindAllStringSubmatchIndex(text, -1)
	if len(blocks) != len(offsetsCommands) {
		t.Fatalf("the page has %d outputs, want %d", len(blocks), len(offsetsCommands))
	}
	var b strings.Builder
	at := 0
	for i, m := range blocks {
		command, shown := text[m[2]:m[3]], text[m[4]:m[5]]
		if command != offsetsCommands[i] {
			t.Fatalf("output %d is of %q, want %q", i, command, offsetsCommands[i])
		}
		b.WriteString(text[at:m[4]] + outputForPage(t, shown, atDefaultEndpoint(offsetsPrinted(t, command, shown)), plain))
		at = m[5]
	}
	pages.Check(t, page, b.String()+text[at:])
	checkQuotes(t, "docs/topics-and-offsets.md", page)
}

func plain(text string) string { return settled(operatorName.ReplaceAllString(text, "last reset")) }

// progress is what long work says each second.
var progress = regexp.MustCompile(`(?m)^\d+ offsets written\n`)

// offsetsPrinted is what a command prints. Brokers have few seconds to tell where their logs
// end: where they were busy with other things, they are asked again, except for what a
// second time would do again.
func offsetsPrinted(t *testing.T, command, want string) (printed string) {
	t.Helper()
	args := append([]string{"offsets"}, strings.Fields(command)...)
	for range 3 {
		_, out, stderr := ask(t, "", append(args, "--log-level", "error")...)
		printed = trimmed(operatorName.ReplaceAllString(progress.ReplaceAllString(stderr, "")+out, "last reset: 2026-12-01T03:00:00Z by ops@node-a"))
		switch {
		case plain(printed) == plain(want):
			return printed
		case untold.MatchString(printed): // so that nothing was done
		case strings.HasPrefix(command, "undo ") && strings.Contains(plain(printed), " 1 - - "):
			must(t, "", args...) // it is done whatever they tell; undone itself, it can be done again
		case strings.Contains(printed, "to restore the previous offsets"), strings.Contains(printed, "written"), strings.Contains(printed, "deleted"):
			return printed
		}
	}
	return printed
}
