package connect

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/base/libtext"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/base/safetext"
)

// profileChain returns the certificates of the command's profile, or nil.
func profileChain(c *cli.Command) []*x509.Certificate {
	if profile.Of(c) == nil {
		return nil
	}
	pair, err := pemfile.Pair("--etcd", c.String("etcd-cert"), c.String("etcd-key"))
	if err != nil { // the connection reports it
		return nil
	}
	return pemfile.Chain(pair)
}

// renewCommand names the cluster's directory if the command has it as --dir, or if the profile is in it.
func renewCommand(c *cli.Command) string {
	return "muster cluster renew --dir " + safetext.ShellWord(cmp.Or(c.String("dir"), clusterdir.Around(c.String("etcd-cert"), "DIR")))
}

// noticeExpiringProfile warns of a certificate that no daemon watches.
func noticeExpiringProfile(c *cli.Command) {
	chain := profileChain(c)
	what := pemfile.DescribeExpiry(chain, time.Now())
	if what == "" {
		return
	}
	advice := "get a new one from an administrator"
	switch subject := chain[0].Subject; {
	case !clusterdir.HasIssued(chain[0]):
	case subject.SerialNumber != "": // only the profiles of users have ids
		advice += ", who runs: muster profiles renew " + safetext.ShellWord(subject.CommonName) + " --profile DIR/admin.profile --dir DIR"
	default:
		advice = "renew it with: " + renewCommand(c)
	}
	output.Notice(c, "the profile's %s; %s", what, advice)
}

// explainExpiry names the one command that works without the daemons. The errors of gRPC have only the text of their cause.
func explainExpiry(c *cli.Command, err error) error {
	chain := profileChain(c)
	if len(chain) == 0 || !clusterdir.HasIssued(chain[0]) || !strings.Contains(err.Error(), libtext.OutOfDate) {
		return err
	}
	return fmt.Errorf("%w; if a node's certificate has expired, run: %s", err, renewCommand(c))
}

// handshakeLimit bounds the look at the certificate of a member of etcd.
const handshakeLimit = 2 * time.Second

// DescribeRefusedNodes names the members of etcd that run with a certificate which the command's CAs do not
// accept. The other nodes refuse it too, so they know only that its daemon is down.
func (cl *Client) DescribeRefusedNodes(ctx context.Context) []string {
	_, cas, err := pemfile.Authorities("--etcd-cacert", cl.login.CACert)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, CallLimit)
	defer cancel()
	list, err := cl.Store.Client().MemberList(ctx)
	if err != nil { // the status reports the daemon as down in any case
		return nil
	}
	texts := make([]string, len(list.Members))
	var asking sync.WaitGroup
	for i, m := range list.Members {
		asking.Go(func() {
			for _, peer := range m.PeerURLs {
				if err := checkPeerCertificate(ctx, peer, cas); err != nil {
					texts[i] = fmt.Sprintf("the node at %s runs, but its certificate is not accepted (%v): install its current folder", peer, err)
				}
			}
		})
	}
	asking.Wait()
	return slices.DeleteFunc(texts, func(text string) bool { return text == "" })
}

// checkPeerCertificate hangs up as soon as it has the certificate. It returns nil if it gets none.
func checkPeerCertificate(ctx context.Context, peer string, cas []*x509.Certificate) (verdict error) {
	u, err := url.Parse(peer)
	if err != nil || u.Scheme != "https" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeLimit)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", u.Host)
	if err != nil {
		return nil
	}
	defer conn.Close()
	_ = tls.Client(conn, &tls.Config{ServerName: u.Hostname(), InsecureSkipVerify: true, VerifyConnection: func(s tls.ConnectionState) error {
		_, verdict = pemfile.Issuer(s.PeerCertificates, cas, x509.ExtKeyUsageServerAuth)
		conn.Close() // before an alert is sent, which the member would log
		return net.ErrClosed
	}}).HandshakeContext(ctx)
	return verdict
}
