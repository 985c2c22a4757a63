// Package registry implements muster registry.
package registry

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/browse"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/registry"
)

// Command returns muster registry.
func Command() *cli.Command {
	return &cli.Command{
		Name:  "registry",
		Usage: "inspect, check and maintain the registry in etcd",
		Commands: []*cli.Command{
			{Name: "tree", Usage: "show all keys under a path, with their leases", ArgsUsage: "[PATH]", Flags: connect.Flags(
				&cli.IntFlag{Name: "limit", Value: treeLimit, Usage: "show this many keys of each parent, and count the rest; 0 shows all"},
				&cli.IntFlag{Name: "depth", Usage: "show this many levels, and count the keys below; 0 shows all"},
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
	Keys     int     `json:"keys,omitempty"`   // it stands for so many keys beyond --depth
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
func path(c *cli.Command) (string, error) {
	if !c.Args().Present() {
		return "/", nil
	}
	p, err := cmdline.OneArgument(c, "a path")
	if err != nil {
		return "", err
	}
	return "/" + strings.Trim(p, "/"), nil
}

func noKey(path string) error {
	if path == "/controller" || path == "/controller_epoch" {
		return fmt.Errorf("no key %s: only the ZooKeeper port has that node; its controller is the running daemon with the lowest id, in epoch 1; see: muster brokers list", path)
	}
	return fmt.Errorf("no key %s: list the keys with: muster registry ls", path)
}

// shownChildren is how many children a message names.
const shownChildren = 20

// below is r.Below, with an error if a path other than the root has no keys.
func below(ctx context.Context, r browse.Registry, path string) (string, []registry.KV, error) {
	stored, kvs, err := r.Below(ctx, path)
	switch {
	case err != nil:
		return "", nil, fmt.Errorf("list %s: %w", path, err)
	case len(kvs) == 0 && stored != "/":
		return "", nil, noKey(path)
	}
	return stored, kvs, nil
}
