package inspect

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/monitor/contain"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A certificate is expiring in the last quarter of its life, but for a month at most. Automatic
// issuers renew when a third is left, so a short-lived certificate is no finding while they work.
const (
	expiringShare = 4
	maxExpiring   = 30 * 24 * time.Hour
)

// askCertificates describes the expiring certificate of each broker that has one.
func askCertificates(ctx context.Context, d groupapi.Dialer, alive map[int32]registry.BrokerRecord) map[int32]string {
	expiring := map[int32]string{}
	var mu sync.Mutex
	var work contain.Group
	slots := make(chan struct{}, askedAtOnce)
	for id, rec := range alive {
		slots <- struct{}{}
		work.Go(func() {
			defer func() { <-slots }()
			what := describeExpiry(fetchChain(ctx, d, rec.Listeners.All()), time.Now())
			mu.Lock()
			defer mu.Unlock()
			expiring[id] = what
		})
	}
	work.Wait()
	return expiring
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

// describeExpiry describes the expiring certificate that ends first, or returns "".
func describeExpiry(chain []*x509.Certificate, now time.Time) string {
	for _, cert := range slices.SortedFunc(slices.Values(chain), func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }) {
		end := cert.NotAfter.UTC().Format(time.RFC3339)
		switch left := cert.NotAfter.Sub(now); {
		case left < 0:
			return fmt.Sprintf("certificate %.100q expired at %s", cert.Subject, end)
		case left < min(maxExpiring, cert.NotAfter.Sub(cert.NotBefore)/expiringShare):
			return fmt.Sprintf("certificate %.100q expires at %s", cert.Subject, end)
		}
	}
	return ""
}

func (c *checker) checkCertificates() {
	for id, b := range c.brokers {
		if what := c.probes.expiring[id]; what != "" {
			c.find(CodeCertificateExpiring, b.kv, fmt.Sprintf("daemon %d: %s", id, what))
		}
	}
}
