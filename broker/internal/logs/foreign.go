package logs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/safetext"
)

// A log that the registry does not know may be the only copy of a topic: its data directory has lost its etcd, an old
// disk is mounted, or the registry was restored from a backup that is older than the topic. So each log is marked with the
// cluster that serves it, and with a revision at which that cluster's registry had the partition. The log expires only if
// the registry has gone through that revision, and so the partition was deleted. Any other stray log is foreign, and stays.

// clusterFile is the file in a log's directory that has the cluster's id and the revision. Muster 0.10 wrote no revision.
const clusterFile = "cluster-id"

// Known has the revisions that the registry is known to have gone through.
type Known struct {
	From int64 // that of its last restore, or 0
	To   int64 // the last that a Recorder has returned; a snapshot of etcd sets it back
}

// markOwn records that this cluster serves a partition's log. It neither syncs nor reports a failure,
// because a log without the mark is only kept longer, and each start tries again.
func (d *directories) markOwn(topic string, number int32) {
	dir := d.partition(topic, number)
	if revision, own := d.readMark(dir); !own || revision == 0 {
		_ = os.WriteFile(filepath.Join(dir, clusterFile), fmt.Appendln(nil, d.clusterID(), d.known.To), 0o640)
	}
}

// readMark returns the revision in the mark of the log in dir. own means that the log was served with today's
// registry, and not with another cluster's or one that a restore has replaced.
func (d *directories) readMark(dir string) (revision int64, own bool) {
	data, err := os.ReadFile(filepath.Join(dir, clusterFile))
	mark, isWhole := strings.CutSuffix(string(data), "\n")
	cluster, number, _ := strings.Cut(mark, " ")
	if err != nil || !isWhole || cluster != d.clusterID() {
		return 0, false
	}
	revision, err = strconv.ParseInt(cmp.Or(number, "0"), 10, 64)
	return revision, err == nil && d.known.From <= revision && revision <= d.known.To
}

// markForeign keeps a stray log for good, whatever becomes of the registry. The caller holds mu.
func (d *directories) markForeign(dir string) {
	_ = os.Remove(filepath.Join(dir, clusterFile))   // if the disk refuses this, it refuses the log's removal too
	id, _ := storage.ReadIdentity(storage.OS{}, dir) // only for the report
	d.foreign[dir] = uuid.UUID(id)
}

// foreignNames returns the names of the foreign logs that are still in stray/, sorted, each with its topic's id.
func (d *directories) foreignNames() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	var names []string
	for dir, id := range d.foreign {
		if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
			delete(d.foreign, dir)
			base, _, _ := parseStrayName(filepath.Base(dir))
			d.strays[base] = slices.DeleteFunc(d.strays[base], func(other string) bool { return other == dir })
			continue
		}
		names = append(names, fmt.Sprintf("%s (topic id %s)", filepath.Base(dir), id))
	}
	slices.Sort(names)
	return names
}

// Foreign names the foreign logs, and their place. It is empty if there are none.
func (m *Manager) Foreign() string {
	names := m.dirs.foreignNames()
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("%s has %s", m.dirs.stray(), safetext.List(names, 5))
}
