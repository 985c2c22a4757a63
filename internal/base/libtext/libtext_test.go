package libtext

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/inputs"
)

const grpc, kgo, pkcs12 = "google.golang.org/grpc", "github.com/twmb/franz-go/pkg/kgo", "software.sslmate.com/src/go-pkcs12"

// In each pattern, TEXT stands for the text. A pattern has as much of the code around it as its user relies on.
var sources = []struct{ text, pkg, file, pattern string }{
	{DialFailed, grpc + "/internal/transport", "http2_client.go", `connectionErrorf\(true, err, "transport: Error TEXT: %v", err\)`},
	{ReadFailed, grpc + "/internal/transport", "http2_client.go", `errClose = connectionErrorf\(true, err, "TEXT: %v", err\)`},
	{TooLarge, grpc, "rpc_util.go", `codes.ResourceExhausted, "grpc: received message TEXT \(`},
	{TooLarge, grpc, "stream.go", `codes.ResourceExhausted, "trying to send message TEXT \(`},
	{StatusText, grpc + "/internal/status", "status.go", `Sprintf\("rpc error: code = %sTEXT%s", s.Code\(\), s.Message\(\)\)`},
	{ConnectionPrefix, grpc + "/internal/transport", "transport.go", `Sprintf\("TEXT%q", e.Desc\)`},
	{TransportPrefix, grpc + "/internal/transport", "http2_client.go", `connectionErrorf\(true, err, "TEXTError while`},
	{GotHTTP1, "golang.org/x/net/http2", "frame.go", `Errorf\("[^"]*TEXT"`},
	{RemoteAlert, "crypto/tls", "conn.go", `&net.OpError{Op: "TEXT", Err: alert\(`},
	{OutOfDate, "crypto/x509", "verify.go", `case Expired:\s*return "TEXT[^"]*" \+ e.Detail`},
	{PastItsEnd, "crypto/x509", "verify.go", `Detail: fmt.Sprintf\("current time %sTEXT%s", .*NotAfter`},
	{InsecureAlgorithm, "crypto/x509", "x509.go", `InsecureAlgorithmError\) Error\(\) string {\s*return fmt.Sprintf\("[^"]*TEXT`},
	{ConnectionDied, kgo, "errors.go", `errChosenBrokerDead = errors.New\("[^"]*TEXT`},
	{GotTLSAlert, kgo, "broker.go", `Errorf\("invalid large response size[^"]*TEXT`},
	{InvalidDigest, "github.com/pavlo-v-chernykh/keystore-go/v4", "keystore.go", `errors.New\("[^"]*TEXT"\)`},
	{NoMAC, pkcs12, "pkcs12.go", `errors.New\("pkcs12: TEXT`},
	{NoPrivateKey, pkcs12, "pkcs12.go", `errors.New\("pkcs12: TEXT"\)`},
}

func read(t *testing.T, path ...string) string {
	t.Helper()
	source, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		t.Fatal(err)
	}
	return string(source)
}

func TestLibrariesStillHaveTheirTexts(t *testing.T) {
	inputs.Files(t, "../../../go.mod") // the test links none of the libraries
	list := []string{"list", "-f", "{{.ImportPath}} {{.Dir}}"}
	for _, s := range sources {
		list = append(list, s.pkg)
	}
	out, err := exec.CommandContext(t.Context(), "go", list...).Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	dirs := map[string]string{}
	for line := range strings.Lines(string(out)) {
		pkg, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		dirs[pkg] = dir
	}
	checked := map[string]bool{LookupFailed: true}
	for _, s := range sources {
		checked[s.text] = true
		pattern := regexp.MustCompile(strings.ReplaceAll(s.pattern, "TEXT", regexp.QuoteMeta(s.text)))
		if !pattern.MatchString(read(t, dirs[s.pkg], s.file)) {
			t.Errorf("%s/%s no longer has %q as %s; adapt the text, or use the library's new type", s.pkg, s.file, s.text, pattern)
		}
	}
	// This text is put together from several.
	if err := error(&net.OpError{Op: "dial", Net: "tcp", Err: &net.DNSError{Name: "a"}}); !strings.HasPrefix(fmt.Sprint(err), LookupFailed) {
		t.Errorf("package net says %q, and no longer %q", err, LookupFailed)
	}
	for _, match := range regexp.MustCompile(`= "(.*)"\n`).FindAllStringSubmatch(read(t, "libtext.go"), -1) {
		if !checked[match[1]] {
			t.Errorf("sources lacks %q", match[1])
		}
	}
}
