package etcd

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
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
func asideName(dir string) (string, error) {
	for at := time.Now().UnixMilli(); ; at++ {
		name := fmt.Sprint("before-", at)
		if kept, err := keptIn(dir, name); err != nil || kept == "" {
			return name, err
		}
	}
}

// keptIn returns the path of the former data with that name, or "" if there is none.
func keptIn(dir, name string) (string, error) {
	path := filepath.Join(datadir.ToMemberDir(dir), name)
	if found, err := exists(path); !found {
		return "", err
	}
	return path, nil
}

func exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	return err == nil, unlessAbsent(err)
}

// hasData reports whether the member has a log. etcd's own check takes a log that it cannot read for none.
func hasData(dir string) (bool, error) {
	files, err := os.ReadDir(datadir.ToWALDir(dir))
	return slices.ContainsFunc(files, func(f os.DirEntry) bool { return filepath.Ext(f.Name()) == ".wal" }), unlessAbsent(err)
}

// unlessAbsent returns nil for a file that does not exist. Any other error leaves open what the member
// has, and so must stop a repair and a start.
func unlessAbsent(err error) error {
	switch {
	case err == nil || errors.Is(err, os.ErrNotExist):
		return nil
	case errors.Is(err, os.ErrPermission): // a recovery by root gives its files away only at its end
		return fmt.Errorf("read the etcd data: %w: correct its owner; if a recovery was interrupted, run muster recover again", err)
	}
	return fmt.Errorf("read the etcd data: %w", err)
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
	if found, err := exists(filepath.Join(member, part)); !found {
		return err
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

// dropDraft deletes the draft of a recovery that has finished its swap, or never began it. The record goes
// first, because beside a draft without a log it would say that the draft is in place.
func dropDraft(dir string) error {
	if found, err := exists(draftDir(dir)); !found {
		return err
	}
	err := os.Remove(swapFile(dir))
	if err == nil {
		err = atomicfile.SyncDir(draftDir(dir))
	}
	if err == nil || errors.Is(err, os.ErrNotExist) {
		err = os.RemoveAll(draftDir(dir))
	}
	if err != nil {
		return fmt.Errorf("delete the draft of a recovery: %w", err)
	}
	return nil
}

// A swap is the record of a complete draft, by which another recovery finishes putting it in place.
type swap struct {
	Revision int64  `json:"revision"`
	Aside    string `json:"aside"`  // the name for the former data
	Backup   int64  `json:"backup"` // its revision; 0 without a backup
	// HasRights is that of Recovered.
	HasRights bool `json:"has_rights,omitempty"`

	moved bool // the whole draft is in place, and only the report is left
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

// unfinishedSwap returns the swap that has left the member without a log, or that has not been reported, or nil.
func unfinishedSwap(dir string) (*swap, error) {
	data, err := os.ReadFile(swapFile(dir))
	if err != nil {
		return nil, unlessAbsent(err)
	}
	inPlace, errPlace := hasData(dir)
	drafted, errDraft := hasData(draftDir(dir))
	if err := errors.Join(errPlace, errDraft); err != nil || inPlace == drafted {
		return nil, err
	}
	s := swap{moved: inPlace}
	switch damaged := json.Unmarshal(data, &s) != nil || !filepath.IsLocal(s.Aside); {
	case damaged && inPlace:
		return nil, nil
	case damaged:
		return nil, fmt.Errorf("a recovery was interrupted, and %s is damaged: move wal and snap from the newest before-* back to %s, or rename that directory and restore a backup",
			swapFile(dir), datadir.ToMemberDir(dir))
	}
	return &s, nil
}

// swapInDraft sets the member's data aside, and puts the draft in its place. It can be repeated from any step.
func swapInDraft(o ServerOptions, s swap) (Recovered, error) {
	if err := moveDraft(o, s); err != nil {
		return Recovered{}, fmt.Errorf("put the recovered data in place: %w; nothing is lost, and the recovery can be run again", err)
	}
	former, err := keptIn(o.Dir, s.Aside)
	return Recovered{Revision: s.Revision, Former: former, HasRights: s.HasRights}, errors.Join(err, removeMark(o.Dir, markRestoring), dropDraft(o.Dir))
}

func moveDraft(o ServerOptions, s swap) error {
	if s.moved {
		return nil
	}
	member, draft := datadir.ToMemberDir(o.Dir), datadir.ToMemberDir(draftDir(o.Dir))
	log, database := memberParts()[0], memberParts()[1]
	if err := setPartAside(o.Dir, s.Aside, log); err != nil {
		return err
	}
	inDraft, err := exists(filepath.Join(draft, database))
	if err != nil {
		return err
	}
	if inDraft {
		if err := setPartAside(o.Dir, s.Aside, database); err != nil {
			return err
		}
		if err := movePart(draft, member, database); err != nil {
			return err
		}
	}
	if err := errors.Join(o.noteRevision(s.Revision), saveMember(o, ""), setMark(o.Dir, markRecovered)); err != nil {
		return err
	}
	return movePart(draft, member, log)
}
