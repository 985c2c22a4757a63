package registry

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Restored returns the key that holds the time at which the registry was last restored from a
// backup or recovered (see [Resumption]), in milliseconds since 1970. Backups omit it.
func (r Root) Restored() string { return r.Key("/cluster/restored") }

// OpenedLogs returns the key in which a daemon notes which of its logs it has never opened. Backups omit it,
// because the daemon may open them later.
func (r Root) OpenedLogs(broker int32) string {
	return r.Key(openedLogsPath) + strconv.Itoa(int(broker))
}

const openedLogsPath = "/cluster/opened_logs/"

func restoredAt(root Root, now time.Time) KV {
	return KV{Key: root.Restored(), Value: strconv.AppendInt(nil, now.UnixMilli(), 10)}
}

// Restore writes the keys of a backup under root, which may differ from the root that was
// backed up. root must be empty, except for the cluster key, the keys that running members
// write and, under the root "/", the keys of other programs. Restore reads and verifies the whole
// file before it writes anything. The file may have a byte-order mark, CRLF line ends or UTF-16.
//
// The key [Root.Restoring] exists while the restore runs. After a crash, restoring the same
// backup continues where it stopped; any other backup is refused.
//
// A partition whose Kafka records are stored in etcd is restored without a leader, and with a leader epoch
// that is higher by 1,000, so that it exceeds the epochs that clients saw after the backup.
//
// Transactions are not restored; see [Root.OfTransaction].
//
// If users or ACLs are restored, muster status fails until an operator has confirmed them.
//
// Fencing tokens are revisions, and st assigns new ones. So Restore refuses a store whose revision is
// below the backup's, with [ErrLowerTokens].
//
// Restore waits for [MaxTTL] before it writes the keys, because a member that is cut off works until
// its session timeout has passed. [RestoreOptions] changes both rules.
func Restore(ctx context.Context, st Store, root Root, r io.Reader) (BackupHeader, error) {
	return RestoreOptions{}.Restore(ctx, st, root, r)
}

// RestoreOptions loosen the rules of [Restore].
type RestoreOptions struct {
	Wait RecoveryWait
	// AllowLowerTokens accepts a store whose revision is below the backup's. The systems that remember
	// fencing tokens must then be reset.
	AllowLowerTokens bool
	// Amend, if set, gets the keys of the backup, placed under the root, and returns those to write instead.
	// muster registry restore so replaces the users and ACLs by newer ones.
	Amend func(BackupHeader, []KV) ([]KV, error)
}

// Restore is the function [Restore] with these options.
func (o RestoreOptions) Restore(ctx context.Context, st Store, root Root, r io.Reader) (BackupHeader, error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return BackupHeader{}, err
	}
	b, err := readBackup(r)
	if err != nil {
		return BackupHeader{}, err
	}
	if o.Amend != nil {
		if err := b.amend(root, o.Amend); err != nil {
			return BackupHeader{}, err
		}
	}
	b.markUnconfirmed()
	b.keys = slices.DeleteFunc(b.keys, Root("").OfTransaction)
	for key, value := range b.values {
		// Remove the leader and raise the leader epoch of each partition stored in etcd. The
		// new value depends only on the backup, so a repeated restore recognizes the keys that
		// an earlier try wrote.
		if b.values[key], _, err = vacated("", KV{Key: key, Value: value}, 0); err != nil {
			return BackupHeader{}, err
		}
	}
	marker, err := o.beginRestore(ctx, st, root, b)
	if err != nil {
		return BackupHeader{}, fmt.Errorf("restore to %s: %w", root, err)
	}
	if marker.Key == "" {
		return b.BackupHeader, nil
	}
	// The marker holds the daemons back, and members find no topic. Each write checks the marker.
	err = o.Wait.Await(ctx, func(context.Context) error { return nil })
	if err == nil {
		err = b.write(ctx, st, root, marker)
	}
	if err != nil {
		return BackupHeader{}, fmt.Errorf("restore to %s is not finished, run it again with the same file: %w", root, err)
	}
	return b.BackupHeader, nil
}

// amend replaces the backup's keys by those that f returns.
func (b *backup) amend(root Root, f func(BackupHeader, []KV) ([]KV, error)) error {
	kvs := make([]KV, len(b.keys))
	for i, key := range b.keys {
		kvs[i] = KV{Key: root.Key(key), Value: b.values[key]}
	}
	kvs, err := f(b.BackupHeader, kvs)
	if err != nil {
		return err
	}
	b.keys, b.values = nil, map[string][]byte{}
	for _, kv := range kvs {
		key := strings.TrimPrefix(kv.Key, string(root))
		if _, twice := b.values[key]; twice || !strings.HasPrefix(kv.Key, root.Prefix()) {
			return fmt.Errorf("the amended key %.200q is there twice, or is not under %s", kv.Key, root)
		}
		b.keys, b.values[key] = append(b.keys, key), kv.Value
	}
	return nil
}

