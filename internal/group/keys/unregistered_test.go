package keys_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

func TestUnregisteredReaderIsAtWork(t *testing.T) {
	const root = registry.Root("/r")
	p := registry.Partition{Topic: "t", Home: 1}
	offset := registry.KV{Key: root.Group("g").Offset(p), Value: []byte("5"), CreateRevision: 10, ModRevision: 12}
	session := func(value string) registry.KV {
		return registry.KV{Key: keys.ZooKeeperSession(root, 7), Value: []byte(value), Lease: 7}
	}
	open, member := session(`{"host":"10.0.0.1"}`), registry.KV{Key: root.Group("g").ID("m"), Lease: 8}
	for _, c := range []struct {
		name, stat string
		revision   int64
		more       []registry.KV
		want       string
	}{
		{"its session is open", `{"mtime":1,"writer":7,"repeated":true}`, 12, []registry.KV{open}, "true [10.0.0.1] true false"},
		{"it is closing", `{"mtime":99000,"writer":7}`, 12, []registry.KV{session(`{"closed":true}`)}, "false [] false false"},
		{"a tool has ended", `{"mtime":99000,"writer":7}`, 12, nil, "false [] false false"},
		{"a session for each commit", `{"mtime":50000,"writer":7,"gap_ms":30000}`, 12, nil, "true [] false false"},
		{"that reader is overdue", `{"mtime":30000,"writer":7,"gap_ms":30000}`, 12, nil, "false [] false false"},
		{"beside a member", `{"mtime":1,"writer":7}`, 12, []registry.KV{open, member}, "false [] false false"},
		{"of a former node", `{"mtime":1,"writer":7,"position":"9"}`, 9, []registry.KV{open}, "false [] false false"},
		{"a position", `{"mtime":1,"position":"9"}`, 12, nil, "false [] false true"},
		{"an empty position", `{"mtime":1,"position":""}`, 12, nil, "false [] false false"},
		{"unreadable", `{"writer"`, 12, []registry.KV{open}, "false [] false false"},
	} {
		stat := registry.KV{Key: keys.ZooKeeperStat(root, offset.Key), Value: []byte(c.stat), ModRevision: c.revision}
		u := keys.FindUnregistered(root, keys.Parse(root, "g", append(c.more, offset)), []registry.KV{stat}, time.UnixMilli(100_000))
		if got := fmt.Sprint(u.AtWork(), u.Hosts, u.Steady, u.HasPositions()); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestMarkTellsAReaderFromATool(t *testing.T) {
	first := keys.Mark{}.Next(1, time.Second)
	for want, got := range map[keys.Mark]keys.Mark{
		{Writer: 1}:                 first,
		{Writer: 1, Repeated: true}: first.Next(1, time.Second),
		{Writer: 2, GapMs: 1000}:    first.Next(2, time.Second),
		{Writer: 3}:                 first.Next(3, time.Hour),
	} {
		if got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}
