package guard

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/registry"
)

const (
	// confirmLimit bounds the first attempt at a confirmation.
	confirmLimit = 5 * time.Second
	// resignLimit is short, because the last daemons of a cluster stop without a quorum.
	resignLimit = 2 * time.Second
)

var errOtherRegistry = errors.New("the registry was restored, or has lost its cluster id")

// A Confirmer makes a daemon's revocations last, and tells the commands that wait for them. After each change it
// closes the revoked connections, saves the node's [access.Copy], and writes the [daemons.Confirmation], in
// that order. Call Start when the daemon has registered, then Run, and Close when it serves no client any more.
type Confirmer struct {
	Guard    *Guard
	BrokerID int32
	Dir      *datadir.Dir
	Failures *retrylog.Tracker

	record  daemons.Confirmation // its Run is empty until Start
	cluster registry.KV          // the cluster id, as it was at the start
	saved   lineage              // of the copy on disk
}

// A lineage says which registry a copy is from, and whether it has anything to lose.
type lineage struct {
	clusterID string
	origin    int64
	hasRights bool
}

func lineageOf(c access.Copy) lineage { return lineage{c.ClusterID, c.Origin, c.HasRights()} }

func (c *Confirmer) key() string { return daemons.ConfirmationKey(c.Guard.opts.Root, c.BrokerID) }

// Start writes the first confirmation. It may be repeated after an error.
func (c *Confirmer) Start(ctx context.Context) error {
	g := c.Guard
	if g.view == nil { // an earlier run with other settings may have left its confirmation
		if _, err := g.opts.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Delete(c.key())}}); err != nil {
			return fmt.Errorf("delete %s: %w", c.key(), err)
		}
		return nil
	}
	cluster, _, err := registry.GetKey(ctx, g.opts.Store, g.opts.Root.ClusterID())
	if err != nil {
		return fmt.Errorf("read the cluster id: %w", err)
	}
	if cluster == nil {
		return errOtherRegistry
	}
	c.cluster = *cluster
	hostname, _ := os.Hostname() // without it, a command takes this daemon for one of another machine
	c.record = daemons.Confirmation{Version: 1, Hostname: hostname, Run: rand.Text()}
	old, err := access.ReadCopy(c.Dir.Path())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		g.opts.Logger.Warn("replacing the unreadable copy of the users and ACLs", "error", err)
	}
	c.saved = lineageOf(old)
	applied := *g.applied.Load()
	if err := c.noticeSnapshot(ctx, old, applied); err != nil {
		return err
	}
	revision, _, err := c.confirm(ctx, applied)
	if err != nil {
		return err
	}
	// A command that has ended before that write has not waited for this daemon.
	return g.view.CatchUp(ctx, revision)
}

// noticeSnapshot asks for an operator's review if etcd's own tools have undone a revocation that this node has seen.
// Muster's restores ask for that themselves, and change the copy's origin.
func (c *Confirmer) noticeSnapshot(ctx context.Context, old access.Copy, applied registry.Snapshot) error {
	root := c.Guard.opts.Root
	now := access.NewCopy(root, c.cluster, applied.Revision, applied.All(0))
	if now.ClusterID != old.ClusterID || now.Origin != old.Origin || !old.ShowsSetBack(root, applied.All(0)) {
		return nil
	}
	mark := access.Unconfirmed(root)
	if _, err := c.commit(ctx, registry.Put(mark.Key, mark.Value, 0)); err != nil {
		return err
	}
	c.Guard.opts.Logger.Warn("etcd was set back to users or ACLs that had been deleted or changed", "advice", access.ReviewAdvice)
	c.saved.origin = 0 // so that the old copy is set aside
	return nil
}

// Run confirms each change until ctx ends.
func (c *Confirmer) Run(ctx context.Context, closeRevoked func() int) {
	g := c.Guard
	var retry <-chan time.Time
	var limit pause.Limit
	backoff := pause.Backoff{Min: 100 * time.Millisecond, Max: 2 * time.Second}
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.unconfirmed:
		case <-retry:
		}
		applied := *g.applied.Load()
		g.closeRevoked(closeRevoked)
		limited, done := limit.Attempt(ctx, confirmLimit)
		_, saved, err := c.confirm(limited, applied)
		done()
		if ctx.Err() != nil {
			return
		}
		c.Failures.Note(retrylog.Work("confirming the users and ACLs"), err, time.Now())
		if saved && err == nil {
			retry = nil
			backoff.Reset()
		} else {
			retry = time.After(backoff.Next())
		}
	}
}

