package registry

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/advice"
)

// treeLimit is how many keys side by side a person looks at.
const treeLimit = 100

func registryTree(ctx context.Context, c *cli.Command) error {
	at, err := path(c)
	if err != nil {
		return err
	}
	depth := c.Int("depth")
	if depth < 0 {
		return cmdline.WrongUse("--depth %d: want 0 or more", depth)
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		at, kvs, err := below(ctx, cl.Tree(), at)
		if err != nil {
			return err
		}
		nodes := []node{}
		for _, kv := range kvs {
			nodes = append(nodes, newNode(cl, kv))
		}
		if depth > 0 {
			nodes = foldBelow(nodes, at, depth)
		}
		return output.Show(c, nodes, func(w io.Writer) { printTree(w, profile.Commands(c), nodes, c.Int("limit"), c.Bool("revisions")) })
	})
}

// foldBelow replaces the nodes that are more than depth levels below top by their ancestor at that level.
func foldBelow(nodes []node, top string, depth int) []node {
	folded := []node{}
	above := strings.Count(strings.TrimSuffix(top, "/"), "/") + 1
	for _, n := range nodes {
		parts := strings.SplitAfter(n.Path, "/")
		if n.Unread || len(parts)-above <= depth {
			folded = append(folded, n)
			continue
		}
		dir := strings.Join(parts[:above+depth], "")
		if len(folded) == 0 || folded[len(folded)-1].Path != dir {
			folded = append(folded, node{Path: dir, Value: "", Created: n.Created})
		}
		last := &folded[len(folded)-1]
		last.Keys++
		last.Created = min(last.Created, n.Created)
		last.Modified = max(last.Modified, n.Modified)
	}
	return folded
}

// printTree prints each path element once, indented by its depth. Of keys that
// stand side by side it prints limit, and the number of the others.
func printTree(w io.Writer, commands advice.Commands, nodes []node, limit int, revisions bool) {
	var last []string
	beside, hidden := 0, 0
	flush := func() {
		if hidden > 0 {
			fmt.Fprintf(w, "%s… and %s\n", strings.Repeat("  ", len(last)-1), safetext.Count(hidden, "more key"))
		}
		beside, hidden = 0, 0
	}
	for _, n := range nodes {
		if n.Unread {
			flush()
			output.Say(w, "%s  (see: %s)", n.Path[1:], commands.On("registry tree", strings.TrimSuffix(n.Path, "/")))
			last = nil
			continue
		}
		parts := strings.Split(strings.TrimPrefix(n.Path, "/"), "/")
		if n.Keys > 0 {
			parts = parts[:len(parts)-1]
			parts[len(parts)-1] += "/  (" + safetext.Count(n.Keys, "key") + ")"
		}
		same := 0
		for same < len(parts)-1 && same < len(last) && parts[same] == last[same] {
			same++
		}
		if len(parts) != len(last) || same < len(parts)-1 {
			flush()
		}
		beside++
		if limit > 0 && beside > limit {
			hidden++
			continue
		}
		for i := same; i < len(parts)-1; i++ {
			output.Say(w, "%s%s/", strings.Repeat("  ", i), parts[i])
		}
		line := strings.Repeat("  ", len(parts)-1) + parts[len(parts)-1]
		if text := n.text(); text != "" {
			line += " = " + text
		}
		if n.Lease != nil {
			line += "  (lease " + *n.Lease + ")"
		}
		if revisions {
			line += fmt.Sprintf("  [%d %d]", n.Created, n.Modified)
		}
		output.Say(w, "%s", line)
		last = parts
	}
	flush()
}
