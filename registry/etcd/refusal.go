package etcd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"github.com/muster-io/muster/internal/base/libtext"
)

// describeRefusals says what to do if peers and this member refuse each other's certificates, or returns "".
// Such peers run and have their data, so the advice for absent ones, a recovery, would be wrong.
func describeRefusals(peers []peer) string {
	for _, p := range peers {
		alert, _ := errors.AsType[*net.OpError](p.err)
		distrust, _ := errors.AsType[*tls.CertificateVerificationError](p.err)
		invalid, _ := errors.AsType[x509.CertificateInvalidError](p.err)
		switch {
		case alert != nil && alert.Op == libtext.RemoteAlert:
			return fmt.Sprintf("the other nodes refuse this node's certificate (%s: %v): install its current folder, "+
				"or renew an expired certificate with muster cluster renew; if the folder is current, install theirs and restart them", p.url, alert)
		case distrust != nil && invalid.Cert != nil && invalid.Reason == x509.Expired:
			return fmt.Sprintf("the certificate of another node is out of date (%s: %v): check the clocks, or renew it with muster cluster renew", p.url, distrust)
		case distrust != nil:
			return fmt.Sprintf("this node refuses the certificate of another (%s: %v): install the current folder on both, and restart the one whose CAs have changed", p.url, distrust)
		}
	}
	return ""
}

// askForRefusals is describeRefusals for a member that waits for its cluster.
func (s *Server) askForRefusals(ctx context.Context) string {
	cfg := s.etcd.Config()
	if cfg.PeerTLSInfo.Empty() {
		return ""
	}
	peers, _ := askPeers(ctx, &cfg, s.otherPeerURLs(), peerLimit) // without answers, nothing is known of a refusal
	return describeRefusals(peers)
}
