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
