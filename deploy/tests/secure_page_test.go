//go:build linux

package deploy

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// The daemons' logs tell the clients apart by these addresses of the tests' host.
const (
	legacyAddress = "10.1.0.1" // in the network of the page's user
	appsAddress   = "10.2.0.1"
	readerAddress = "10.90.2.1" // of the page's own commands, and of strangers
)

// TestReleasedGuides follows the guides of 07b6245b on the three machines. Meanwhile a producer, a producer with the
// requests of Kafka 0.8, two members of a Kafka group and the deployment's own consumer keep running.
func TestReleasedGuides(t *testing.T) {
	soakOnly(t, "boots three machines and restarts each daemon five times")
	w := newSecureWalk(t, releasedPage, "secrets", "listener-ca.pem")
	setup := w.next(threeMachines)
	first := slices.IndexFunc(setup, func(b *block) bool { return strings.Contains(b.text, "systemctl enable") })
	w.reader.follow(slices.Insert(setup, first, script("each", stayOpen))...)
	w.produce("legacy", append(plainClient(legacyAddress), kgo.MaxVersions(kversion.V0_8_2()), kgo.DisableIdempotentWrite(),
		kgo.ProducerBatchCompression(kgo.NoCompression())))
	stopCheckout := w.produce("checkout", plainClient(appsAddress))
	members := []func(){w.consume(plainClient(appsAddress)), w.consume(plainClient(appsAddress))}
	moveMembers := func(opts []kgo.Opt) {
		for i, stop := range members {
			stop()
			members[i] = w.consume(opts)
			w.step()
		}
	}

	certificates := w.next("1. Make certificates")
	w.step(certificates...)
	w.step(w.next("2. Add a listener")...)
	w.step(w.next("3. Create users")...)
	stopCheckout()
	stopCheckout = w.produce("checkout", w.userClient("checkout"))
	moveMembers(w.userClient("billing"))
	w.step(w.next("4. Move the clients")...)
	w.step(w.next("5. Grant rights")...)
	before := w.denials()
	w.step(w.next("6. Review")...)
	if after := w.denials(); after != before || before == "" {
		t.Errorf("want denials that stand still after the grants, got\n%s\nand then\n%s", before, after)
	}
	checkPlainPorts(t, true, machineNames...)
	w.step(w.next("7. Enforce")...)
	checkPlainPorts(t, false, machineNames...)

	w.step(certificates[1:]...)
	w.awaitRenewal()
	w.step(w.next("Use client certificates")...)
	stopCheckout()
	w.step(w.next("Remove a user")...)
	w.step(&block{file: "afterRemoval", info: "run", text: afterRemoval})
	w.step(w.next("Replace the cluster key")...)
	checkPlainPorts(t, false, machineNames...)

	back := w.next("Go back")
	w.step(script("node1", lowerMode), back[0])
	checkPlainPorts(t, true, machineNames...)
	moveMembers(plainClient(appsAddress))
	w.step(back[1:]...)
	w.checkNobodyRefused()
	w.reader.follow(&block{file: "the end", info: "run on=node1", text: "kill $shop; wait $shop\n"})
	w.reader.end()
}

// These are the steps of docs/releases.md that the released guides need.
const (
	stayOpen  = "echo MUSTER_ACLS=off >>/etc/muster/muster.env"
	lowerMode = "muster acls lower-mode"
)

// afterRemoval requires that neither the deleted user nor the denied certificate is served.
const afterRemoval = `
sed "s/=billing/=checkout/; s/password=.*/password=$(cat checkout.password)/" billing.conf >checkout.conf
until grep -q 'SASL authentication error' <<<"$(kcat -F checkout.conf -L -m 1 2>&1)"; do :; done
kcat -b node1:9094 -X security.protocol=SSL -X ssl.ca.location=listener-ca.pem -X ssl.certificate.location=audit.pem \
  -X ssl.key.location=audit-key.pem -L -m 30 -t orders | grep 'Topic authorization failed'
`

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

// awaitRenewal waits until each daemon shows the certificate that was last copied to its machine.
func (w *secureWalk) awaitRenewal() {
	for _, name := range machineNames {
		want, _ := pem.Decode([]byte(w.read(w.reader.homes, name, "listener.pem")))
		until(w.t, patience, name+" shows its new certificate", func() bool {
			conn, err := w.tlsDialer(readerAddress).Dial("tcp", name+":9093")
			if err != nil {
				w.t.Fatal(err)
			}
			defer conn.Close()
			return bytes.Equal(conn.(*tls.Conn).ConnectionState().PeerCertificates[0].Raw, want.Bytes)
		})
	}
}

// grep returns the matching lines of a command's output on all machines.
func (w *secureWalk) grep(pattern string, argv ...string) (lines []string) {
	for _, name := range machineNames {
		out := w.reader.shells[name].at.exec(w.t, argv...)
		lines = append(lines, regexp.MustCompile(`(?m)^.*(`+pattern+`).*$`).FindAllString(out, -1)...)
	}
	return lines
}

func (w *secureWalk) denials() string {
	return strings.Join(w.grep(`^muster_acl_denials_total\{`, "curl", "-fs", "http://127.0.0.1:8080/metrics"), "\n")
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
