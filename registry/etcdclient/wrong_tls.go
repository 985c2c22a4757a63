package etcdclient

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/libtext"
)

// tlsProbeLimit bounds each look at a port whose handshake has failed.
const tlsProbeLimit = 2 * time.Second

const tlsFlags = "--etcd-cacert, --etcd-cert and --etcd-key"

// tlsMismatch says how the client's TLS settings differ from what the port needs, after a connection
// has failed with err. It returns nil if they do not, or if that is unknown. gRPC's error does not
// tell: it is often only that the connection has ended.
func tlsMismatch(ctx context.Context, endpoint string, secrets *tls.Config, err error) error {
	scheme, address, _ := strings.Cut(endpoint, "://")
	if !failedAfterDial(err) || scheme != "http" && scheme != "https" {
		return nil
	}
	if scheme == "http" {
		// Nothing is sent, so it does not matter who answers.
		switch wantsCert, err := tryTLS(ctx, address, &tls.Config{InsecureSkipVerify: true}); {
		case wantsCert:
			return errors.New("this port uses TLS: it needs https://, " + tlsFlags + ", or a --profile")
		case err == nil:
			return errors.New("this port uses TLS: it needs https://, and --etcd-cacert unless the system trusts its certificate")
		}
		return nil
	}
	if secrets == nil {
		secrets = &tls.Config{}
	}
	wantsCert, err := tryTLS(ctx, address, secrets)
	_, distrusted := errors.AsType[*tls.CertificateVerificationError](err)
	alert, _ := errors.AsType[*net.OpError](err)
	rejected := alert != nil && alert.Op == libtext.RemoteAlert
	hasCert := secrets.GetClientCertificate != nil || len(secrets.Certificates) > 0
	switch {
	case err == nil:
	case distrusted:
		advice := "check that the profile or --etcd-cacert is a current one of this cluster, and the names and dates of that node's certificate"
		if hasExpired(err) {
			advice += "; muster cluster renew replaces an expired one"
		}
		return fmt.Errorf("its TLS certificate is not accepted: %w: %s", err, advice)
	case rejected && wantsCert && !hasCert:
		return errors.New("this port wants a TLS client certificate: it needs " + tlsFlags)
	case rejected && wantsCert:
		return fmt.Errorf("it refuses the TLS client certificate: %w: check --etcd-cert and its dates", err)
	case rejected:
		return fmt.Errorf("it refuses the TLS handshake: %w", err)
	case servesPlainHTTP(ctx, address):
		return errors.New("this port does not use TLS: it needs http://, without " + tlsFlags)
	}
	return nil
}

// hasExpired reads the text of a failed verification, because only the text tells of an expired CA, and
// only the text tells an expired certificate from one that is not valid yet.
func hasExpired(err error) bool {
	_, dates, _ := strings.Cut(err.Error(), libtext.OutOfDate)
	return strings.Contains(dates, libtext.PastItsEnd)
}

// tryTLS makes a handshake, and reports whether the server has asked for a certificate.
func tryTLS(ctx context.Context, address string, secrets *tls.Config) (wantsCert bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, tlsProbeLimit)
	defer cancel()
	config := secrets.Clone()
	config.NextProtos = []string{"h2"}
	config.GetClientCertificate = func(r *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		wantsCert = true
		if secrets.GetClientCertificate != nil {
			return secrets.GetClientCertificate(r)
		}
		return &tls.Certificate{}, nil
	}
	c, err := (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", address)
	if err != nil {
		return wantsCert, err
	}
	context.AfterFunc(ctx, func() { c.Close() })
	if wantsCert { // with TLS 1.3, the verdict on the certificate comes after the handshake
		_, err = c.Read(make([]byte, 1))
	}
	return wantsCert, err
}

// servesPlainHTTP reports whether the port tells etcd's version without TLS.
func servesPlainHTTP(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, tlsProbeLimit)
	defer cancel()
	c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return false
	}
	context.AfterFunc(ctx, func() { c.Close() })
	if _, err := io.WriteString(c, "GET /version HTTP/1.0\r\n\r\n"); err != nil {
		return false
	}
	line, _ := bufio.NewReader(c).ReadSlice('\n')
	return strings.HasPrefix(string(line), "HTTP/1.0 200")
}
