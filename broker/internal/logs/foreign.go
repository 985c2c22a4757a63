package logs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
)

// A log that the registry does not know may be all that is left of another cluster, as when a data
// directory has lost its etcd, or an old disk is mounted. So each log names the cluster that has served
// it, and only such a cluster lets it expire. Any other stray log is foreign, and stays.

// clusterFile is the file in a log's directory that has the cluster's id.
const clusterFile = "cluster-id"

// markOwn records that this cluster serves a partition's log. It neither syncs nor reports a failure,
// because a log without the mark is only kept longer, and each start tries again.
func (d *directories) markOwn(topic string, number int32) {
	if dir := d.partition(topic, number); !d.isOwn(dir) {
		_ = os.WriteFile(filepath.Join(dir, clusterFile), []byte(d.clusterID()+"\n"), 0o640)
	}
}

// isOwn reports whether this cluster was the last to serve the log in dir.
func (d *directories) isOwn(dir string) bool {
	id, err := os.ReadFile(filepath.Join(dir, clusterFile))
	return err == nil && string(id) == d.clusterID()+"\n"
}

// foreignNames returns the names of the foreign logs that are still in stray/, sorted.
func (d *directories) foreignNames() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	var names []string
	for dir := range d.foreign {
		if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
			delete(d.foreign, dir)
			base, _, _ := parseStrayName(filepath.Base(dir))
			d.strays[base] = slices.DeleteFunc(d.strays[base], func(other string) bool { return other == dir })
			continue
		}
		names = append(names, filepath.Base(dir))
	}
	slices.Sort(names)
	return names
}

// Foreign names the logs that may be another cluster's, and their place. It is empty if there are none.
func (m *Manager) Foreign() string {
	names := m.dirs.foreignNames()
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("%s has %s", m.dirs.stray(), safetext.List(names, 5))
}
