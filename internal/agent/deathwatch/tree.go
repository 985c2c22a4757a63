package deathwatch

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// A Tree is what lets a watcher see that a process and all its descendants have ended. The kernel
// ends a pid namespace with its first process. For any other process, its control group must be empty.
// Equal Trees stand for the same processes.
type Tree struct {
	first  bool
	cgroup string // the path in /proc/self/cgroup
	events string // the group's cgroup.events; empty if it cannot be read
}

// FindTree returns the Tree of this process. Call it before the first child starts: after a later
// move to another control group, neither group has all the descendants.
func FindTree() *Tree {
	if os.Getpid() == 1 {
		return &Tree{first: true}
	}
	t := &Tree{cgroup: ownCgroup()}
	mounts, _ := os.ReadFile("/proc/self/mountinfo") // without it there is no proof
	for _, dir := range cgroupDirs(string(mounts), t.cgroup) {
		events := filepath.Join(dir, "cgroup.events")
		if _, err := os.ReadFile(events); err != nil {
			continue // the root group has no such file
		}
		// A mount from another cgroup namespace may have another group at that path.
		pids, _ := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
		if slices.Contains(strings.Fields(string(pids)), strconv.Itoa(os.Getpid())) {
			t.events = events
			break
		}
	}
	return t
}

// Provable reports whether a watcher can see the end of the tree.
func (t *Tree) Provable() bool { return t.first || t.events != "" }

func (t *Tree) hasMoved() bool {
	if t.first {
		return false
	}
	now := ownCgroup()
	return now != "" && now != t.cgroup
}

// ownCgroup returns the process's group of cgroup version 2, or "" if that is unknown.
func ownCgroup() string {
	text, _ := os.ReadFile("/proc/self/cgroup")
	for line := range strings.Lines(string(text)) {
		if path, ok := strings.CutPrefix(line, "0::"); ok {
			return strings.TrimSuffix(path, "\n")
		}
	}
	return ""
}

// cgroupDirs returns where the mounts in a mountinfo file should show a control group.
func cgroupDirs(mountinfo, cgroup string) (dirs []string) {
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	for line := range strings.Lines(mountinfo) {
		mount, filesystem, _ := strings.Cut(line, " - ")
		fields := strings.Fields(mount)
		if len(fields) < 5 || !strings.HasPrefix(filesystem, "cgroup2 ") {
			continue
		}
		if below, err := filepath.Rel(unescape.Replace(fields[3]), cgroup); err == nil && filepath.IsLocal(below) {
			dirs = append(dirs, filepath.Join(unescape.Replace(fields[4]), below))
		}
	}
	return dirs
}
