package terminal

import (
	"testing"
)

func TestCommandOfARecordIsNotWrapped(t *testing.T) {
	const line = "  see: muster consume --topic orders --partition 0 --offset 1 -c 1"
	if got := WrapLine(line, 40); got != line {
		t.Error(got)
	}
}

func TestWrappedCommandKeepsItsCluster(t *testing.T) {
	got := WrapLine("to restore: muster offsets undo shop --etcd-endpoints http://node1:2379 (when it has stopped)", 44)
	if want := "to restore: muster offsets undo shop \\\n  --etcd-endpoints http://node1:2379 (when\n  it has stopped)"; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
