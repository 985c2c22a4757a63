package membership

import (
	"context"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// notices holds the connections through which a daemon or an agent on this host notices the death of the
// process. The members of a View share one, unless they differ in which descendants count.
type notices struct {
	mu        sync.Mutex
	clusterID string                                 // empty until it has been read
	clients   map[deathwatch.Tree]*deathwatch.Client // the zero Tree is the key of the process alone
}

// findTree returns the processes whose end proves that the member's work has ended, or nil if the
// member's own process is enough. Only Config.Watched promises that, because any work may start a child.
func (m *Membership) findTree() *deathwatch.Tree {
	if w, ok := m.work.(ParentWork); ok && w.Tree() != nil {
		return w.Tree()
	}
	if m.cfg.Watched {
		return nil
	}
	return deathwatch.FindTree()
}

// watcher returns the member's client, and creates it on first use. It returns nil if nobody could see
// the end of the member's work, or if the registry has no cluster id, and so no daemon.
func (v *View) watcher(ctx context.Context, m *Membership) *deathwatch.Client {
	id := v.clusterID(ctx, m)
	if id == "" {
		return nil
	}
	tree := m.findTree()
	if tree != nil && !tree.Provable() {
		m.log.Info("no daemon or agent can watch this process: it is not the first of a pid namespace, and finds no control group of cgroup version 2")
		return nil
	}
	var key deathwatch.Tree
	if tree != nil {
		key = *tree
	}
	n := &v.notices
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.clients == nil {
		n.clients = map[deathwatch.Tree]*deathwatch.Client{}
	}
	if n.clients[key] == nil {
		n.clients[key] = deathwatch.Ask(deathwatch.ClientOptions{ClusterID: id, Tree: tree, Logger: m.log})
	}
	return n.clients[key]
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

// learnCluster takes an id that a member has read, unless one is known. It may be empty.
func (n *notices) learnCluster(id string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.clusterID == "" {
		n.clusterID = id
	}
}

func (n *notices) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.clients {
		c.Close()
	}
}

// brokersKnown passes the ids of the live daemons to the deathwatch client.
func (m *Membership) brokersKnown(keys registry.Snapshot) {
	if m.deathwatch == nil {
		return
	}
	var ids []int32
	for kv := range keys.All(ViewBrokers) {
		if id, _, err := m.cfg.Root.ParseBroker(kv); err == nil {
			ids = append(ids, id)
		}
	}
	m.deathwatch.Brokers(ids)
	// What looks like a restore may be a new cluster. That has its id once a daemon has registered.
	if keys.Restores != m.identified && len(ids) > 0 {
		m.identified = keys.Restores
		n := &m.seat.notices
		m.tasks.Go(func() { n.followCluster(m) })
	}
}

// followCluster reads the cluster id again, and passes it to the clients.
func (n *notices) followCluster(m *Membership) {
	for backoff := (pause.Backoff{Min: time.Second, Max: m.cfg.ComplaintPause}); ; {
		ctx, cancel := context.WithTimeout(m.ctx, m.patience())
		kv, _, err := registry.GetKey(ctx, m.store, m.cfg.Root.ClusterID())
		cancel()
		if kv != nil {
			n.setCluster(string(kv.Value))
		}
		if err == nil || m.ctx.Err() != nil {
			return
		}
		m.log.Warn("cannot read the cluster id after a restore, so this process may be unwatched; trying again", "error", err)
		if !backoff.Wait(m.ctx) {
			return
		}
	}
}

func (n *notices) setCluster(id string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.clusterID = id
	for _, c := range n.clients {
		c.SetCluster(id)
	}
}

// noticeOf returns what a registration says of its secret, or "" if no daemon watches the process.
func (m *Membership) noticeOf(secret deathwatch.Secret) string {
	if m.deathwatch == nil {
		return ""
	}
	return secret.Notice()
}

// watchMe asks the daemon to watch a newly registered session.
func (m *Membership) watchMe(s *registry.Session, reg registry.Registration, secret deathwatch.Secret) {
	if m.deathwatch != nil {
		m.deathwatch.Add(s.Lease(), reg.Key, secret)
	}
}

// watchNoMore stops the watch on a session that has ended or is about to end.
func (m *Membership) watchNoMore(s *registry.Session) {
	if m.deathwatch != nil {
		m.deathwatch.Remove(s.Lease())
	}
}
