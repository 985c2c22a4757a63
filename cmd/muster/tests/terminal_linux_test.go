//go:build integration

package tests

import (
	"encoding/csv"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
)

// Every command that prints is run on a group whose names would disturb a terminal.
func TestHostileNames(t *testing.T) {
	parallel(t)
	const root, name, ordinary = "/hostile-names", "=\x1b[2J\u009b\u202e\xff\t\nforged ", "vm:79c5605a-df44-4889-a1ce-5e3945712dcb"
	s := newStage(t, root)
	s.paths = s.root.Group(name)
	s.topic("orders", 2)
	for i, id := range []string{ordinary, name} {
		s.member(id, "range", `{"orders":1}`)
		s.claimed(id, "orders", time.Now(), "member "+id+" joined", int32(i))
		plant(t, s.st, s.paths.Offset(s.partition("orders", int32(i))), "5", 0)
	}
	plant(t, s.st, root+"/"+name, name, 0)
	plant(t, s.st, s.root.TopicConfig("orders"), `{"version":1,"config":{"\u001b":"\nforged"}}`, 0)
	more := map[string][]string{
		"topics describe": {"orders"}, "registry get": {name}, "groups watch": {"--count", "1"},
		"offsets reset": {"--to-offset", "0"}, "registry doctor": {"--settle", "1ms"}, "status": {"--settle", "1ms"},
	}
	// Two would wait for input, and one would change the etcd that the tests share.
	skipped := []string{"consume", "registry watch", "registry compact"}
	for path, c := range allCommands() {
		if cmdline.IsMenu(c) || cmdline.FindFlag(c, "output") == nil || cmdline.FindFlag(c, "registry-root") == nil || slices.Contains(skipped, path) {
			continue
		}
		args := slices.Concat(strings.Fields(path), more[path], []string{"--registry-root", root})
		if cmdline.FindFlag(c, "group") != nil {
			args = append(args, "--group", name)
		}
		if strings.HasPrefix(path, "offsets migrate") && cmdline.FindFlag(c, "dry-run") != nil {
			args = append(args, "--dry-run")
		}
		for _, format := range []string{output.Table, output.JSON, output.YAML, output.CSV} {
			args := append(args, "-o", format)
			what, width := path+" -o "+format, 0
			shown := askOnTerminal(t, args...)
			// A file is exact in a pipe. Files, values and events are not wrapped.
			isFile := path == "offsets export" || path == "registry backup"
			if format == output.Table && !isFile {
				_, out, stderr := ask(t, "", args...)
				wantSafe(t, what, out+stderr, 0)
				if strings.Contains(out+stderr, "\nforged") {
					t.Errorf("%s: a name begins a line:\n%s%s", what, out, stderr)
				}
				if path != "registry tree" && path != "groups watch" {
					width = 80
				}
			}
			wantSafe(t, what, shown, width)
		}
	}
	if out := askOnTerminal(t, "groups", "describe", name, "-o", "wide", "--registry-root", root); !strings.Contains(out, ordinary+"-0") {
		t.Errorf("-o wide:\n%s", out)
	}
	_, out, _ := ask(t, "", "groups", "list", "-o", "csv", "--registry-root", root)
	rows, err := csv.NewReader(strings.NewReader(out)).ReadAll()
	if err != nil || len(rows) != 2 || rows[1][0] == name || safetext.RestoreCell(rows[1][0]) != name {
		t.Errorf("csv %q, %v", out, err)
	}
}

func TestTerminalListsANodeOnce(t *testing.T) {
	parallel(t)
	const root = "/listed-once"
	s := newStage(t, root)
	s.topic("orders", 1)
	plant(t, live.daemon.Registry(), root+"/brokers/topics/orders/1", "1", 0)
	if out := askOnTerminal(t, "registry", "ls", "/brokers/topics", "--registry-root", root); out != "orders/\n" {
		t.Errorf("listed %q", out)
	}
}
