package registry

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/muster-io/muster/internal/base/textfile"
)

// A backup is a text file with one JSON object on each line: a header, one line for each key,
// and a trailer.
//
//	{"muster_backup":1,"root":"/kc/prod","revision":4711,"time":"2026-05-01T12:00:00Z","keys":2}
//	{"key":"/brokers/topics/orders","value":"{\"version\":1,…}"}
//	{"key":"/consumers/g/offsets/orders/1-0","value":"42"}
//	{"end":2,"sha256":"…"}
//
// Keys are relative to the root. A key or value that is not UTF-8 goes into key_base64 or
// value_base64. The hash covers all lines but the last. Keys with a lease and each group's
// [ProtocolRecord] are omitted, because they describe running processes. So is the cluster key,
// which would make each reader of the file a super user.

// BackupHeader is the first line of a backup.
type BackupHeader struct {
	Version  int       `json:"muster_backup"`
	Root     string    `json:"root"`
	Revision int64     `json:"revision"` // the revision at which all keys were read
	Time     time.Time `json:"time"`
	Keys     int       `json:"keys"`
}

const backupVersion = 1

type backupLine struct {
	Key         string `json:"key,omitempty"`
	KeyBase64   []byte `json:"key_base64,omitempty"`
	Value       string `json:"value,omitempty"`
	ValueBase64 []byte `json:"value_base64,omitempty"`
}

type backupEnd struct {
	Keys int    `json:"end"`
	Hash string `json:"sha256"`
}

// Errors that [Restore] returns.
var (
	// ErrBackup means that the file is damaged, truncated or of a newer version. Nothing was
	// written.
	ErrBackup = errors.New("not a valid backup")
	// ErrNotEmpty means that the root already has keys.
	ErrNotEmpty = errors.New("registry is not empty")
)

// Backup reads the persistent keys under root into memory, all at one revision, and writes
// them to w. If the store compacts that revision during the read, the error wraps
// [ErrCompacted], and another try is likely to succeed.
//
// A backup has the hashes of the users' passwords, so keep it from other readers.
func Backup(ctx context.Context, st Store, root Root, w io.Writer) (BackupHeader, error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return BackupHeader{}, err
	}
	kvs, revision, err := List(ctx, st, root.Prefix(), 0)
	if err != nil {
		return BackupHeader{}, fmt.Errorf("back up %s: %w", root, err)
	}
	h := BackupHeader{Version: backupVersion, Root: root.String(), Revision: revision, Time: time.Now().UTC().Truncate(time.Second)}
	for _, kv := range kvs {
		if showsViewer(kv) {
			return BackupHeader{}, fmt.Errorf("back up %s: the users would lose their passwords: %w", root, ErrPermission)
		}
		if root.MarksRestore(kv) {
			return BackupHeader{}, fmt.Errorf("back up %s: a restore there is unfinished: run it again first", root)
		}
	}
	stale := staleStats(root, kvs)
	kvs = slices.DeleteFunc(kvs, func(kv KV) bool {
		return kv.Lease != 0 || root.Locate(kv.Key).Kind == KindProtocol || stale[kv.Key] || isClusterKey(kv.Key) ||
			kv.Key == root.Restored() || kv.Key == root.Restoring()
	})
	h.Keys = len(kvs)
	hash := sha256.New()
	buf := bufio.NewWriter(w)
	enc := json.NewEncoder(io.MultiWriter(buf, hash))
	enc.SetEscapeHTML(false)
	err = enc.Encode(h)
	for _, kv := range kvs {
		if err == nil {
			err = enc.Encode(lineOf(strings.TrimPrefix(kv.Key, string(root)), kv.Value))
		}
	}
	if err == nil {
		err = json.NewEncoder(buf).Encode(backupEnd{Keys: h.Keys, Hash: hex.EncodeToString(hash.Sum(nil))})
	}
	if err := errors.Join(err, buf.Flush()); err != nil {
		return BackupHeader{}, fmt.Errorf("write backup: %w", err)
	}
	return h, nil
}

// The daemons serve ZooKeeper's protocol. They keep each node's metadata (Stat) under
// zooKeeperStats, and nodes that have no registry key of their own under zooKeeperNodes.
// Metadata that is older than its node's key is invalid. These paths belong to package keys,
// which cannot be imported here because it imports this package.
const zooKeeperStats, zooKeeperNodes = "/zookeeper/stats/", "/zookeeper/nodes/"

