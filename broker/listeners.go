package broker

import (
	"context"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/guard"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/registry"
)

// A listener is a port for Kafka clients.
type listener struct {
	name              string // in capitals; empty for --listen
	protocol          protocol
	listen, advertise address
	socket            net.Listener
}

type listeners []*listener

func (all listeners) named(name string) *listener {
	for _, l := range all {
		if strings.EqualFold(l.name, name) {
			return l
		}
	}
	return nil
}

func (all listeners) any(has func(protocol) bool) bool {
	return slices.ContainsFunc(all, func(l *listener) bool { return has(l.protocol) })
}

// label names the listener in logs and metrics. No --listener has a name in small letters.
func (l *listener) label() string {
	if l.name == "" {
		return "listen"
	}
	return l.name
}

// ListenerAddress returns the advertised address of a listener of Config.Listeners, or "".
func (d *Daemon) ListenerAddress(name string) string {
	if l := d.listeners.named(name); l != nil {
		return JoinAddress(l.advertise.host, l.advertise.port)
	}
	return ""
}

// listen takes all ports, and reads the certificates.
func (d *Daemon) listen(listen, advertise address) error {
	first := &listener{listen: listen, advertise: advertise}
	if err := d.bind("--listen", first); err != nil {
		return err
	}
	d.listener, d.advertise = first.socket, first.advertise
	d.listeners, _ = d.cfg.parseListeners() // checked before
	for _, l := range d.listeners {
		if err := d.bind("--listener "+l.name, l); err != nil {
			return err
		}
	}
	if cfg := &d.cfg; d.listeners.any(protocol.usesTLS) || cfg.HTTPTLS {
		d.certificates = &guard.Certificates{Cert: cfg.TLSCert, Key: cfg.TLSKey, CACert: cfg.TLSCACert, EtcdCACert: cfg.Etcd.CACert, Logger: d.log}
		d.certificates.Checks = d.certificateChecks()
		if err := d.certificates.Load(); err != nil {
			return err
		}
		d.work.Go(func() { d.certificates.Run(d.ctx) })
	}
	return d.listenZooKeeper()
}

func (d *Daemon) bind(flag string, l *listener) (err error) {
	l.socket, err = d.openListener(flag, l.listen.host, l.listen.port)
	if err != nil {
		return err
	}
	if l.advertise.port == 0 {
		l.advertise.port = int32(l.socket.Addr().(*net.TCPAddr).Port)
	}
	d.undo = append(d.undo, func() error { return closeListener(l.socket) })
	return d.checkOpening(flag, l)
}

// allListeners returns --listen, and then the others.
func (d *Daemon) allListeners() listeners {
	return append(listeners{{protocol: protocolPlain, advertise: d.advertise, socket: d.listener}}, d.listeners...)
}

// listenerLists returns the addresses of --listen, each followed by those of the other listeners in
// Kafka's syntax.
func (d *Daemon) listenerLists() (listen, advertise string) {
	listen, advertise = d.listener.Addr().String(), d.Address()
	for _, l := range d.listeners {
		listen += "," + l.name + "://" + l.socket.Addr().String()
		advertise += "," + l.name + "://" + d.ListenerAddress(l.name)
	}
	return listen, advertise
}

// brokerRecord returns what the daemon's record says about its ports.
func (d *Daemon) brokerRecord() registry.BrokerRecord {
	rec := registry.BrokerRecord{Keyed: d.cfg.keyed(), Inner: d.innerAddress(), ZooKeeperFrom: d.cfg.ZooKeeperFrom != ""}
	if d.cfg.checksACLs() {
		rec.ACLs = d.cfg.ACLs
	}
	all := registry.Listeners{}
	for _, l := range d.listeners {
		all[l.name] = registry.Listener{Protocol: string(l.protocol), Host: l.advertise.host, Port: l.advertise.port}
		rec.Listeners = &all
	}
	return rec
}

// self returns the daemon as clients see it.
func (d *Daemon) self() api.Broker {
	return api.Broker{ID: d.cfg.ID, Host: d.advertise.host, Port: d.advertise.port, Listeners: d.brokerRecord().Listeners}
}

func (d *Daemon) assembleGuard() {
	cfg := &d.cfg
	d.guard = guard.New(guard.Options{Mode: cfg.ACLs, Store: d.store, Root: cfg.Root, Stall: cfg.SessionTimeout / 2, Metrics: d.metrics, Logger: d.log})
	d.watchExpiries()
	if d.certificates != nil {
		metric.GaugeFunc(d.metrics, "tls_certificate_expiry_timestamp_seconds", "When the certificate of the TLS listeners expires, in Unix time.", d.certificates.Expiry)
	}
}

