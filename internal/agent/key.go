package agent

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/buildinfo"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// keyTTL is how long the key of a vanished host stays. The lease is renewed after a third of it.
const keyTTL = 2 * time.Minute

// A Record describes an agent. It is the value of its key, and part of each request.
type Record struct {
	Version int `json:"version"`
	// ID is the last element of the key. It is the same after a restart, so the successor replaces the key.
	ID            string `json:"id"`
	Host          string `json:"host"`
	MusterVersion string `json:"muster_version"`
}

func ownRecord(socket string) Record {
	host, _ := os.Hostname()                     // the agent works without a name
	machine, _ := os.ReadFile("/etc/machine-id") // a container has none, but a host name of its own
	socket, _ = filepath.Abs(socket)
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", host, machine, socket))
	version, _ := buildinfo.Read()
	return Record{Version: 1, ID: fmt.Sprintf("%x", sum[:8]), Host: safetext.Clip(host, maxTextBytes), MusterVersion: safetext.Clip(version, maxTextBytes)}
}

// A keeper is the driver that keeps an agent's key.
type keeper struct {
	store  registry.Store
	root   registry.Root
	record Record
	log    *slog.Logger
	// connected tells of a new daemon, whose registry may be a restored one.
	connected chan struct{}

	lease     registry.LeaseID // 0 for none
	endStream func()           // nil before the first renewal
}

var errNoCluster = errors.New("the registry has no cluster")

func (k *keeper) run(ctx context.Context) {
	defer k.leave()
	backoff := pause.Backoff{Min: time.Second, Max: keyTTL / 3, Jitter: true}
	var complained time.Time
	for {
		delay := keyTTL / 3
		if err := k.keep(ctx); err != nil {
			delay = backoff.Next()
			// The link reports a cluster that is missing.
			if ctx.Err() == nil && err != errNoCluster && time.Since(complained) >= complaintPause {
				complained = time.Now()
				k.log.Warn("cannot keep the agent's key, so it is missing from the count of agents; trying again", "error", err)
			}
		} else {
			backoff.Reset()
		}
		select {
		case <-k.connected:
		case <-time.After(delay):
		case <-ctx.Done():
			return
		}
	}
}

// keep renews the lease, and writes the key unless it is there.
func (k *keeper) keep(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	key := access.AgentsPrefix(k.root) + k.record.ID
	res, err := k.store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(k.root.ClusterID()), registry.Get(key)}})
	switch {
	case err != nil:
		return fmt.Errorf("read %s: %w", key, err)
	case len(res.Items[0].KVs) == 0: // a key in an empty root would stand in the way of a restore
		return errNoCluster
	}
	if err := k.keepLease(ctx); err != nil {
		return fmt.Errorf("keep the lease of %s: %w", key, err)
	}
	if kvs := res.Items[1].KVs; len(kvs) == 1 && kvs[0].Lease == k.lease {
		return nil
	}
	value, err := registry.Encode(k.record)
	if err == nil {
		_, err = k.store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(key, value, k.lease)}})
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", key, err)
	}
	return nil
}

// keepLease renews the lease, or replaces one that is gone.
func (k *keeper) keepLease(ctx context.Context) error {
	if k.lease != 0 {
		if ttl, err := k.renew(ctx); err != nil || ttl > 0 {
			return err
		}
	}
	lease, err := k.store.Grant(ctx, keyTTL)
	if k.lease = lease.ID; err == nil {
		_, err = k.renew(ctx)
	}
	return err
}

// renew leaves its stream open until the next call. By such streams the daemons find the copies of a
// profile that will soon expire, or that a rotation of the CAs would cut off.
func (k *keeper) renew(ctx context.Context) (ttl time.Duration, _ error) {
	lasting, end := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, end)()
	if k.endStream != nil {
		defer k.endStream()
	}
	k.endStream = end
	stream, err := k.store.KeepAlive(lasting, k.lease)
	if err == nil {
		err = stream.Send()
	}
	if err != nil {
		return 0, err
	}
	return stream.Recv()
}

func (k *keeper) leave() {
	if k.endStream != nil {
		k.endStream()
	}
	if k.lease == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), stopLimit)
	defer cancel()
	if err := k.store.Revoke(ctx, k.lease); err != nil && !errors.Is(err, registry.ErrLeaseNotFound) {
		k.log.Info("the agent's key is left to expire", "error", err)
	}
}