// staleStats returns the keys of ZooKeeper metadata that is left over from an earlier node with
// the same path. A backup must omit them: a restore would write them after the node, which
// would make them valid again. kvs must be sorted.
func staleStats(root Root, kvs []KV) map[string]bool {
	stale := map[string]bool{}
	for _, stat := range kvs {
		path, ok := strings.CutPrefix(stat.Key, root.Key(zooKeeperStats))
		if !ok {
			continue
		}
		for _, key := range []string{root.Prefix() + path, root.Key(zooKeeperNodes + path)} {
			i, found := slices.BinarySearchFunc(kvs, key, func(kv KV, key string) int { return strings.Compare(kv.Key, key) })
			if found && kvs[i].CreateRevision > stat.ModRevision {
				stale[stat.Key] = true
			}
		}
	}
	return stale
}

func lineOf(key string, value []byte) backupLine {
	var l backupLine
	l.Key = key
	if !utf8.ValidString(key) {
		l.Key, l.KeyBase64 = "", []byte(key)
	}
	l.Value = string(value)
	if !utf8.Valid(value) {
		l.Value, l.ValueBase64 = "", value
	}
	return l
}

// backup is a backup file that has been read and verified.
type backup struct {
	BackupHeader
	hash   string
	keys   []string // relative to the root
	values map[string][]byte
}

// maxBackupLine exceeds the encoded size of the largest key and value that etcd accepts.
const maxBackupLine = 16 << 20

func readBackup(r io.Reader) (*backup, error) {
	fail := func(format string, args ...any) (*backup, error) {
		return nil, fmt.Errorf("%w: "+format, append([]any{ErrBackup}, args...)...)
	}
	lines := bufio.NewScanner(textfile.NewReader(r))
	lines.Buffer(nil, maxBackupLine)
	b := &backup{values: map[string][]byte{}}
	hash := sha256.New()
	if !lines.Scan() {
		if err := lines.Err(); err != nil {
			return fail("line 1: %w", err)
		}
		return fail("it is empty")
	}
	if err := json.Unmarshal(lines.Bytes(), &b.BackupHeader); err != nil || b.Version < 1 {
		return fail("its first line is not a backup header")
	}
	if b.Version > backupVersion {
		return fail("it has version %d and this program knows up to %d: use a newer one", b.Version, backupVersion)
	}
	for n := 1; ; n++ {
		fmt.Fprintf(hash, "%s\n", lines.Bytes())
		if !lines.Scan() {
			if err := lines.Err(); err != nil {
				return fail("line %d: %w", n+1, err)
			}
			return fail("it is cut off after line %d; its header announces %d keys", n, b.Keys)
		}
		if n > b.Keys {
			break
		}
		key, value, err := parseLine(lines.Bytes())
		if err != nil {
			return fail("line %d: %w", n+1, err)
		}
		if _, twice := b.values[key]; twice {
			return fail("line %d: key %q is there twice", n+1, key)
		}
		if !isClusterKey(key) { // older versions back it up, and it may have been replaced since
			b.keys, b.values[key] = append(b.keys, key), value
		}
	}
	var end backupEnd
	b.hash = hex.EncodeToString(hash.Sum(nil))
	switch err := strict(lines.Bytes(), &end); {
	case err != nil || end.Keys != b.Keys || end.Hash == "":
		return fail("its last line is not the trailer for %d keys", b.Keys)
	case end.Hash != b.hash:
		return fail("it was changed: its hash is %s, not %s", b.hash, end.Hash)
	}
	for lines.Scan() {
		if len(bytes.TrimSpace(lines.Bytes())) > 0 {
			return fail("there is data after its last line")
		}
	}
	return b, nil
}

func strict(data []byte, to any) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	return d.Decode(to)
}

func parseLine(data []byte) (key string, value []byte, err error) {
	var l backupLine
	if err := strict(data, &l); err != nil {
		return "", nil, fmt.Errorf("it is not a key: %w", err)
	}
	key = l.Key
	if l.KeyBase64 != nil {
		key = string(l.KeyBase64)
	}
	value = l.ValueBase64
	if value == nil {
		value = []byte(l.Value)
	}
	if !strings.HasPrefix(key, "/") {
		return "", nil, fmt.Errorf("key %q does not begin with a slash", key)
	}
	return key, value, nil
}
