package etcd_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/storage/datadir"

	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/etcdclient"
)

// memberFiles are the files of a stopped member, which a test damages.
type memberFiles struct {
	*luckless
	dir string
}

func (m memberFiles) database() string { return datadir.ToBackendFileName(m.dir) }

// last returns the last file that matches a pattern in the member's directory.
func (m memberFiles) last(pattern string) string {
	names, err := filepath.Glob(filepath.Join(datadir.ToMemberDir(m.dir), pattern))
	if err != nil || len(names) == 0 {
		m.t.Fatalf("no file %s: %v", pattern, err)
	}
	return names[len(names)-1]
}

func (m memberFiles) log() string { return m.last("wal/*.wal") }

func (m memberFiles) read(path string) []byte {
	data, err := os.ReadFile(path)
	m.must(err)
	return data
}

func (m memberFiles) overwrite(path string, at int, data []byte) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	m.must(err)
	_, err = f.WriteAt(data, int64(at))
	m.must(err)
	m.must(f.Close())
}

// zeroFrom keeps the size of a file, as a loss of power can.
func (m memberFiles) zeroFrom(path string, at int) {
	size := len(m.read(path))
	m.must(os.Truncate(path, int64(at)))
	m.must(os.Truncate(path, int64(size)))
}

// fill writes keys with the prefix /key/, and waits until all running members have them.
func (c *luckless) fill(keys int) {
	st := c.store(0)
	c.write(st, registry.Put(registry.Root("").ClusterID(), []byte("id"), 0))
	for i := range keys {
		c.write(st, registry.Put(fmt.Sprint("/key/", i), []byte("a value"), 0))
	}
	for i, s := range c.servers {
		if s != nil {
			c.wantKeys(i, keys)
		}
	}
}

func (c *luckless) wantKeys(member, want int) {
	c.t.Helper()
	if kvs, _, err := registry.List(c.ctx, c.store(member), "/key/", 0); err != nil || len(kvs) != want {
		c.t.Fatalf("%d keys, want %d; error %v", len(kvs), want, err)
	}
}

func (c *luckless) tryStart(i int) error {
	s, err := etcd.Start(c.ctx, c.options[i], true, etcdclient.Options{})
	c.servers[i] = s
	return err
}

// newLoneMember returns a member that has written some keys and has stopped. It takes a snapshot after 1,000 keys.
func newLoneMember(t *testing.T, keys int) memberFiles {
	c := planLuckless(t)
	c.options[0].InitialCluster = ""
	c.start(0)
	c.fill(keys)
	c.stop(0)
	return memberFiles{c, c.options[0].Dir}
}

// clone leaves out the unused end of the log, which etcd allocates again.
func (m memberFiles) clone(t *testing.T) memberFiles {
	c := planLuckless(t)
	c.options[0].InitialCluster = ""
	copied := memberFiles{c, c.options[0].Dir}
	m.must(os.Truncate(m.log(), 1<<20))
	c.must(os.CopyFS(copied.dir, os.DirFS(m.dir)))
	return copied
}

