package doctor

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// askCertificates returns what is wrong with the certificates of each broker.
func askCertificates(ctx context.Context, alive map[int32]registry.BrokerRecord, q Questions) map[int32]checkup.Report {
	reports := map[int32]checkup.Report{}
	var mu sync.Mutex
	ids := slices.Collect(maps.Keys(alive))
	contain.Each(len(ids), askedAtOnce, func(i int) {
		id, rec := ids[i], alive[ids[i]]
		report, err := askCheckup(ctx, q.dialer, id, rec)
		q.timeouts.note("certificates", err)
		if err != nil { // a tool that may not ask can still shake hands
			report.Certificates = pemfile.DescribeExpiry(fetchChain(ctx, q.dialer, rec.Listeners.All()), time.Now())
		}
		mu.Lock()
		defer mu.Unlock()
		reports[id] = report
	})
	return reports
}

// askCheckup returns what a daemon says of itself.
func askCheckup(ctx context.Context, d groupapi.Dialer, id int32, rec registry.BrokerRecord) (checkup.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, answerLimit)
	defer cancel()
	return checkup.AskOnce(ctx, d, id, rec)
}

// fetchChain returns the certificates of the first TLS listener that answers; they all share them.
// If none does, that is no finding: their addresses may be meant for another network.
func fetchChain(ctx context.Context, d groupapi.Dialer, listeners registry.Listeners) (chain []*x509.Certificate) {
	for _, name := range slices.Sorted(maps.Keys(listeners)) {
		if l := listeners[name]; chain == nil && slices.Contains([]string{"SSL", "SASL_SSL", "MTLS"}, l.Protocol) {
			chain = beginHandshake(ctx, d, l)
		}
	}
	return chain
}

// beginHandshake hangs up as soon as it has the listener's certificates. It therefore needs no
// credentials, and the daemon counts no failed login.
func beginHandshake(ctx context.Context, d groupapi.Dialer, l registry.Listener) (chain []*x509.Certificate) {
	ctx, cancel := context.WithTimeout(ctx, answerLimit)
	defer cancel()
	withoutKey := groupapi.Dialer{Dial: d.Dial, Redirects: d.Redirects}
	conn, err := withoutKey.DialContext(ctx, "tcp", net.JoinHostPort(l.Host, fmt.Sprint(l.Port)))
	if err != nil {
		return nil
	}
	defer conn.Close()
	_ = tls.Client(conn, &tls.Config{ServerName: l.Host, InsecureSkipVerify: true, VerifyConnection: func(s tls.ConnectionState) error {
		chain = s.PeerCertificates
		conn.Close() // before an alert is sent
		return net.ErrClosed
	}}).HandshakeContext(ctx)
	return chain
}

func (c *checker) checkCertificates() {
	c.compareCAs()
	for id, b := range c.brokers {
		for _, what := range c.probes.certificates[id].Conflicts {
			c.find(CodeSettingsConflict, b.kv, fmt.Sprintf("daemon %d: %s", id, what))
		}
		if why := c.probes.certificates[id].Backup; why != "" {
			c.find(CodeBackupFailing, b.kv, fmt.Sprintf("daemon %d cannot back up the registry: %s", id, why))
		}
		if what := c.probes.certificates[id].UnusableFiles; what != "" {
			c.find(CodeTLSFileUnused, b.kv, fmt.Sprintf("daemon %d: %s", id, what))
		}
		if what := c.probes.certificates[id].UnfitCertificate; what != "" {
			c.find(CodeCertificateUnfit, b.kv, fmt.Sprintf("daemon %d: %s", id, what))
		}
		if what := c.probes.certificates[id].Certificates; what != "" {
			c.find(CodeCertificateExpiring, b.kv, fmt.Sprintf("daemon %d: %s", id, what))
		}
	}
}

func (m *model) noteRotation(p registry.Location, kv registry.KV) {
	what := "a rotation of the CAs has not finished"
	if r := new(daemons.Rotation); json.Unmarshal(kv.Value, r) == nil { // the next run replaces a damaged record
		what = fmt.Sprintf("a rotation of the CAs is at stage %d of 5", r.Stage)
	}
	m.note(CodeRotationUnfinished, p, kv, what)
}

// compareCAs skips the daemons that do not tell theirs.
func (c *checker) compareCAs() {
	trust := func(id int32) pemfile.Trust { return c.probes.certificates[id].Trust }
	ids := slices.DeleteFunc(slices.Sorted(maps.Keys(c.brokers)), func(id int32) bool { return trust(id).Cluster == "" })
	for _, id := range ids {
		if t := trust(id); strings.Contains(t.Cluster, " ") && strings.Contains(t.Viewers, " ") {
			c.find(CodeOldCATrusted, c.brokers[id].kv, fmt.Sprintf("daemon %d trusts both the old CAs and the new ones", id))
		}
		var flag string
		switch first, own := trust(ids[0]), trust(id); {
		case first.Cluster != own.Cluster:
			flag = "--etcd-cacert"
		case first.Viewers != own.Viewers:
			flag = "--etcd-viewer-cacert"
		case first.Profiles != own.Profiles:
			flag = "--etcd-profile-cacert"
		default:
			continue
		}
		c.find(CodeCAsDiffer, c.brokers[id].kv, fmt.Sprintf("daemons %d and %d have loaded different CAs for %s", ids[0], id, flag))
	}
}
