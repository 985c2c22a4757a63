package pemfile_test

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/testkit/certs"
)

// join returns a file with the content of others, less some bytes at its end.
func join(t *testing.T, cut int, files ...string) string {
	var all []byte
	for _, name := range files {
		data, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, data...)
	}
	name := filepath.Join(t.TempDir(), "joined.pem")
	if err := os.WriteFile(name, all[:len(all)-cut], 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func TestFaultsOfAChainAreNamed(t *testing.T) {
	ca := certs.New(t, "ca")
	leaf := ca.Issue(t, "leaf", nil)
	for want, chain := range map[string]string{
		"must begin with the certificate of --tls-key": join(t, 0, ca.Cert, leaf.Cert),
		"is cut off":     join(t, 100, leaf.Cert, ca.Cert),
		"does not match": ca.Cert,
	} {
		if _, err := pemfile.Pair("--tls", chain, leaf.Key); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %q", err, want)
		}
	}
}

func TestOnlyAuthoritiesInUseExpire(t *testing.T) {
	expired := certs.Certificate{}.Issue(t, "expired", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
	valid := certs.New(t, "valid")
	for _, c := range []struct {
		bundle []string
		issuer certs.Certificate
		want   bool
	}{
		{[]string{expired.Cert, valid.Cert}, valid, false},
		{[]string{expired.Cert, valid.Cert}, expired, true},
		{[]string{expired.Cert}, valid, true},
	} {
		_, authorities, err := pemfile.Authorities("--tls-cacert", join(t, 0, c.bundle...))
		leaf := c.issuer.Issue(t, "leaf", nil)
		pair, errPair := pemfile.Pair("--tls", leaf.Cert, leaf.Key)
		if err != nil || errPair != nil {
			t.Fatal(err, errPair)
		}
		if got := pemfile.DescribeExpiry(pemfile.InUse(authorities, pemfile.Chain(pair)), time.Now()); strings.Contains(got, `"CN=expired" expired`) != c.want {
			t.Errorf("%d authorities, issuer %s: %q", len(authorities), c.issuer.Cert, got)
		}
	}
}
