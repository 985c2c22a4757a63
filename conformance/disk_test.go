package conformance

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
)

// disk is a file system of its own size, which only processes in its mount namespace see.
type disk struct {
	holder *process
	path   string
	size   int64 // of the file that fills it
}

// newDisk mounts it, or skips the test where that is not allowed.
func newDisk(b *sandbox, path string, megabytes int) *disk {
	b.t.Helper()
	if err := os.MkdirAll(path, 0o755); err != nil {
		b.t.Fatal(err)
	}
	argv := []string{"unshare", "--mount"}
	if os.Getuid() != 0 {
		argv = append(argv, "--map-root-user")
	}
	d := &disk{path: path}
	d.holder = b.start("disk", nil, nil, append(argv, "sh", "-c", fmt.Sprintf(`mount -t tmpfs -o size=%dm none "$0" && echo mounted && exec sleep infinity`, megabytes), path)...)
	until(b.t, patience, "the disk is mounted", func() bool {
		if !d.holder.Running() {
			b.t.Skipf("no disk of our own can be mounted here: %s", tail(d.holder.stderr))
		}
		return d.holder.size() > 0
	})
	return d
}

// enter is what the command line of a process begins with that sees the disk.
func (d *disk) enter() []string {
	argv := []string{"nsenter", "--mount", "--target", fmt.Sprint(d.holder.Pid())}
	if os.Getuid() != 0 {
		argv = append(argv, "--user", "--preserve-credentials")
	}
	return argv
}

func (d *disk) filler() string {
	return fmt.Sprintf("/proc/%d/root%s/filler", d.holder.Pid(), d.path)
}

// fill takes what room there is, which may be called again for what was given back.
func (d *disk) fill(t *testing.T) {
	t.Helper()
	f := must(t, func() (*os.File, error) { return os.OpenFile(d.filler(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644) })
	defer f.Close()
	for n := 1 << 16; n > 0; {
		written, err := f.Write(make([]byte, n))
		d.size += int64(written)
		if errors.Is(err, syscall.ENOSPC) {
			n /= 16
		} else if err != nil {
			t.Fatal(err)
		}
	}
}

// TestFullDiskUnderProducers fills the disk of one of two daemons under idempotent
// producers, twice. Its partition is read-only, and says so; that of the other goes on. With
// room again it takes records by itself, and each is there once, in order.
func TestFullDiskUnderProducers(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	b := newSandbox(t)
	var d *disk
	c := newKept(b, 0, func(one *cluster) []string {
		d = newDisk(b, one.data, 48)
		return d.enter()
	})
	c.tool("topics", "create", "numbers", "--partitions", "2")
	stop, cancel := context.WithCancel(t.Context())
	defer cancel()
	var work sync.WaitGroup
	producers := []*numbered{newNumbered(t, c.cluster, "numbers", 0), newNumbered(t, c.cluster, "numbers", 1)}
	var onDisk, other *numbered
	for p, n := range producers {
		defer n.client.Close()
		topics := must(t, func() (kadm.TopicDetails, error) { return kadm.NewClient(n.client).ListTopics(t.Context(), "numbers") })
		if int(topics["numbers"].Partitions[int32(p)].Leader) == c.one.id {
			onDisk = n
		} else {
			other = n
		}
		work.Go(func() { n.run(stop) })
	}
	if onDisk == nil || other == nil {
		t.Fatal("the partitions are not on both daemons")
	}
	goesOn := func(what string, n *numbered) {
		t.Helper()
		before := n.acked.Load()
		until(t, patience, what, func() bool { return n.acked.Load() > before+100 })
	}
	said := func(text string) int {
		return strings.Count(string(must(t, func() ([]byte, error) { return os.ReadFile(c.one.daemon.stderr) })), text)
	}
	for round := range 2 {
		goesOn("records are acknowledged", onDisk)
		until(t, patience, "the partition is read-only", func() bool {
			d.fill(t)
			return said("read-only") > round
		})
		goesOn("the other partition goes on", other)
		if err := os.Remove(d.filler()); err != nil {
			t.Fatal(err)
		}
		goesOn("records are acknowledged again", onDisk)
	}
	cancel()
	work.Wait()
	total := 0
	for _, n := range producers {
		if n.err != nil {
			t.Fatal(n.err)
		}
		total += inOrder(t, c.cluster, "numbers", n.count)
	}
	t.Logf("%d records; the log said %d times that the partition is read-only", total, said("read-only"))
}

// TestFullDisk fills the disk of a coordinator under commits, three times. Commits to the
// topic are refused with a code after which clients come back, those to the registry go on,
// what was acknowledged stays and is served, and commits go on when there is room again, or
// the daemon has been killed meanwhile.
func TestFullDisk(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	const connections = 9
	rounds := 3
	b := newSandbox(t)
	var d *disk
	c := newKept(b, 3, func(one *cluster) []string {
		d = newDisk(b, one.data, 48)
		return d.enter()
	})
	c.tool("topics", "create", "t", "--partitions", fmt.Sprint(connections))
	var all []*committer
	for i := range connections {
		all = append(all, &committer{version: []int16{0, 2, 8}[i%3], group: c.groups[i/3], part: int32(i), codes: map[int16]int{}})
	}
	for round := range rounds {
		var work sync.WaitGroup
		failed := make(chan error, connections)
		for _, m := range all {
			w := must(t, func() (*wire, error) { return dialWire(c.one.kafka) })
			work.Go(func() {
				defer w.close()
				if err := m.run(w, nil); err != nil {
					failed <- err
				}
			})
		}
		// each waits until of every committer of which that is true something came since.
		each := func(what string, of func(*committer) bool, number func(*committer) int, meanwhile func()) {
			before := map[*committer]int{}
			for _, m := range all {
				before[m] = number(m)
			}
			until(t, patience, what, func() bool {
				meanwhile()
				select {
				case err := <-failed:
					t.Fatalf("round %d: %v", round, err)
				default:
				}
				for _, m := range all {
					if of(m) && number(m) == before[m] {
						return false
					}
				}
				return true
			})
		}
		everyone := func(*committer) bool { return true }
		toTopic := func(m *committer) bool { return m.version > 0 }
		toRegistry := func(m *committer) bool { return m.version == 0 }
		each("commits are acknowledged", everyone, (*committer).acknowledged, func() {})
		each("commits to the topic are refused", toTopic, (*committer).refused, func() { d.fill(t) })
		each("commits to the registry go on", toRegistry, (*committer).acknowledged, func() {})
		w := must(t, func() (*wire, error) { return dialWire(c.one.kafka) })
		for _, m := range all {
			m.served(t, w)
		}
		w.close()
		if round < rounds-1 {
			if err := os.Remove(d.filler()); err != nil {
				t.Fatal(err)
			}
			each("commits go on", everyone, (*committer).acknowledged, func() {})
		}
		c.one.daemon.Kill()
		work.Wait()
		os.Remove(d.filler()) // the last daemon was killed while it had no room
		c.ready(c.restart())
		w = must(t, func() (*wire, error) { return dialWire(c.one.kafka) })
		for _, m := range all {
			m.check(t, w)
		}
		w.close()
		if log := tail(c.one.daemon.stderr); strings.Contains(log, "read-only") {
			t.Errorf("round %d: %s", round, log)
		}
	}
	t.Logf("%d bytes filled the disk; codes of the first three %v %v %v", d.size, all[0].codes, all[1].codes, all[2].codes)
}
