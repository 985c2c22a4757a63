package etcd_test

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/etcdclient"
)

// contents returns the sums of the databases and logs below dir. It follows links.
func contents(t *testing.T, dir string) (sums []uint32) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		switch path := filepath.Join(dir, name); {
		case err != nil:
			return err
		case entry.Type()&fs.ModeSymlink != 0:
			sums = append(sums, contents(t, path)...)
		case entry.Name() == "db", strings.HasSuffix(name, ".wal"):
			data, err := os.ReadFile(path)
			sums = append(sums, crc32.ChecksumIEEE(data))
			return err
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return sums
}

func (c *luckless) wantKept(dir string, before []uint32) {
	c.t.Helper()
	after := contents(c.t, dir)
	if len(before) == 0 || slices.ContainsFunc(before, func(sum uint32) bool { return !slices.Contains(after, sum) }) {
		c.t.Fatalf("%s lacks some of the %d former files", dir, len(before))
	}
}

func backupOf(id string, revision int64) etcd.Recovery {
	return etcd.Recovery{Keys: []registry.KV{{Key: registry.Root("").ClusterID(), Value: []byte(id)}}, Revision: revision, Wait: ownData().Wait}
}

// ownData is a recovery from the member's data that does not wait.
func ownData() etcd.Recovery {
	return etcd.Recovery{Wait: registry.RecoveryWait{For: registry.NoWait}}
}

func (c *luckless) wantID(st registry.Store, want string) {
	c.t.Helper()
	for {
		kv, _, err := registry.GetKey(c.ctx, st, registry.Root("").ClusterID())
		if err == nil && kv != nil && string(kv.Value) == want {
			return
		}
		if err == nil || c.ctx.Err() != nil {
			c.t.Fatalf("the registry's id is %v (%v), want %s", kv, err, want)
		}
	}
}

func TestRecoverKeepsLinksAndFormerData(t *testing.T) {
	t.Parallel()
	c := planLuckless(t)
	dir := c.options[0].Dir
	member := filepath.Join(dir, "member")
	c.must(os.Symlink(t.TempDir(), dir))
	c.must(os.Symlink(t.TempDir(), member))
	c.startUnasked(0, 1)
	c.write(c.store(0), registry.Put(registry.Root("").ClusterID(), []byte("id"), 0))
	c.stop(0, 1)

	// Each step starts from what the one before has left.
	for _, step := range []struct {
		name   string
		damage func() error
		from   etcd.Recovery
	}{
		{"from its own data", func() error { return nil }, ownData()},
		{"without a log", func() error { return os.RemoveAll(filepath.Join(member, "wal")) }, backupOf("id", 5)},
		{"from another backup before a start", func() error { return nil }, backupOf("id", 6)},
	} {
		c.must(step.damage())
		before, inPlace := contents(t, dir), contents(t, filepath.Join(member, "snap"))
		r, err := etcd.Recover(c.ctx, c.options[0], step.from)
		if err != nil || r.Former == "" {
			t.Fatalf("%s: %+v, %v", step.name, r, err)
		}
		c.wantKept(dir, before)
		c.wantKept(r.Former, inPlace)
	}
	c.start(0)
	c.wantID(c.store(0), "id")
	c.stop(0)
	_, err := etcd.Recover(c.ctx, c.options[0], backupOf("id", 5))
	c.refused(err, "has etcd data", "rename "+member)
	for _, link := range []string{dir, member} {
		if _, err := os.Readlink(link); err != nil {
			t.Error(err)
		}
	}

	// The operator has set the data aside, inside the directory.
	before := contents(t, dir)
	c.must(os.Rename(member, member+".old"))
	r, err := etcd.Recover(c.ctx, c.options[0], backupOf("id", 5))
	if err != nil || r.Former != "" {
		t.Fatalf("%+v, %v", r, err)
	}
	c.wantKept(dir, before)
}