func TestDamagedDataNamesItsRepair(t *testing.T) {
	t.Parallel()
	page := os.Getpagesize()
	garbage := bytes.Repeat([]byte{0xAB}, 64)
	lastKey := func(m memberFiles, path string) int { return bytes.LastIndex(m.read(path), []byte("/key/1090")) }
	sound := newLoneMember(t, 1100)
	for name, spoil := range map[string]func(m memberFiles){
		"pages of zeros":            func(m memberFiles) { m.zeroFrom(m.database(), 2*page) },
		"database without a header": func(m memberFiles) { m.overwrite(m.database(), 0, make([]byte, 2*page)) },
		"database cut to 100 bytes": func(m memberFiles) { m.must(os.Truncate(m.database(), 100)) },
		"database cut to 8 pages":   func(m memberFiles) { m.must(os.Truncate(m.database(), int64(8*page))) },
		"empty database":            func(m memberFiles) { m.must(os.Truncate(m.database(), 0)) },
		"no database":               func(m memberFiles) { m.must(os.Remove(m.database())) },
		"no directory snap":         func(m memberFiles) { m.must(os.RemoveAll(datadir.ToSnapDir(m.dir))) },
		"a value that is no key of etcd": func(m memberFiles) {
			m.overwrite(m.database(), 0, bytes.ReplaceAll(m.read(m.database()), []byte("\x08/key/500"), garbage[:9]))
		},
		"a member that is no JSON": func(m memberFiles) {
			m.overwrite(m.database(), 0, bytes.ReplaceAll(m.read(m.database()), []byte(`"peerURLs"`), garbage[:10]))
		},
		"garbage in the log":           func(m memberFiles) { m.overwrite(m.log(), lastKey(m, m.log()), garbage) },
		"a hole in the log":            func(m memberFiles) { m.overwrite(m.log(), 8192, make([]byte, 4096)) },
		"log with zeros after 8 KiB":   func(m memberFiles) { m.zeroFrom(m.log(), 8192) },
		"log without its last entries": func(m memberFiles) { m.must(os.Truncate(m.log(), int64(lastKey(m, m.log())))) },
		"log of zeros":                 func(m memberFiles) { m.zeroFrom(m.log(), 0) },
		"empty log":                    func(m memberFiles) { m.must(os.Truncate(m.log(), 0)) },
		"log without the file of its start": func(m memberFiles) {
			m.must(os.Rename(m.log(), filepath.Join(datadir.ToWALDir(m.dir), "0000000000000001-0000000000010000.wal")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := sound.clone(t)
			spoil(m)
			log := m.read(m.log())
			err := m.tryStart(0)
			m.refused(err, m.dir+" is damaged", "rename "+datadir.ToMemberDir(m.dir), "muster recover --backup FILE")
			if strings.Contains(err.Error(), "\n") || strings.Contains(err.Error(), "cluster remove") {
				t.Errorf("the advice is not one line for a single node: %v", err)
			}
			m.refused(m.recover(0), err.Error())
			if !bytes.Equal(log, m.read(m.log())) {
				t.Error("the log has changed")
			}
		})
	}
}

func TestHarmlessDamageKeepsNoMemberFromStarting(t *testing.T) {
	t.Parallel()
	const keys = 1100
	sound := newLoneMember(t, keys)
	for name, spoil := range map[string]func(m memberFiles){
		"a torn write": func(m memberFiles) {
			end := (len(bytes.TrimRight(m.read(m.log()), "\x00")) + 7) &^ 7
			m.overwrite(m.log(), end, []byte{0, 8, 0, 0, 0, 0, 0, 0, 8, 2, 16})
		},
		"a torn header of the database": func(m memberFiles) { m.overwrite(m.database(), 0, make([]byte, 512)) },
		"a snapshot of garbage":         func(m memberFiles) { m.must(os.WriteFile(m.last("snap/*.snap"), []byte("garbage"), 0o600)) },
		"no snapshot":                   func(m memberFiles) { m.must(os.Remove(m.last("snap/*.snap"))) },
		"a snapshot of the leader that is not in place": func(m memberFiles) {
			_, index, _ := strings.Cut(filepath.Base(m.last("snap/*.snap")), "-")
			m.must(os.Rename(m.database(), filepath.Join(datadir.ToSnapDir(m.dir), index+".db")))
			m.must(os.WriteFile(m.database(), nil, 0o600))
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := sound.clone(t)
			spoil(m)
			m.must(m.tryStart(0))
			m.wantKeys(0, keys)
		})
	}
}

func TestWholeLogReplacesAMissingDatabase(t *testing.T) {
	t.Parallel()
	m := newLoneMember(t, 10)
	m.must(os.Remove(m.database()))
	m.must(m.tryStart(0))
	m.wantKeys(0, 10)
}

func TestDamagedMemberOfAClusterIsReplaced(t *testing.T) {
	t.Parallel()
	c := newLuckless(t)
	c.fill(10)
	id := etcd.MemberID(c.servers[2])
	c.stop(2)
	m := memberFiles{c, c.options[2].Dir}
	m.zeroFrom(m.database(), 2*os.Getpagesize())
	err := c.tryStart(2)
	c.refused(err, "is damaged", "muster cluster remove n2", "muster recover --backup FILE")
	c.refused(c.recover(2), err.Error())

	c.must(os.Rename(datadir.ToMemberDir(m.dir), datadir.ToMemberDir(m.dir)+".damaged"))
	client := c.store(0).Client()
	wait.For(t, func() string { // etcd refuses while a member has only just connected
		if _, err := client.MemberRemove(c.ctx, id); err != nil && !errors.Is(err, rpctypes.ErrMemberNotFound) {
			return err.Error()
		}
		return ""
	})
	_, err = c.store(1).Client().MemberList(c.ctx) // it answers when it has applied the removal too
	c.must(err)
	c.must(c.tryStart(2))
	c.wantKeys(2, 10)
}

// cutLog takes the last of the keys that fill has written out of a member's log, but not out of its database.
func (c *luckless) cutLog(member int) {
	m := memberFiles{c, c.options[member].Dir}
	m.must(os.Truncate(m.log(), int64(bytes.Index(m.read(m.log()), []byte("/key/1")))))
}

// A crash can leave a follower's database ahead of its log.
func TestLeaderFillsTheGapInAFollowersLog(t *testing.T) {
	t.Parallel()
	c := newLuckless(t)
	c.fill(100)
	c.stop(2, 1, 0) // the next leader does not know what the follower has acknowledged
	c.cutLog(2)
	c.start(0, 1)
	c.start(2)
	c.wantKeys(2, 100)
}

func TestGapThatNoLeaderFillsIsDamage(t *testing.T) {
	t.Parallel()
	c := newLuckless(t)
	c.fill(100)
	c.stop(2, 1, 0)
	c.cutLog(0)
	c.cutLog(1)
	c.refused(c.recover(0), "is damaged", "cut short")
	ctx, cancel := context.WithCancel(c.ctx)
	ended := make(chan error)
	for i := range 2 {
		go func() {
			s, err := etcd.Start(ctx, c.options[i], true, etcdclient.Options{})
			c.servers[i] = s
			ended <- err
		}()
	}
	leader := <-ended
	cancel()
	<-ended
	c.refused(leader, "is damaged", "cut short")
}
