package broker

import (
	"fmt"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/vigil"
)

// serveVigil watches the consumers on this host, and revokes the lease of one whose
// process has ended.
func (d *Daemon) serveVigil() error {
	if d.noVigil {
		return nil
	}
	_, _, watched := shareOpenFiles(openFileLimit())
	s, err := vigil.Serve(vigil.ServerOptions{Store: d.store, Root: d.cfg.Root, ClusterID: d.dir.ClusterID(), Broker: d.cfg.ID,
		Path: d.cfg.LocalSocket, MaxConnections: watched, Hooks: d.metrics.VigilHooks(), Logger: d.log})
	if err != nil {
		return fmt.Errorf("%w (--local-socket)", err)
	}
	metric.GaugeFunc(d.metrics, "vigil_processes", "Processes on this node that the daemon watches.", s.Connections)
	metric.GaugeFunc(d.metrics, "vigil_sessions", "Sessions of the processes that the daemon watches.", s.Sessions)
	d.undo = append(d.undo, s.Close)
	return nil
}