// confirm returns the revision of the confirmation, and whether the copy is on disk. A disk that fails must not
// hide that the daemon has applied a revocation. A registry that is being restored gets no write, which would be
// in the restore's way.
func (c *Confirmer) confirm(ctx context.Context, applied registry.Snapshot) (revision int64, saved bool, _ error) {
	if applied.Restores > 0 {
		return 0, false, errOtherRegistry
	}
	if _, err := c.commit(ctx, registry.Get(c.cluster.Key)); err != nil {
		return 0, false, err
	}
	errSave := c.save(access.NewCopy(c.Guard.opts.Root, c.cluster, applied.Revision, applied.All(0)))
	c.Failures.Note(retrylog.Work("saving the node's copy of the users and ACLs"), errSave, time.Now())
	if c.record.Revision != 0 && c.record.Revision == applied.Revision { // only the copy was tried again
		return applied.Revision, errSave == nil, nil
	}
	record := c.record
	record.Revision, record.Records = applied.Revision, applied.Len(0)
	value, err := registry.Encode(record)
	if err == nil {
		revision, err = c.commit(ctx, registry.Put(c.key(), value, 0))
	}
	if err == nil {
		c.record = record
	}
	return revision, errSave == nil, err
}

// commit runs op if the registry is still the one that the daemon has started with.
func (c *Confirmer) commit(ctx context.Context, op registry.Op) (revision int64, _ error) {
	res, err := c.Guard.opts.Store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.CreatedAt(c.cluster.Key, c.cluster.CreateRevision)}, Then: []registry.Op{op}})
	if err == nil && !res.Succeeded {
		err = errOtherRegistry
	}
	if err != nil {
		return 0, fmt.Errorf("confirm the users and ACLs: %w", err)
	}
	return res.Revision, nil
}

// save replaces the node's copy. The copy from before a loss of the registry may be the only one with the latest
// revocations. So an emptied registry does not replace it, and a restored or new one sets it aside.
func (c *Confirmer) save(next access.Copy) error {
	now := lineageOf(next)
	sameRegistry := now.clusterID == c.saved.clusterID && now.origin == c.saved.origin
	if c.saved.hasRights && !sameRegistry {
		if !now.hasRights {
			return nil
		}
		c.logDifferences(next)
		if err := c.Dir.SetAccessAside(); err != nil {
			return err
		}
	}
	data, err := next.Encode()
	if err == nil {
		err = c.Dir.SaveAccess(data)
	}
	if err == nil {
		c.saved = now
	}
	return err
}

// logDifferences helps the operator's review, because this node may have seen revocations that the restored one has missed.
func (c *Confirmer) logDifferences(restored access.Copy) {
	old, err := access.ReadCopy(c.Dir.Path())
	if err != nil || old.ClusterID != restored.ClusterID { // Start has reported an unreadable copy
		return
	}
	if users, acls := old.Differences(restored); len(users)+acls > 0 {
		c.Guard.opts.Logger.Warn("the restored registry has users or ACLs that this node's copy lacks or has otherwise; review them",
			"users", safetext.List(users, 100), "acls", acls, "copy_revision", old.Revision)
	}
}

// Close deletes the confirmation, so that no command waits for this daemon.
func (c *Confirmer) Close() error {
	if c.record.Run == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), resignLimit)
	defer cancel()
	o := c.Guard.opts
	kv, _, err := registry.GetKey(ctx, o.Store, c.key())
	var stored daemons.Confirmation
	// Another daemon may have taken the id, and a restore may have brought the key back.
	if kv != nil && json.Unmarshal(kv.Value, &stored) == nil && stored.Run == c.record.Run {
		_, err = o.Store.Txn(ctx, registry.Txn{
			If:   []registry.Cond{registry.ModifiedAt(kv.Key, kv.ModRevision), registry.CreatedAt(c.cluster.Key, c.cluster.CreateRevision)},
			Then: []registry.Op{registry.Delete(kv.Key)},
		})
	}
	if err != nil { // a stop without a quorum is no failure
		o.Logger.Info("cannot record that this daemon has stopped, so a revocation may wait for it", "error", err)
	}
	return nil
}
