package pemfile

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"time"
)

// A certificate is expiring in the last quarter of its life, but for a month at most. Automatic
// issuers renew when a third is left, so a short-lived certificate is not reported while they work.
const (
	expiringShare = 4
	maxExpiring   = 30 * 24 * time.Hour
)

func byEnd(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// Chain returns the certificates of a pair.
func Chain(pair *tls.Certificate) (chain []*x509.Certificate) {
	for _, der := range pair.Certificate {
		if cert, err := x509.ParseCertificate(der); err == nil {
			chain = append(chain, cert)
		}
	}
	return chain
}

// InUse returns the authorities whose end would matter: those that have issued a certificate of chain,
// and the one that lasts longest. A bundle may have others that are long expired.
func InUse(authorities, chain []*x509.Certificate) (used []*x509.Certificate) {
	sorted := slices.SortedFunc(slices.Values(authorities), byEnd)
	slices.Reverse(sorted) // of a renewed authority, the newer certificate counts
	for _, cert := range chain {
		if i := slices.IndexFunc(sorted, func(a *x509.Certificate) bool { return cert.CheckSignatureFrom(a) == nil }); i >= 0 {
			used = append(used, sorted[i])
		}
	}
	return append(used, sorted[:min(1, len(sorted))]...)
}

// End returns when the first of some certificates expires. There must be one.
func End(list []*x509.Certificate) time.Time { return slices.MinFunc(list, byEnd).NotAfter }

// DescribeExpiry describes the expiring certificate that ends first, or returns "".
func DescribeExpiry(list []*x509.Certificate, now time.Time) string {
	for _, cert := range slices.SortedFunc(slices.Values(list), byEnd) {
		if what := DescribeEnd(cert.NotBefore, cert.NotAfter, now); what != "" {
			return fmt.Sprintf("certificate %.100q %s", cert.Subject, what)
		}
	}
	return ""
}

// DescribeEnd says when a life ends if it is expiring, or returns "".
func DescribeEnd(from, until, now time.Time) string {
	switch left := until.Sub(now); {
	case left < 0:
		return "expired at " + until.UTC().Format(time.RFC3339)
	case left < min(maxExpiring, until.Sub(from)/expiringShare):
		return "expires at " + until.UTC().Format(time.RFC3339)
	}
	return ""
}

// Trust says which CAs an embedded etcd has loaded, as Fingerprints. It is zero without TLS.
type Trust struct {
	Cluster  string `json:"cluster,omitempty"`
	Viewers  string `json:"viewers,omitempty"`
	Profiles string `json:"profiles,omitempty"`
	Issuer   string `json:"issuer,omitempty"` // of its own certificate
	// Outdated names some clients with a session whose CA is not the first of its file.
	Outdated string `json:"outdated,omitempty"`
}
