package etcd

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/server/v3/storage/datadir"

	"github.com/muster-io/muster/internal/base/atomicfile"
)

// A member's directory and those above it may be mount points or symbolic links, and may hold what the
// operator has put there. So data is set aside and replaced only inside the member's directory, part by part.

// memberParts returns what etcd keeps in a member's directory. The log decides whether the member has
// data, so it leaves first and arrives last.
func memberParts() []string { return []string{"wal", "snap"} }

// asideName returns a name for former data that the member's directory does not have yet.
func asideName(dir string) string {
	for at := time.Now().UnixMilli(); ; at++ {
		if name := fmt.Sprint("before-", at); keptIn(dir, name) == "" {
			return name
		}
	}
}

// keptIn returns the path of the former data with that name, or "" if there is none.
func keptIn(dir, name string) string {
	if path := filepath.Join(datadir.ToMemberDir(dir), name); exists(path) {
		return path
	}
	return ""
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// setAside moves whatever data the member has under that name.
func setAside(dir, name string) error {
	for _, part := range memberParts() {
		if err := setPartAside(dir, name, part); err != nil {
			return err
		}
	}
	return nil
}

func setPartAside(dir, name, part string) error {
	member := datadir.ToMemberDir(dir)
	if !exists(filepath.Join(member, part)) {
		return nil
	}
	if err := movePart(member, filepath.Join(member, name), part); err != nil {
		return fmt.Errorf("set the former etcd data aside: %w", err)
	}
	return nil
}

// movePart moves a part durably, so that a loss of power keeps the order of the moves.
func movePart(from, to, part string) error {
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(from, part), filepath.Join(to, part)); err != nil {
		return err
	}
	return errors.Join(atomicfile.SyncDir(to), atomicfile.SyncDir(from))
}

// draftDir returns where a recovery builds its member.
func draftDir(dir string) string { return filepath.Join(datadir.ToMemberDir(dir), "recovering") }

// dropDraft deletes what a recovery has left that never began its swap. The member's data is still in place.
func dropDraft(dir string) error {
	if !exists(draftDir(dir)) {
		return nil
	}
	if err := os.RemoveAll(draftDir(dir)); err != nil {
		return fmt.Errorf("delete the draft of a recovery: %w", err)
	}
	return nil
}

// A swap is the record of a complete draft, by which another recovery finishes putting it in place.
type swap struct {
	Revision int64  `json:"revision"`
	Aside    string `json:"aside"`  // the name for the former data
	Backup   int64  `json:"backup"` // its revision; 0 without a backup
}

func swapFile(dir string) string { return filepath.Join(draftDir(dir), "swap.json") }

func (s swap) save(dir string) error {
	data, err := json.Marshal(s)
	if err != nil {
		return err
	}
	// The recovery may have created each of these directories.
	member := datadir.ToMemberDir(dir)
	for _, path := range []string{datadir.ToSnapDir(draftDir(dir)), datadir.ToMemberDir(draftDir(dir)), member, dir, filepath.Dir(dir)} {
		if err := atomicfile.SyncDir(path); err != nil {
			return err
		}
	}
	return atomicfile.WriteFile(swapFile(dir), data, 0o600)
}

func (s swap) recovered(dir string) Recovered { return Recovered{s.Revision, keptIn(dir, s.Aside)} }

// unfinishedSwap returns the swap that has left the member without a log, if any.
func unfinishedSwap(dir string) (s swap, ok bool) {
	data, err := os.ReadFile(swapFile(dir))
	return s, err == nil && json.Unmarshal(data, &s) == nil && filepath.IsLocal(s.Aside) && !hasData(dir) && hasData(draftDir(dir))
}

// swapInDraft sets the member's data aside, and puts the draft in its place. It can be repeated from any step.
func swapInDraft(o ServerOptions, s swap) error {
	member, draft := datadir.ToMemberDir(o.Dir), datadir.ToMemberDir(draftDir(o.Dir))
	log, database := memberParts()[0], memberParts()[1]
	err := setPartAside(o.Dir, s.Aside, log)
	if err == nil && exists(filepath.Join(draft, database)) {
		if err = setPartAside(o.Dir, s.Aside, database); err == nil {
			err = movePart(draft, member, database)
		}
	}
	if err == nil {
		err = errors.Join(saveMember(o, ""), setMark(o.Dir, markRecovered))
	}
	if err == nil {
		err = movePart(draft, member, log)
	}
	if err != nil {
		return fmt.Errorf("put the recovered data in place: %w; nothing is lost, and the recovery can be run again", err)
	}
	return dropDraft(o.Dir)
}
