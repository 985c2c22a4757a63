//go:build linux

package kubelets

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

// A block is the text of a fence "sh kubernetes" or "sh run".
type block struct {
	heading, text string
	due           bool // It is marked for this test, and has not run yet.
}

// readBlocks returns the blocks of some pages by the heading above them.
func (c *cluster) readBlocks(pages ...string) map[string][]*block {
	blocks := map[string][]*block{}
	for _, page := range pages {
		text, err := os.ReadFile(filepath.Join(c.dir, page))
		if err != nil {
			c.t.Fatal(err)
		}
		heading := ""
		// The odd parts are inside fences.
		for i, part := range strings.Split(string(text), "\n```") {
			if i%2 == 0 {
				for line := range strings.Lines(part) {
					if strings.HasPrefix(line, "#") {
						heading = strings.TrimSpace(strings.TrimLeft(line, "#"))
					}
				}
			} else if info, body, _ := strings.Cut(part, "\n"); info == "sh kubernetes" || info == "sh run" {
				blocks[heading] = append(blocks[heading], &block{heading: heading, text: body, due: info == "sh kubernetes"})
			}
		}
	}
	return blocks
}

// A terminal runs one block in a shell of its own, so a block cannot depend on the variables of another.
type terminal struct {
	c       *cluster
	block   *block
	process *rig.Process
}

func (c *cluster) begin(b *block) *terminal {
	c.t.Helper()
	b.due = false
	cmd := c.command(context.Background(), "bash", "-euo", "pipefail", "-c", "exec >&2\n"+b.text)
	p, err := rig.Start(b.heading, cmd, filepath.Join(c.t.TempDir(), "output"))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(p.Kill)
	return &terminal{c, b, p}
}

func (term *terminal) output() string { return rig.TailOfFile(term.process.Log) }

// finish requires that the block ends well, and returns the end of its output.
func (term *terminal) finish() string {
	t, p := term.c.t, term.process
	t.Helper()
	if err := p.AwaitEnd(t.Context(), patience); err != nil {
		t.Fatal(err)
	}
	if p.Err != nil {
		t.Fatalf("%s: %v:\n%s\n--- it printed:\n%s", p.Name, p.Err, term.block.text, term.output())
	}
	t.Logf("%s took %s:\n%s", p.Name, p.Ended.Sub(p.Started).Round(time.Second), term.output())
	return term.output()
}

// paste runs blocks in order, and returns the output of the last.
func (c *cluster) paste(blocks ...*block) (output string) {
	c.t.Helper()
	if len(blocks) == 0 {
		c.t.Fatal("the manual has no such block")
	}
	for _, b := range blocks {
		output = c.begin(b).finish()
	}
	return output
}

// forward runs the block of a port-forward as in a second terminal, until the caller stops it.
func (c *cluster) forward(b *block) (stop func()) {
	c.t.Helper()
	term := c.begin(b)
	words := strings.Fields(b.text)
	rig.Until(c.t, patience, "the last port is forwarded", func() bool {
		return strings.Contains(term.output(), "-> "+words[len(words)-1])
	}, term.process)
	return term.process.Kill
}
