package access

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/muster-io/muster/registry"
)

// CopyFile is the name of a node's [Copy] in its data directory.
const CopyFile = "access.json"

// maxCopyBytes exceeds the size of MaxUsers and MaxACLs with the longest names.
const maxCopyBytes = 1 << 30

// A Copy is what a node keeps of the records on its own disk, so that a restore does not undo the
// revocations since its backup. It has the hashes of the passwords, but not the cluster key.
type Copy struct {
	Version   int    `json:"version"`
	ClusterID string `json:"cluster_id"`
	Revision  int64  `json:"revision"` // at which the registry had these records
	// Origin is the revision at which the cluster id or the cluster key was created, whichever is later.
	// It changes when the registry is emptied or restored from a backup.
	Origin int64 `json:"origin"`
	// Records has the values by their keys below Prefix, whatever their kind.
	Records map[string][]byte `json:"records"`
}

// NewCopy returns the copy of the keys below Prefix at a revision. cluster is the key of the cluster id.
func NewCopy(root registry.Root, cluster registry.KV, revision int64, kvs iter.Seq[registry.KV]) Copy {
	c := Copy{Version: recordVersion, ClusterID: string(cluster.Value), Revision: revision, Origin: cluster.CreateRevision, Records: map[string][]byte{}}
	for kv := range kvs {
		if kv.Key == KeyPath(root) {
			c.Origin = max(c.Origin, kv.CreateRevision)
		} else {
			c.Records[strings.TrimPrefix(kv.Key, Prefix(root))] = kv.Value
		}
	}
	return c
}

// HasRights reports whether the copy has a user or an ACL.
func (c Copy) HasRights() bool {
	for name := range c.Records {
		if IsUserOrACL("", Prefix("")+name) {
			return true
		}
	}
	return false
}

// ShowsSetBack reports whether kvs, the keys below Prefix now, have a record that was deleted or changed before the
// copy was made. Only a snapshot of etcd brings one back with its old revision.
func (c Copy) ShowsSetBack(root registry.Root, kvs iter.Seq[registry.KV]) bool {
	for kv := range kvs {
		value, known := c.Records[strings.TrimPrefix(kv.Key, Prefix(root))]
		asInCopy := known && bytes.Equal(value, kv.Value)
		if IsUserOrACL(root, kv.Key) && kv.ModRevision <= c.Revision && !asInCopy {
			return true
		}
	}
	return false
}

// Differences returns the sorted names of the users, and the number of ACLs, that other has and c lacks or has otherwise.
func (c Copy) Differences(other Copy) (users []string, acls int) {
	for _, name := range slices.Sorted(maps.Keys(other.Records)) {
		switch key := Prefix("") + name; {
		case bytes.Equal(c.Records[name], other.Records[name]):
		case strings.HasPrefix(key, UsersPrefix("")):
			users = append(users, userAt("", key))
		case strings.HasPrefix(key, ACLsPrefix("")):
			acls++
		}
	}
	return users, acls
}

// ReadCopy reads the copy in a data directory. The error wraps [fs.ErrNotExist] if there is none.
func ReadCopy(dataDir string) (c Copy, _ error) {
	name := filepath.Join(dataDir, CopyFile)
	f, err := os.Open(name)
	if err != nil {
		return c, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxCopyBytes+1))
	switch {
	case err != nil:
		return c, err
	case len(data) > maxCopyBytes:
		return c, fmt.Errorf("%s is larger than %d GiB", name, maxCopyBytes>>30)
	}
	if err := decode(data, &c, &c.Version); err != nil {
		return Copy{}, fmt.Errorf("%s: %w", name, err)
	}
	if c.ClusterID == "" || c.Records == nil {
		return Copy{}, fmt.Errorf("%s lacks the cluster id or the records", name)
	}
	return c, nil
}

// Encode returns the content of the file.
func (c Copy) Encode() ([]byte, error) { return json.Marshal(c) }

// PreferCopy returns the keys of a backup, with the records of the copy in dataDir in place of its own if that
// copy is newer and of the same cluster. The text tells the operator which were taken, and why. It is empty
// if neither has users or ACLs.
func PreferCopy(dataDir string, root registry.Root, backup registry.BackupHeader, kvs []registry.KV) (_ []registry.KV, text string, _ error) {
	c, err := ReadCopy(dataDir)
	file := filepath.Join(dataDir, CopyFile)
	isItsCluster := func(kv registry.KV) bool { return kv.Key == root.ClusterID() && string(kv.Value) == c.ClusterID }
	backupHasRights := slices.ContainsFunc(kvs, func(kv registry.KV) bool { return IsUserOrACL(root, kv.Key) })
	takesCopy := false
	switch {
	case errors.Is(err, fs.ErrNotExist):
		text = "the users and ACLs are the backup's, since there is no " + file
	case err != nil:
		return nil, "", fmt.Errorf("read the node's copy of the users and ACLs: %w; put that of another node in its place, or add --access-from-backup", err)
	case !slices.ContainsFunc(kvs, isItsCluster):
		text = fmt.Sprintf("the users and ACLs are the backup's, since %s is of another cluster", file)
	case c.Revision <= backup.Revision:
		text = fmt.Sprintf("the users and ACLs are the backup's, since %s is not newer", file)
	default:
		takesCopy = true
		text = fmt.Sprintf("the users and ACLs are those of %s, whose revision %d is newer than the backup's %d", file, c.Revision, backup.Revision)
		kvs = slices.DeleteFunc(slices.Clone(kvs), func(kv registry.KV) bool { return strings.HasPrefix(kv.Key, Prefix(root)) })
		for _, name := range slices.Sorted(maps.Keys(c.Records)) {
			if key := Prefix(root) + name; key != KeyPath(root) {
				kvs = append(kvs, registry.KV{Key: key, Value: c.Records[name]})
			}
		}
	}
	if copyMatters := takesCopy && c.HasRights(); !backupHasRights && !copyMatters {
		text = ""
	}
	return kvs, text, nil
}
