// Package registry implements muster registry.
package registry

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"sort"
	"strings"
	"unicode/utf8"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/observe/advice"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

func Command() *cli.Command {
	return &cli.Command{
		Name:  "registry",
		Usage: "inspect, check and maintain the registry in etcd",
		Subcommands: []*cli.Command{
			{Name: "tree", Usage: "show all keys under a path, with their leases", ArgsUsage: "[PATH]", Flags: connect.Flags(
				&cli.IntFlag{Name: "limit", Value: treeLimit, Usage: "show this many keys of each parent, and count the rest; 0 shows all"},
				&cli.BoolFlag{Name: "revisions", Usage: "also show the revisions at which each key was created and last written"},
			), Action: registryTree},
			{Name: "ls", Usage: "list the keys directly under a path", ArgsUsage: "[PATH]", Flags: connect.Flags(
				&cli.BoolFlag{Name: "long", Aliases: []string{"l"}, Usage: "also show leases, revisions, and the number of keys below"},
			), Action: registryLs},
			{Name: "get", Usage: "print the value of a key", ArgsUsage: "PATH", Flags: connect.Flags(), Action: registryGet},
			registryDeleteCommand(),
			registryRepairCommand(),
			watchCommand(),
			doctorCommand(),
			backupCommand(),
			restoreCommand(),
			compactCommand(),
			rotateKeyCommand(),
		},
	}
}

// node is a key as it is shown. Value is JSON if the key's value is, else text.
type node struct {
	Path     string  `json:"path"` // from the registry's root
	Value    any     `json:"value"`
	Lease    *string `json:"lease"` // of an ephemeral key
	Created  int64   `json:"create_revision"`
	Modified int64   `json:"mod_revision"`
	Unread   bool    `json:"unread,omitempty"` // it stands for keys below that were not read
}

func newNode(cl *connect.Client, kv registry.KV) node {
	n := node{Path: strings.TrimPrefix(kv.Key, string(cl.Root)), Created: kv.CreateRevision, Modified: kv.ModRevision}
	n.Unread = kv.CreateRevision == 0
	kv.Value = coordkeys.Readable(cl.Root, kv)
	var v any
	if len(kv.Value) > 0 && kv.Value[0] == '{' && json.Unmarshal(kv.Value, &v) == nil {
		n.Value = json.RawMessage(kv.Value)
	} else {
		n.Value = printable(kv.Value)
	}
	if kv.Lease != 0 {
		text := registry.LeaseText(kv.Lease)
		n.Lease = &text
	}
	return n
}

// printable quotes a value that is not a line of text.
func printable(value []byte) string {
	text := string(value)
	if !utf8.ValidString(text) || strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r == 0x7f }) {
		return fmt.Sprintf("%q", text)
	}
	return text
}

func (n node) text() string {
	if raw, ok := n.Value.(json.RawMessage); ok {
		return printable(raw)
	}
	return fmt.Sprint(n.Value)
}

// path reads the optional argument of tree and ls: a path from the root, "/" by default.
func path(c *cli.Context) (string, error) {
	if !c.Args().Present() {
		return "/", nil
	}
	p, err := cmdline.OneArgument(c, "a path")
	if err != nil {
		return "", err
	}
	return "/" + strings.Trim(p, "/"), nil
}

// treeLimit is how many keys side by side a person looks at.
const treeLimit = 100

// below lists the keys under a path, the path itself included. That there are none
// is an error, but for the root. There the many records of coordinators are not read, and
// one key, cl.root.Coordination(), stands for them.
func below(ctx context.Context, cl *connect.Client, st registry.Store, path string) ([]registry.KV, error) {
	key := cl.Root.Key(strings.TrimSuffix(path, "/"))
	kvs, revision, err := registry.List(ctx, coordkeys.Skip(st, cl.Root), key+"/", 0)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", path, err)
	}
	if path == "/" {
		return markCoordination(ctx, cl, kvs, revision)
	}
	res, err := st.Range(ctx, registry.RangeRequest{Key: key, Revision: revision})
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", path, err)
	}
	kvs = append(res.KVs, kvs...)
	if len(kvs) == 0 {
		return nil, noKey(path)
	}
	return kvs, nil
}

func markCoordination(ctx context.Context, cl *connect.Client, sorted []registry.KV, revision int64) ([]registry.KV, error) {
	mark := registry.KV{Key: cl.Root.Coordination()}
	res, err := cl.Store.Range(ctx, registry.RangeRequest{Key: mark.Key, Prefix: true, Revision: revision, Limit: 1, KeysOnly: true})
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", mark.Key, err)
	}
	if len(res.KVs) == 0 {
		return sorted, nil
	}
	i := sort.Search(len(sorted), func(i int) bool { return sorted[i].Key > mark.Key })
	return slices.Insert(sorted, i, mark), nil
}

func noKey(path string) error {
	return fmt.Errorf("no key %s: list the keys with: muster registry ls", path)
}

func registryTree(c *cli.Context) error {
	at, err := path(c)
	if err != nil {
		return err
	}
	return connect.WithTool(c, func(ctx context.Context, cl *connect.Client) error {
		kvs, err := below(ctx, cl, cl.Store, at)
		if err != nil {
			return err
		}
		nodes := []node{}
		for _, kv := range kvs {
			nodes = append(nodes, newNode(cl, kv))
		}
		return output.Show(c, nodes, func(w io.Writer) { printTree(w, profile.Commands(c), nodes, c.Int("limit"), c.Bool("revisions")) })
	})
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

// Entry is what stands directly under a path: a key, or the keys below a name, or both.
type Entry struct {
	Name     string  `json:"name"` // ends with a slash if it stands for keys below
	Keys     int     `json:"keys"` // below; 0 for a key
	Lease    *string `json:"lease"`
	Modified int64   `json:"mod_revision"`     // the newest
	Unread   bool    `json:"unread,omitempty"` // the keys below were not read, so Keys and Modified are 0
}

// keysOnly reads no values, so that a registry can be listed when they have filled it.
type keysOnly struct{ registry.Store }

func (s keysOnly) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	r.KeysOnly = true
	return s.Store.Range(ctx, r)
}

func registryLs(c *cli.Context) error {
	at, err := path(c)
	if err != nil {
		return err
	}
	return connect.WithTool(c, func(ctx context.Context, cl *connect.Client) error {
		var st registry.Store = keysOnly{cl.Store}
		if c.Bool("long") { // it shows leases
			st = cl.Store
		}
		kvs, err := below(ctx, cl, st, at)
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
		names := make([]string, len(entries))
		for i, e := range entries {
			names[i] = e.Name
		}
		return output.Show(c, names, func(w io.Writer) {
			for _, name := range names {
				output.Say(w, "%s", safetext.Name(name))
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

func registryGet(c *cli.Context) error {
	if c.Args().Len() != 1 {
		return cmdline.WrongUse("want one argument, a path")
	}
	at, err := path(c)
	if err != nil {
		return err
	}
	return connect.WithTool(c, func(ctx context.Context, cl *connect.Client) error {
		kv, _, err := registry.GetKey(ctx, cl.Store, cl.Root.Key(at))
		if err != nil {
			return fmt.Errorf("get %s: %w", at, err)
		}
		if kv == nil {
			return noKey(at)
		}
		n := newNode(cl, *kv)
		if output.WantsData(c) || terminal.Is(c.App.Writer) {
			return output.Show(c, n, func(w io.Writer) { output.Say(w, "%s", n.text()) })
		}
		_, err = fmt.Fprintln(c.App.Writer, n.text())
		return err
	})
}
