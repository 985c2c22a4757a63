package etcd

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/server/v3/embed"
	"golang.org/x/mod/semver"

	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/internal/base/pause"
)

// memberRecord is the file beside etcd's own data that says whose they are: etcd
// itself looks at the flags that say so only while the directory is new, and ignores
// them from then on.
type memberRecord struct {
	Version int    `json:"version"`
	Etcd    string `json:"etcd"` // version that last ran on the data
	Name    string `json:"name"`
	ID      string `json:"id,omitempty"` // earlier releases and a recovery leave it out
}

const memberVersion = 1

func memberFile(dir string) string { return filepath.Join(dir, "muster.json") }

// Empty files beside the member record.
const (
	// markRecovered lets a member run alone although its settings name others.
	markRecovered = "recovered"
	// markJoins keeps a member without data from founding a cluster, because it has seen one.
	markJoins = "joins"
	// markRestoring does the same from the wait of a recovery from a backup until that recovery is done.
	markRestoring = "restoring"
)

func marked(dir, mark string) bool {
	_, err := os.Stat(filepath.Join(dir, mark))
	return err == nil
}

func setMark(dir, mark string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return errors.Join(atomicfile.WriteFile(filepath.Join(dir, mark), nil, 0o600), atomicfile.SyncDir(filepath.Dir(dir)))
}