// The test undoes the last moves of a recovery, as if it had been killed before them.
func TestRecoverGoesOnAfterAKill(t *testing.T) {
	t.Parallel()
	c := planLuckless(t)
	c.startUnasked(0, 1)
	c.write(c.store(0), registry.Put(registry.Root("").ClusterID(), []byte("id"), 0))
	c.stop(0, 1)
	member := filepath.Join(c.options[0].Dir, "member")
	draft, before := filepath.Join(member, "recovering", "member"), contents(t, member)
	r, err := etcd.Recover(c.ctx, c.options[0], ownData())
	c.must(err)
	for undone := 0; undone <= 4; undone++ {
		c.must(os.MkdirAll(draft, 0o700))
		for _, move := range [][3]string{{member, draft, "wal"}, {member, draft, "snap"}, {r.Former, member, "snap"}, {r.Former, member, "wal"}}[:undone] {
			c.must(os.Rename(filepath.Join(move[0], move[2]), filepath.Join(move[1], move[2])))
		}
		c.must(os.WriteFile(filepath.Join(draft, "..", "swap.json"), fmt.Appendf(nil, `{"revision":%d,"aside":%q}`, r.Revision, filepath.Base(r.Former)), 0o600))
		if undone > 0 && undone < 4 {
			c.refused(c.admit(0, "new"), "run muster recover again")
		}
		r, err = etcd.Recover(c.ctx, c.options[0], ownData())
		c.must(err)
		c.wantKept(r.Former, before)
	}
	c.start(0)
	c.wantID(c.store(0), "id")
}

// A link to itself cannot be read even by root. It stands for a lack of rights, or a failing disk.
func TestUnreadableDataIsNotTakenForNone(t *testing.T) {
	t.Parallel()
	for _, unreadable := range []string{"member", "member/wal", "member/recovering/swap.json", "member/recovering/member/wal"} {
		t.Run(unreadable, func(t *testing.T) {
			c := planLuckless(t)
			dir := c.options[0].Dir
			if strings.Contains(unreadable, "recovering") {
				c.must(os.MkdirAll(filepath.Join(dir, "member/recovering/member/wal"), 0o700))
				c.must(os.WriteFile(filepath.Join(dir, "member/recovering/member/wal/0.wal"), nil, 0o600))
				c.must(os.WriteFile(filepath.Join(dir, "member/recovering/swap.json"), []byte(`{"aside":"before-1"}`), 0o600))
			}
			link := filepath.Join(dir, unreadable)
			c.must(errors.Join(os.RemoveAll(link), os.MkdirAll(filepath.Dir(link), 0o700), os.Symlink(link, link)))

			_, fromOwn := etcd.Recover(c.ctx, c.options[0], ownData())
			_, fromBackup := etcd.Recover(c.ctx, c.options[0], backupOf("id", 5))
			for what, err := range map[string]error{"a recovery": fromOwn, "a restore": fromBackup, "a start": c.admit(0, "new")} {
				if !errors.Is(err, syscall.ELOOP) {
					t.Errorf("%s returns %v, want the error of the file system", what, err)
				}
			}
			if _, err := os.Readlink(link); err != nil {
				t.Errorf("the link has not stayed in place: %v", err)
			}
		})
	}
}

func TestRejoinKeepsADatabaseWithoutALog(t *testing.T) {
	t.Parallel()
	c := newLuckless(t)
	c.write(c.store(0), registry.Put(registry.Root("").ClusterID(), []byte("id"), 0))
	c.stop(0, 1, 2)
	c.must(os.RemoveAll(filepath.Join(c.options[1].Dir, "member", "wal")))
	before := contents(t, c.options[1].Dir)
	c.must(c.recover(0))
	c.start(0)
	var log bytes.Buffer
	o := c.options[1]
	o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	_, err := etcd.Admit(c.ctx, o, true, etcdclient.Options{})
	c.must(err)
	c.start(1)
	c.wantID(c.store(1), "id")
	_, kept, said := strings.Cut(log.String(), `delete it when all is well" dir=`)
	if !said {
		t.Fatalf("the log does not say where the data is: %s", &log)
	}
	c.wantKept(strings.TrimSpace(kept), before)
}

// Another list of nodes gives the recovered etcd another id.
func TestAClientFollowsARestoreToAnotherNode(t *testing.T) {
	t.Parallel()
	c := planLuckless(t)
	c.startUnasked(0, 1)
	st := c.store(0)
	c.write(st, registry.Put(registry.Root("").ClusterID(), []byte("id"), 0))
	c.wantID(st, "id")
	st, err := etcd.OpenAsTool(c.ctx, etcdclient.Options{Endpoints: []string{c.servers[0].Endpoint}}) // it learns of both members
	c.must(err)
	defer st.Close()
	c.wantID(st, "id")
	c.lose(0, 1)
	c.options[1].InitialCluster = strings.Replace(c.options[1].InitialCluster, c.options[2].ListenPeer, "http://"+freeport.Must(), 1)
	_, err = etcd.Recover(c.ctx, c.options[1], backupOf("id", 2))
	c.must(err)
	c.start(1)
	c.write(st, registry.Put("/after", nil, 0))
}
