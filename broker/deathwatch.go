package broker

import (
	"fmt"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/agent"
	"github.com/muster-io/muster/internal/agent/deathwatch"
)

// assembleAgents creates the part that serves the agents of other hosts.
func (d *Daemon) assembleAgents() {
	if d.noDeathwatch {
		return
	}
	cfg := &d.cfg
	// A daemon without a vote calls the cluster's own etcd external, but has the CAs of its profiles.
	external := len(cfg.Etcd.Endpoints) > 0 && cfg.EtcdViewerCACert+cfg.EtcdProfileCACert == ""
	d.agents = agent.NewDesk(agent.DeskOptions{Root: cfg.Root, NeedsProfile: cfg.keyed() && !external, CheckSession: d.registration.CheckSession, Logger: d.log})
	metric.GaugeFunc(d.metrics, "vigil_agents", "Agents that are connected to this daemon.", d.agents.Count)
}

// serveDeathwatch watches the consumers on this host, and revokes the lease of one whose
// process has ended.
func (d *Daemon) serveDeathwatch() error {
	if d.noDeathwatch {
		return nil
	}
	_, _, watched := shareOpenFiles(openFileLimit())
	s, err := deathwatch.Serve(deathwatch.ServerOptions{Store: d.shortcut(), Root: d.cfg.Root, ClusterID: d.dir.ClusterID(), Broker: d.cfg.ID,
		Path: d.cfg.LocalSocket, MaxConnections: watched, Hooks: d.metrics.DeathwatchHooks(), Logger: d.log})
	if err != nil {
		return fmt.Errorf("%w (--local-socket)", err)
	}
	metric.GaugeFunc(d.metrics, "vigil_processes", "Processes on this node that the daemon watches.", s.Connections)
	metric.GaugeFunc(d.metrics, "vigil_sessions", "Sessions of the processes that the daemon watches.", s.Sessions)
	d.deathwatch = s
	d.agents.Open(s, d.dir.ClusterID())
	d.undo = append(d.undo, s.Close)
	return nil
}