// ReadBackup reads a backup for a caller that builds a store offline. It returns the keys,
// placed under root, in the order in which to write them. Write the result of [Resumption]
// after them.
func ReadBackup(root Root, r io.Reader) (BackupHeader, []KV, error) {
	b, err := readBackup(r)
	if err != nil {
		return BackupHeader{}, nil, err
	}
	b.keys = slices.DeleteFunc(b.keys, Root("").OfTransaction)
	kvs := make([]KV, 0, len(b.keys))
	for _, key := range slices.Concat(b.stages()...) {
		kvs = append(kvs, KV{Key: root.Key(key), Value: b.values[key]})
	}
	return b.BackupHeader, kvs, nil
}

// Resumption returns the writes that let daemons resume from a registry whose latest changes
// may be lost. They record the time of the recovery, and give each partition stored in etcd a
// higher leader epoch and no leader. topics are the keys below [Root.Topics].
func Resumption(root Root, topics []KV, now time.Time) ([]KV, error) {
	// Derive a lower bound for the new leader epochs from the clock, so that two recoveries
	// from the same state get different epochs. The bound is the number of seconds since 2026.
	// It is capped at 2^30, which it reaches in 2060.
	least := int32(min(max(now.Sub(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))/time.Second, 0), 1<<30))
	writes := []KV{restoredAt(root, now)}
	for _, kv := range topics {
		value, changed, err := vacated(root, kv, least)
		if err != nil {
			return nil, err
		}
		if changed {
			writes = append(writes, KV{Key: kv.Key, Value: value})
		}
	}
	return writes, nil
}

// RevisionGap is how far a recovery raises the revision at least, to get above the fencing tokens that it
// does not know of. It is the writes of a day at 10,000 a second. Clients recognize a survivor of the
// former cluster by it.
const RevisionGap = 1_000_000_000

// RecoveryRevision returns the revision at which a registry goes on that is known to have reached another. The
// clock puts it above earlier recoveries from the same backup, of which nothing else may be left.
func RecoveryRevision(reached int64, now time.Time) int64 {
	return max(now.UnixMicro(), reached+RevisionGap)
}

// restoredEpochGap is added to a restored partition's leader epoch, to put it above the epochs
// that began after the backup. Clients ignore a leader whose epoch is lower than one that they
// have seen.
const restoredEpochGap = 1000

// vacated returns the value to restore for kv. If kv is the state of a partition whose records
// are in etcd, that is the state with no leader and with the leader epoch max(old epoch,
// least) + restoredEpochGap. Any other value is returned unchanged.
func vacated(root Root, kv KV, least int32) (value []byte, changed bool, err error) {
	_, _, s, ok, _ := root.ParsePartitionState(kv)
	if !ok || !s.InEtcd() {
		return kv.Value, false, nil
	}
	s.Leader, s.ISR, s.LeaderEpoch = -1, []int32{}, max(s.LeaderEpoch, least)+restoredEpochGap
	if value, err = s.EncodeOver(kv.Value); err != nil {
		return nil, false, fmt.Errorf("restore %s: %w", kv.Key, err)
	}
	return value, true, nil
}

// stages divides the backup's keys into lists that must be written one after the other,
// because readers compare the revisions of keys:
//   - Offsets precede migration records, or they would count as commits made since the migration.
//   - Topics follow offsets, because a running consumer claims a topic as soon as it appears and
//     must then find its offsets. Also, a partition without an offset is read from the start
//     only if its topic is newer than the group.
//   - ZooKeeper metadata comes last, because it is invalid if it is older than its node.
//
// Allows and super users follow the denies and the other users, so that a part of a restore
// permits no more than the whole.
func (b *backup) stages() [][]string {
	var others, grants, migrations, topics, stats []string
	for _, key := range b.keys {
		switch kind := Root("").Locate(key).Kind; {
		case key == Root("").Restored(): // only older versions back this key up; skip it
		case kind == KindMigration:
			migrations = append(migrations, key)
		case kind == KindTopic:
			topics = append(topics, key)
		case strings.HasPrefix(key, zooKeeperStats):
			stats = append(stats, key)
		case grantsRights(key, b.values[key]):
			grants = append(grants, key)
		default:
			others = append(others, key)
		}
	}
	return [][]string{others, grants, migrations, topics, stats}
}

// mayStay reports whether a restore can proceed although kv already exists.
func (b *backup) mayStay(root Root, kv KV) bool {
	if kv.Key == root.Key(clusterKeyPath) { // a daemon replaces a lost key at once
		return true
	}
	kind := root.Locate(kv.Key).Kind
	switch row := kind.Layout(); {
	case row.Lifetime == LifetimeOfMember: // consumers register as soon as etcd answers
		return kv.Lease != 0
	case row.Early:
		return true
	case MayBeForeign(root, kv.Key):
		// A cluster under the backup's own root blocks the restore: the user probably meant to restore there, and
		// forgot --registry-root. So does a key in place of a node, whose metadata would show it at the ZooKeeper port.
		_, isNode := b.values[zooKeeperStats+kv.Key[1:]]
		ofThatCluster := b.Root != "/" && strings.HasPrefix(kv.Key, b.Root+"/cluster/")
		return !ofThatCluster && (!isNode || bytes.Equal(b.values[kv.Key], kv.Value))
	}
	return kv.Key == root.Restored()
}