// openGuard loads users and ACLs if the daemon needs them. It runs before the registration, so that
// the cluster key exists when a record says that it is accepted.
func (d *Daemon) openGuard(ctx context.Context) error {
	if !d.cfg.keyed() && !d.hasLogins() {
		return nil
	}
	d.undo = append(d.undo, d.guard.Close)
	return d.retryStep(ctx, d.guard.Open)
}

func (d *Daemon) hasLogins() bool { return d.cfg.HTTPLogin || d.listeners.any(protocol.authenticates) }

// accessEditor returns nil if the daemon has loaded the users only for viewers and profiles.
func (d *Daemon) accessEditor() *access.Editor {
	if !d.cfg.restrictsClients() && !d.hasLogins() {
		return nil
	}
	return d.guard.Editor()
}

// endpoint returns how the clients of a listener log in, or nil if the daemon has no such settings.
func (d *Daemon) endpoint(l *listener) *wire.Endpoint {
	cfg := &d.cfg
	if !cfg.keyed() && len(d.listeners) == 0 {
		return nil
	}
	e := &wire.Endpoint{Name: l.name, Users: d.guard.Table(), ClusterKey: l.name == "" && cfg.keyed(), OnLogin: d.guard.OnLogin(l.label()),
		Viewers: true, SASL: l.protocol.usesSASL(), InsecurePlain: cfg.Insecure, SessionLifetime: cfg.ConnectionsMaxReauth}
	if !l.protocol.authenticates() {
		e.Allow = cfg.ListenAllow
	}
	if l.protocol.isMutual() {
		e.TLS = d.certificates.Mutual
	} else if l.protocol.usesTLS() {
		e.TLS = d.certificates.Server
	}
	e.Misdirected = func(client access.Client, serverName string) bool {
		wanted, found := d.otherDaemonAt(serverName)
		if found {
			d.guard.LogMisdirected(l.label(), client, serverName, wanted)
		}
		return found
	}
	return e
}

// otherDaemonAt returns a daemon that advertises host, unless this one does too. Daemons that are down
// count, because their addresses are the ones that others get.
func (d *Daemon) otherDaemonAt(host string) (id int32, found bool) {
	if slices.ContainsFunc(d.allListeners(), func(l *listener) bool { return daemons.SameHost(l.advertise.host, host) }) {
		return 0, false
	}
	root := d.cfg.Root
	expected := daemons.Parse(root, d.view.Snapshot().WithPrefix(root.Brokers(), daemons.Prefix(root)), nil).Expected
	for _, id := range slices.Sorted(maps.Keys(expected)) {
		if id != d.cfg.ID && expected[id].Advertises(host) {
			return id, true
		}
	}
	return 0, false
}

// logListeners names the listeners, and warns of settings that protect less than they seem to.
func (d *Daemon) logListeners() {
	cfg := &d.cfg
	for _, l := range d.allListeners() {
		if l.name != "" {
			d.log.Info("serving Kafka clients", "listener", l.name, "protocol", string(l.protocol), "advertise", d.ListenerAddress(l.name))
		}
		if d.admitsNetwork(l) && cfg.ACLs != access.ModeEnforce {
			d.log.Warn("Kafka port is open beyond loopback, and whoever reaches it can read, write and delete everything; set --listen-allow or --acls enforce",
				"listen", l.socket.Addr().String())
		}
	}
	if cfg.ACLs == access.ModeEnforce && d.http != nil && !monitor.IsLoopback(d.http) && !cfg.HTTPLogin {
		d.log.Warn("--http is open beyond loopback, and shows the names of groups and topics regardless of ACLs", "listen", d.HTTPAddress())
	}
	for _, conflict := range cfg.conflicts() {
		d.log.Warn("settings cannot work together", "conflict", conflict)
	}
	if d.certificates == nil && cfg.TLSCert+cfg.TLSKey != "" {
		d.log.Warn("--tls-cert and --tls-key have no effect without an SSL, MTLS or SASL_SSL listener, or --http-tls")
	}
	if cfg.TLSCACert != "" && !d.listeners.any(protocol.isMutual) {
		d.log.Warn("--tls-cacert has no effect without an MTLS listener")
	}
}
