package membership

import (
	"context"
	"sync"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/vigil"
)

// notices holds the connection through which a daemon on this host notices the death of the
// process. All members of a View share it.
type notices struct {
	mu        sync.Mutex
	clusterID string        // empty until it has been read
	client    *vigil.Client // nil until a member asks for it and the cluster has an id
}

// watcher returns the shared client, and creates it on first use. It returns nil if the
// registry has no cluster id, and so no daemon. The member's death is then noticed only when
// its lease expires.
func (v *View) watcher(ctx context.Context, m *Membership) *vigil.Client {
	id := v.clusterID(ctx, m)
	if id == "" {
		return nil
	}
	n := &v.notices
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.client == nil {
		n.client = vigil.Ask(vigil.ClientOptions{ClusterID: id, Logger: m.log})
	}
	return n.client
}

// clusterID returns the registry's id, or "" if it has none. A member that no daemon watches reads it too,
// because the store learns it from that read, and then recognizes the registry after a restore.
func (v *View) clusterID(ctx context.Context, m *Membership) string {
	n := &v.notices
	n.mu.Lock()
	id := n.clusterID
	n.mu.Unlock()
	if id != "" {
		return id
	}
	// Read without holding mu, or the View's other members would wait for the registry too.
	ctx, cancel := context.WithTimeout(ctx, m.patience())
	defer cancel()
	kv, _, err := registry.GetKey(ctx, m.store, v.root.ClusterID())
	if err != nil || kv == nil {
		m.log.Debug("no daemon watches this process: the cluster has no id", "error", err)
		return ""
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.clusterID = string(kv.Value)
	return n.clusterID
}

func (n *notices) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.client != nil {
		n.client.Close()
	}
}

// brokersKnown passes the ids of the live daemons to the vigil client.
func (m *Membership) brokersKnown(keys registry.Snapshot) {
	if m.vigil == nil {
		return
	}
	var ids []int32
	for kv := range keys.All(ViewBrokers) {
		if id, _, err := m.cfg.Root.ParseBroker(kv); err == nil {
			ids = append(ids, id)
		}
	}
	m.vigil.Brokers(ids)
}

// noticeOf returns what a registration says of its secret, or "" if no daemon watches the process.
func (m *Membership) noticeOf(secret vigil.Secret) string {
	if m.vigil == nil {
		return ""
	}
	return secret.Notice()
}

// watchMe asks the daemon to watch a newly registered session.
func (m *Membership) watchMe(s *registry.Session, reg registry.Registration, secret vigil.Secret) {
	if m.vigil != nil {
		m.vigil.Add(s.Lease(), reg.Key, secret)
	}
}

// watchNoMore stops the watch on a session that has ended or is about to end.
func (m *Membership) watchNoMore(s *registry.Session) {
	if m.vigil != nil {
		m.vigil.Remove(s.Lease())
	}
}