// beginRestore creates the key [Root.Restoring], which marks an unfinished restore, or finds
// the one from an earlier try. It returns the condition that this key still exists, or the
// zero Cond if the restore is already complete.
func (o RestoreOptions) beginRestore(ctx context.Context, st Store, root Root, b *backup) (Cond, error) {
	key := root.Restoring()
	mark := []Op{Put(key, []byte(b.hash), 0)}
	_, revision, err := GetKey(ctx, st, key)
	if err != nil {
		return Cond{}, err
	}
	lowersTokens := revision < b.Revision && !o.AllowLowerTokens
	if !lowersTokens {
		// Try the common case, an empty root, in one transaction without listing it. A user who may
		// not write then gets the permission error, and no advice about the keys.
		res, err := st.Txn(ctx, Txn{If: []Cond{{Key: root.Prefix(), Prefix: true, Field: FieldCreateRevision, Relation: Less, Number: 1}}, Then: mark})
		if err != nil || res.Succeeded {
			return CreatedAt(key, res.Revision), err
		}
	}
	kvs, _, err := List(ctx, st, root.Prefix(), 0)
	if err != nil {
		return Cond{}, err
	}
	var marker Cond
	var other, same string // a key that blocks the restore, and one that matches the backup
	missing := len(b.keys)
	for _, kv := range kvs {
		value, ours := b.values[strings.TrimPrefix(kv.Key, string(root))]
		if ours && !root.OfTransaction(kv.Key) {
			missing--
		}
		switch {
		case kv.Key == key && !root.MarksRestore(kv): // a daemon with --kafka has run here
			other = cmp.Or(other, root.Kafka())
		case kv.Key == key && string(kv.Value) != b.hash:
			return Cond{}, fmt.Errorf("%w: another backup, with hash %s, was being restored: restore that one again, or delete everything under %s first", ErrNotEmpty, excerpt(kv.Value), root)
		case kv.Key == key:
			marker = CreatedAt(key, kv.CreateRevision)
		case b.mayStay(root, kv):
		case ours && kv.Lease == 0 && bytes.Equal(value, kv.Value):
			same = kv.Key
		case other == "":
			other = kv.Key
		}
	}
	switch {
	case other == "" && marker.Key != "": // the try that has set the marker has passed the check of the revision
		return marker, nil
	case other == "" && same != "" && missing == 0:
		return Cond{}, nil // an earlier try has finished, but its reply was lost
	case other != "" || same != "":
		return Cond{}, fmt.Errorf("%w: it has %d keys, such as %s: stop what uses it, and delete them or choose another --registry-root",
			ErrNotEmpty, len(kvs), cmp.Or(other, same))
	case lowersTokens:
		// Writes could reach the backup's revision, but not the unknown ones that were issued after the backup.
		return Cond{}, fmt.Errorf("%w: etcd is at revision %d, and the backup is of revision %d: for an embedded etcd, run muster recover --backup FILE instead; "+
			"for an external one, save a snapshot, and restore it on each member with etcdutl snapshot restore --bump-revision %d --mark-compacted",
			ErrLowerTokens, revision, b.Revision, RecoveryRevision(b.Revision, time.Now())-revision)
	}
	res, err := st.Txn(ctx, Txn{If: []Cond{Absent(key), Absent(root.ClusterID())}, Then: mark})
	if err == nil && !res.Succeeded {
		err = fmt.Errorf("%w: a daemon or another restore has just begun there", ErrNotEmpty)
	}
	return CreatedAt(key, res.Revision), err
}

// maxRestoreBytes bounds the keys and values in one transaction, unless a single one is
// larger. etcd accepts requests of up to 1.5 MiB.
const maxRestoreBytes = 512 << 10

// write creates those keys of the backup that do not exist yet, and then deletes the key
// [Root.Restoring]. Each transaction requires marker, the condition that this key still
// exists.
func (b *backup) write(ctx context.Context, st Store, root Root, marker Cond) error {
	var ops []Op
	size := 0
	flush := func() error {
		res, err := st.Txn(ctx, Txn{If: []Cond{marker}, Then: ops})
		if err == nil && !res.Succeeded {
			err = errors.New("its marker was deleted, perhaps by another restore")
		}
		ops, size = nil, 0
		return err
	}
	for _, stage := range b.stages() {
		for i, k := range stage {
			key, value := root.Key(k), b.values[k]
			if n := len(key) + len(value); len(ops) == MaxNested || len(ops) > 0 && (i == 0 || size+n > maxRestoreBytes) {
				if err := flush(); err != nil {
					return err
				}
			}
			ops = append(ops, Nested(Txn{If: []Cond{Absent(key)}, Then: []Op{Put(key, value, 0)}}))
			size += len(key) + len(value)
		}
	}
	ops = append(ops, Delete(marker.Key))
	if _, cluster := b.values[Root("").ClusterID()]; cluster {
		at := restoredAt(root, time.Now())
		ops = append(ops, Put(at.Key, at.Value, 0))
	}
	return flush()
}
