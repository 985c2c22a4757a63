package registry

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// Entry is what stands directly under a path: a key, or the keys below a name, or both.
type Entry struct {
	Name     string  `json:"name"` // ends with a slash if it stands for keys below
	Keys     int     `json:"keys"` // below; 0 for a key
	Lease    *string `json:"lease"`
	Modified int64   `json:"mod_revision"`     // the newest
	Unread   bool    `json:"unread,omitempty"` // the keys below were not read, so Keys and Modified are 0
}

// keysOnly reads no values, so that a registry can be listed when they have filled it.
// Only the record of a topic, by which a partition's number is resolved, keeps its value.
type keysOnly struct {
	registry.Store
	root registry.Root
}

func (s keysOnly) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	r.KeysOnly = r.Prefix || s.root.Locate(r.Key).Kind != registry.KindTopic
	return s.Store.Range(ctx, r)
}

func registryLs(ctx context.Context, c *cli.Command) error {
	at, err := path(c)
	if err != nil {
		return err
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		tree := cl.Tree()
		if !c.Bool("long") { // which shows leases
			tree.Store = keysOnly{cl.Store, cl.Root}
		}
		at, kvs, err := below(ctx, tree, at)
		if err != nil {
			return err
		}
		entries := []Entry{}
		for _, kv := range kvs {
			rest, ok := strings.CutPrefix(kv.Key, cl.Root.Key(strings.TrimSuffix(at, "/"))+"/")
			if !ok {
				continue // the path itself
			}
			entries = appendEntry(entries, rest, newNode(cl, kv))
		}
		names := make([]string, len(entries))
		for i, e := range entries {
			names[i] = e.Name
		}
		more, err := tree.ClientChildren(ctx, at, "", names)
		if err != nil {
			return fmt.Errorf("list %s: %w", at, err)
		}
		if len(more) > 0 && !output.WantsData(c) {
			defer output.Notice(c, "ZooKeeper clients also see: %s", safetext.List(more, shownChildren))
		}
		if c.Bool("long") {
			return output.Show(c, entries, func(w io.Writer) {
				output.Row(w, "NAME", "KEYS", "LEASE", "REV")
				for _, e := range entries {
					if e.Unread {
						output.Row(w, e.Name, "-", "-", "-")
						continue
					}
					output.Row(w, safetext.Name(e.Name), e.Keys, output.Or(e.Lease, "none"), e.Modified)
				}
			})
		}
		return output.Show(c, names, func(w io.Writer) {
			// A terminal lists a node with a value and children once. A script may look for either line.
			once := terminal.Is(c.Writer)
			isParent := map[string]bool{}
			for _, name := range names {
				if parent, ok := strings.CutSuffix(name, "/"); ok {
					isParent[parent] = true
				}
			}
			for _, name := range names {
				if !once || !isParent[name] {
					output.Say(w, "%s", safetext.Name(name))
				}
			}
		})
	})
}

// appendEntry counts a key in, whose path from where ls looks is rest.
func appendEntry(entries []Entry, rest string, n node) []Entry {
	name, _, deeper := strings.Cut(rest, "/")
	if deeper {
		name += "/"
	}
	if n.Unread {
		return append(entries, Entry{Name: name, Unread: true})
	}
	if len(entries) == 0 || entries[len(entries)-1].Name != name {
		entries = append(entries, Entry{Name: name})
	}
	e := &entries[len(entries)-1]
	e.Modified = max(e.Modified, n.Modified)
	if deeper {
		e.Keys++
	} else {
		e.Lease = n.Lease
	}
	return entries
}
