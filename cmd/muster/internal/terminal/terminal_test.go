package terminal

import (
	"strings"
	"testing"
)

func TestCommandsAreNeverBroken(t *testing.T) {
	for _, marked := range []string{ // a command stands between two @
		"  see: @muster consume --topic orders --partition 0 --offset 1 -c 1@",
		"to restore: @muster offsets undo shop --etcd-endpoints http://node1:2379@ (when it has stopped)",
		"to read the remaining records, run: @muster offsets reset billing-invoice-exporter-europe --topic invoices:0 --to-earliest --execute --profile staging@",
		`run @muster groups drain 'a; b (c), d. e' 'it'\''s two  words' --undo --registry-root '/a b'@, and wait`,
		`run @muster groups describe "$(printf 'a\033b')" --profile staging@; then wait`,
		"run @muster topics create orders. --profile staging@",
		"use @muster recover --backup FILE@ and this node's settings; or @muster offsets undo 'a; b' --profile staging@",
		`stop them and run "@muster offsets release shop@" on that cluster`,
		"to abort it: @kafka-transactions.sh --bootstrap-server node1:9092 abort --topic orders --partition 0 --start-offset 7@",
		"delete the old keys with @etcdctl del --prefix@",
	} {
		parts := strings.Split(marked, "@")
		text := strings.Join(parts, "")
		for columns := MinWidth; columns <= len(text); columns++ {
			got := WrapLine(text, columns)
			for i := 1; i < len(parts); i += 2 {
				if !strings.Contains(got, parts[i]) {
					t.Fatalf("%d columns:\n%s", columns, got)
				}
			}
		}
	}
}

func TestProseAroundACommandIsWrapped(t *testing.T) {
	got := WrapLine("to restore the offsets that it had before: muster offsets undo shop --etcd-endpoints http://node1:2379, but only when the last of its members has stopped", 40)
	want := `to restore the offsets that it had
  before:
  muster offsets undo shop --etcd-endpoints http://node1:2379,
  but only when the last of its members
  has stopped`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