func removeMark(dir, mark string) error {
	if err := os.Remove(filepath.Join(dir, mark)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// checkMemberDir refuses data of a newer etcd and of a member of another name.
func checkMemberDir(o ServerOptions) error {
	data, err := os.ReadFile(memberFile(o.Dir))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the etcd data: %w", err)
	}
	if len(bytes.Trim(data, "\x00")) == 0 {
		return nil // older versions did not sync the file, so a loss of power could empty it
	}
	var r memberRecord
	if err := json.Unmarshal(data, &r); err != nil {
		return fmt.Errorf("%s cannot be read: %w: delete it, and the next start writes it again", memberFile(o.Dir), err)
	}
	minor := func(v string) string { return semver.MajorMinor("v" + v) }
	switch {
	case r.Version > memberVersion:
		return fmt.Errorf("%s has version %d and this program knows up to %d: use a newer one", memberFile(o.Dir), r.Version, memberVersion)
	case semver.Compare(minor(r.Etcd), minor(version.Version)) > 0:
		return fmt.Errorf("the etcd data in %s are of version %s and this program has etcd %s: use a newer one", o.Dir, r.Etcd, version.Version)
	case r.Name != o.Name:
		return fmt.Errorf("the etcd data in %s belong to member %s: start with --etcd-name %s, or choose another --data-dir; if the data directory holds another cluster, such as a trial, move it away whole", o.Dir, r.Name, r.Name)
	}
	return nil
}

// savedID returns the id of the member whose data are in dir, or "".
func savedID(dir string) string {
	var r memberRecord
	data, _ := os.ReadFile(memberFile(dir))
	_ = json.Unmarshal(data, &r) // checkMemberDir reports a damaged file
	return r.ID
}

// saveMember remembers whose the data are, once the server runs on them.
func saveMember(o ServerOptions, id string) error {
	data, err := json.Marshal(memberRecord{Version: memberVersion, Etcd: version.Version, Name: o.Name, ID: id})
	if err != nil {
		return err
	}
	data = append(data, '\n')
	old, err := os.ReadFile(memberFile(o.Dir))
	if err == nil && bytes.Equal(old, data) {
		return nil // a restart must work on a full disk
	}
	// etcd syncs its files, but not the directories that it creates above them.
	err = errors.Join(atomicfile.SyncDir(filepath.Join(o.Dir, "member", "snap")), atomicfile.SyncDir(filepath.Dir(o.Dir)))
	if err == nil {
		err = atomicfile.WriteFile(memberFile(o.Dir), data, 0o600)
	}
	onlyID := bytes.HasPrefix(data, bytes.TrimSuffix(old, []byte("}\n"))) && len(old) > 0
	if err != nil && !onlyID { // the name serves until there is room
		return fmt.Errorf("record the etcd member: %w", err)
	}
	return nil
}

// watchGrowth asks for a restart when a member that started alone is joined by another.
// etcd cannot change its heartbeat and election timeout while it runs.
func (s *Server) watchGrowth() {
	for pause.Sleep(s.ctx, time.Second) {
		if n := len(s.etcd.Server.Cluster().Members()); n > 1 {
			s.log.log.Warn("the etcd cluster has grown, but this member still has the short election timeout of a single node; "+
				"once the new members run, restart this daemon with --etcd-initial-cluster", "members", n)
			return
		}
	}
}

// checkMembers compares the flags with the cluster as the data know it. A member that
// is alone by its data and one of several by its flags would hold a registry of its
// own beside that of the others. Other differences are normal after members were added
// or replaced; then the data count, and differs says so.
func checkMembers(o ServerOptions, e *embed.Etcd, own string) (differs string, err error) {
	var actual, urls []string
	for _, m := range e.Server.Cluster().Members() {
		name := m.Name
		if name == "" {
			name = "?" // it has not started yet
		}
		if m.ID == e.Server.MemberID() { // announceAddress stores it
			urls = append(urls, own)
		} else {
			urls = append(urls, m.PeerURLs...)
		}
		actual = append(actual, name+"="+strings.Join(m.PeerURLs, "+"))
	}
	slices.Sort(actual)
	var said []string
	if o.InitialCluster != "" {
		for entry := range strings.SplitSeq(o.InitialCluster, ",") {
			_, u, _ := strings.Cut(entry, "=")
			said = append(said, u)
		}
	}
	// A member may get the new list before the others have joined it.
	self := e.Server.Cluster().Member(e.Server.MemberID())
	listed := o.InitialClusterState == embed.ClusterStateFlagExisting && self != nil && slices.Contains(self.PeerURLs, own)
	awaitsOthers := listed || marked(o.Dir, markRecovered)
	knowsOnlyFirst := self == nil // so far, as one that joins
	if err := compareSizes(o, len(actual), "the members "+strings.Join(actual, ","), awaitsOthers || knowsOnlyFirst); err != nil {
		return "", err
	}
	slices.Sort(urls)
	slices.Sort(said)
	growing := awaitsOthers && len(urls) < len(said)
	if len(said) > 0 && !slices.Equal(urls, said) && !growing {
		differs = strings.Join(actual, ",")
	}
	return differs, nil
}

// compareSizes refuses the data of a lone member with the flags of a cluster, and the reverse. members words the stored ones.
func compareSizes(o ServerOptions, stored int, members string, awaitsOthers bool) error {
	switch said := strings.Count(o.InitialCluster, ",") + 1; {
	case said > 1 && stored == 1 && !awaitsOthers:
		return fmt.Errorf("the etcd data in %s are those of a cluster of one member, and --etcd-initial-cluster names %d: to grow it, name only this node until the others have joined; "+
			"if the data directory holds another cluster, such as a trial, move it away whole, or choose an empty --data-dir",
			o.Dir, said)
	case o.InitialCluster == "" && stored > 1:
		return fmt.Errorf("the etcd data in %s are those of one of %s: start with --etcd-initial-cluster", o.Dir, members)
	}
	return nil
}

// Alone reports whether this is the only member of its cluster.
func (s *Server) Alone() bool {
	now := time.Now()
	if s.Members() != 1 {
		return false
	}
	s.expiry.aloneAt.Store(&now)
	return true
}

// Members returns the size of the cluster.
func (s *Server) Members() int { return len(s.etcd.Server.Cluster().Members()) }

// Overlooked names the voters without which this node and those of its settings would found a second cluster,
// after the loss of their disks. They are sorted. o has the settings as they were given, and not as Admit returns them.
func (s *Server) Overlooked(o ServerOptions) (names []string) {
	listed, err := parseInitialCluster(o)
	if err != nil || o.InitialClusterState == embed.ClusterStateFlagExisting {
		return nil
	}
	delete(listed, o.Name)
	for _, m := range s.etcd.Server.Cluster().Members() {
		others := len(listed)
		maps.DeleteFunc(listed, func(_ string, u url.URL) bool { return slices.Contains(m.PeerURLs, u.String()) })
		isListed := len(listed) < others || m.ID == s.etcd.Server.MemberID()
		if !isListed && started(m) && !m.IsLearner {
			names = append(names, nameOf(m))
		}
	}
	if len(listed) > 0 { // a founding would wait for an address that no member has any more
		return nil
	}
	slices.Sort(names)
	return names
}
