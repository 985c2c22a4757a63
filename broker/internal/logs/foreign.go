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
	"github.com/muster-io/muster/registry"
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

// foreignTopics describes the foreign logs that are still in stray/. It has one text for each topic, with what
// muster topics create needs to bring the topic back. The internal topics come last.
func (d *directories) foreignTopics() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	type topic struct {
		name string
		id   uuid.UUID
	}
	dirs, partitions := map[topic][]string{}, map[topic]int32{}
	for dir, id := range d.foreign {
		base, _, _ := parseStrayName(filepath.Base(dir))
		if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
			delete(d.foreign, dir)
			d.strays[base] = slices.DeleteFunc(d.strays[base], func(other string) bool { return other == dir })
			continue
		}
		name, number, _ := parseLogDir(base)
		t := topic{name, id}
		dirs[t] = append(dirs[t], filepath.Base(dir))
		partitions[t] = max(partitions[t], number+1)
	}
	var own, internal []string
	for t, names := range dirs {
		text := fmt.Sprintf("%s (topic id %s, at least %s)", safetext.More(slices.Min(names), len(names)-1), t.id, safetext.Count(partitions[t], "partition"))
		if registry.InternalTopic(t.name) {
			internal = append(internal, text)
		} else {
			own = append(own, text)
		}
	}
	slices.Sort(own)
	slices.Sort(internal)
	return append(own, internal...)
}

// Foreign names the foreign logs, and their place. It is empty if there are none.
func (m *Manager) Foreign() string {
	topics := m.dirs.foreignTopics()
	if len(topics) == 0 {
		return ""
	}
	return fmt.Sprintf("%s has %s", m.dirs.stray(), safetext.List(topics, 5))
}
