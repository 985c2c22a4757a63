//go:build linux

package deploy

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// The daemons' logs tell the clients apart by these addresses of the tests' host.
const (
	legacyAddress = "10.1.0.1" // in the network of the page's user
	appsAddress   = "10.2.0.1"
	readerAddress = "10.90.2.1" // of the page's own commands, and of strangers
)

// A secureWalk is a reader of the guide, and the applications of its cluster.
type secureWalk struct {
	*traffic
	reader  *reader
	unread  []*chapter
	secrets string // the page's directory
	ca      string // the file of the listeners' CA, in that directory
}

func newSecureWalk(t *testing.T, page, secrets, ca string) *secureWalk {
	need(t, "ip", "kcat", "openssl", "curl", "/lib/systemd/systemd")
	checkout, bin := t.TempDir(), t.TempDir()
	run(t, time.Minute, "ln", "-s", filepath.Join(in.Repo, "deploy"), checkout)
	run(t, time.Minute, "cp", in.Muster, checkout)
	run(t, time.Minute, "cp", "testdata/scp", bin)
	w := &secureWalk{newTraffic(t), newReader(t, checkout, bin), onPage(t, page), filepath.Join(checkout, secrets), ca}
	// The machines route these networks through the host.
	for _, address := range []string{legacyAddress, appsAddress} {
		newNetwork(t, netip.MustParsePrefix(address+"/24"))
	}
	return w
}

// next returns the blocks of the next chapter, so that none is left out.
func (w *secureWalk) next(title string) []*block {
	w.t.Helper()
	c := titled(w.t, w.unread[:1], title)
	w.unread = w.unread[1:]
	return c.blocks
}

// step runs blocks, and requires that all applications go on and have missed nothing.
func (w *secureWalk) step(blocks ...*block) {
	w.t.Helper()
	w.reader.follow(blocks...)
	w.flows(func() string { return w.read(w.reader.homes, "node1/shop.out") })
}

func (w *secureWalk) read(path ...string) string {
	w.t.Helper()
	data, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		w.t.Fatal(err)
	}
	return string(data)
}

func dialerAt(address string) *net.Dialer {
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(address)}, Timeout: patience}
}

func plainClient(address string) []kgo.Opt {
	return []kgo.Opt{kgo.SeedBrokers("node1:9092", "node2:9092", "node3:9092"), kgo.Dialer(dialerAt(address).DialContext)}
}

func (w *secureWalk) tlsDialer(address string) *tls.Dialer {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(w.read(w.secrets, w.ca)))
	return &tls.Dialer{NetDialer: dialerAt(address), Config: &tls.Config{RootCAs: roots}}
}

func (w *secureWalk) userClient(user string) []kgo.Opt {
	auth := scram.Auth{User: user, Pass: strings.TrimSpace(w.read(w.secrets, user+".password"))}
	return []kgo.Opt{kgo.SeedBrokers("node1:9093", "node2:9093", "node3:9093"), kgo.Dialer(w.tlsDialer(appsAddress).DialContext), kgo.SASL(auth.AsSha512Mechanism())}
}

// grep returns the matching lines of a command's output on all machines.
func (w *secureWalk) grep(pattern string, argv ...string) (lines []string) {
	for _, name := range machineNames {
		out := w.reader.shells[name].at.exec(w.t, argv...)
		lines = append(lines, regexp.MustCompile(`(?m)^.*(`+pattern+`).*$`).FindAllString(out, -1)...)
	}
	return lines
}

// checkNobodyRefused requires that the logs have only the reader's attempts. Clients retry some
// refusals without telling their application.
func (w *secureWalk) checkNobodyRefused() {
	w.t.Helper()
	lines := w.grep(`request denied|login failed`, "journalctl", "--no-pager", "-u", "muster")
	if len(lines) == 0 {
		w.t.Error("the logs lack the refusals of the stranger")
	}
	for _, line := range lines {
		if !strings.Contains(line, " address="+readerAddress+" ") {
			w.t.Errorf("refused: %s", line)
		}
	}
}
