package broker

import (
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/internal/login"
)

// expiryMaxAge is for how long the certificates that were read for a report serve further ones.
const expiryMaxAge = 5 * time.Second

// expiries watches all certificates that a daemon has loaded. It is a prometheus.Collector.
type expiries struct {
	d    *Daemon
	desc *prometheus.Desc
	// The authorities of connections that the daemon makes are loaded only at its start.
	etcdCAs, kafkaCAs, zooKeeperCAs []*x509.Certificate

	mu      sync.Mutex
	at      time.Time
	byFlag  map[string][]*x509.Certificate
	trouble string
	unfit   string
	logins  error // why the files for Kafka or the old ZooKeeper are unusable
}

// watchExpiries ignores files that it cannot read, here and later. Their users report that.
func (d *Daemon) watchExpiries() {
	e := &expiries{d: d, byFlag: map[string][]*x509.Certificate{},
		desc: metric.Desc("tls_file_expiry_timestamp_seconds", "When the first of the certificates that a flag names expires, in Unix time.", "flag")}
	if d.cfg.Etcd.CACert != "" {
		_, e.etcdCAs, _ = pemfile.Authorities("--etcd-cacert", d.cfg.Etcd.CACert)
	}
	for flag, file := range map[string]string{"--etcd-viewer-cacert": d.cfg.EtcdViewerCACert, "--etcd-profile-cacert": d.cfg.EtcdProfileCACert} {
		if _, list, err := pemfile.Authorities(flag, file); err == nil {
			e.byFlag[flag] = pemfile.InUse(list, nil)
		}
	}
	e.kafkaCAs = login.Kafka(d.cfg.KafkaCredentials).Authorities()
	e.zooKeeperCAs = login.ZooKeeper(d.cfg.ZooKeeperCredentials).Authorities()
	d.expiries = e
	d.metrics.MustRegister(e)
}

// refresh needs the lock.
func (e *expiries) refresh() {
	if time.Since(e.at) < expiryMaxAge {
		return
	}
	cfg := &e.d.cfg
	note := func(prefix string, authorities, chain []*x509.Certificate) {
		if len(chain) > 0 {
			e.byFlag[prefix+"-cert"] = chain
		}
		if len(authorities) > 0 {
			e.byFlag[prefix+"-cacert"] = pemfile.InUse(authorities, chain)
		}
	}
	var etcdChain []*x509.Certificate
	if cfg.Etcd.Cert != "" {
		if pair, err := pemfile.Pair("--etcd", cfg.Etcd.Cert, cfg.Etcd.Key); err == nil {
			etcdChain = pemfile.Chain(pair)
		}
	}
	note("--etcd", e.etcdCAs, etcdChain)
	note("--kafka", e.kafkaCAs, login.Kafka(cfg.KafkaCredentials).Chain())
	note("--zookeeper", e.zooKeeperCAs, login.ZooKeeper(cfg.ZooKeeperCredentials).Chain())
	if c := e.d.certificates; c != nil {
		note("--tls", c.Authorities(), c.Chain())
		e.checkListeners(c.Chain())
	}

	_, errZooKeeper := login.ZooKeeper(cfg.ZooKeeperCredentials).Login()
	e.logins = errors.Join(login.Kafka(cfg.KafkaCredentials).Check(), errZooKeeper)
	e.at = time.Now()
	var troubles []string
	for _, flag := range slices.Sorted(maps.Keys(e.byFlag)) {
		if what := pemfile.DescribeExpiry(e.byFlag[flag], e.at); what != "" {
			troubles = append(troubles, flag+": "+what)
		}
	}
	before := e.trouble
	if e.trouble = strings.Join(troubles, "; "); e.trouble != "" && e.trouble != before {
		e.d.log.Warn("certificates need renewal", "which", e.trouble, "advice", "muster cluster renew writes new ones for the files of muster cluster init")
	}
}

// checkListeners needs the lock.
func (e *expiries) checkListeners(chain []*x509.Certificate) {
	before := e.unfit
	e.unfit = ""
	for _, l := range e.d.listeners {
		if err := login.CheckServer(chain, l.advertise.host); l.protocol.usesTLS() && err != nil {
			e.unfit = fmt.Sprintf("listener %s: %.300v", l.name, err)
		}
	}
	if e.unfit != "" && e.unfit != before {
		e.d.log.Warn("clients that check --tls-cert will refuse it", "reason", e.unfit)
	}
}

// describe names the certificates that have expired or soon will, and says why clients would refuse
// that of the listeners. Each may be "".
func (e *expiries) describe() (expiring, unfit string, logins error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.refresh()
	return e.trouble, e.unfit, e.logins
}

func (e *expiries) Describe(out chan<- *prometheus.Desc) { out <- e.desc }

func (e *expiries) Collect(out chan<- prometheus.Metric) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.refresh()
	for flag, list := range e.byFlag {
		out <- prometheus.MustNewConstMetric(e.desc, prometheus.GaugeValue, float64(pemfile.End(list).Unix()), flag)
	}
}

// certificateChecks returns what a renewed --tls-cert must pass.
func (d *Daemon) certificateChecks() (checks []pemfile.Check) {
	for _, l := range d.listeners {
		if l.protocol.usesTLS() {
			checks = append(checks, func(chain []*x509.Certificate) error { return login.CheckServer(chain, l.advertise.host) })
		}
	}
	// Only for a file that etcd uses too is it known which CA the clients trust.
	if _, cas, err := pemfile.Authorities("--etcd-cacert", d.cfg.Etcd.CACert); err == nil && d.cfg.TLSCert == d.cfg.Etcd.Cert {
		checks = append(checks, pemfile.IssuedBy(cas, x509.ExtKeyUsageServerAuth))
	}
	return checks
}

// reportCertificates fills in the fields of r about TLS.
func (d *Daemon) reportCertificates(r *checkup.Report) {
	var unusable, logins error
	r.Certificates, r.UnfitCertificate, logins = d.expiries.describe()
	if d.server != nil {
		state := d.server.TLSState()
		r.Trust, unusable = state.Trust, state.Unusable
		r.Certificates = strings.Trim(r.Certificates+"; "+state.Expiring, "; ")
	} else if d.client != nil {
		r.ExternalEtcd, unusable = true, d.client.TLSError()
	}
	toldAlready := unusable != nil && d.cfg.TLSCert == d.cfg.Etcd.Cert
	if d.certificates != nil && !toldAlready {
		unusable = errors.Join(unusable, d.certificates.Err())
	}
	if unusable = errors.Join(unusable, logins); unusable != nil {
		r.UnusableFiles = strings.ReplaceAll(unusable.Error(), "\n", "; ")
	}
}
