//go:build integration

package tests

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/registry"
)

func TestWrongRegistryRoot(t *testing.T) {
	plant(t, live.store, "/tpyo/consumers/stray/since", "1", 0)
	for _, command := range []string{"topics list", "groups list -o json", "groups describe g", "brokers list", "offsets export",
		"registry tree", "registry doctor", "registry backup", "produce --topic t"} {
		if _, _, stderr := ask(t, "", strings.Fields(command+" --registry-root /tpyo")...); !strings.Contains(stderr, "--registry-root /tpyo") {
			t.Errorf("%s: stderr %q", command, stderr)
		}
	}
	if status, stdout, _ := ask(t, "", "status", "--registry-root", "/nothing"); status != 1 || !strings.Contains(stdout, "has no cluster") {
		t.Errorf("status %d: %s", status, stdout)
	}
	if _, _, stderr := ask(t, "", "brokers", "list"); strings.Contains(stderr, "--registry-root") {
		t.Errorf("with the right root: %q", stderr)
	}
}

func TestKafkaPortAsEtcdEndpoint(t *testing.T) {
	brokers, _, err := registry.LiveBrokers(t.Context(), live.store, "")
	if err != nil || len(brokers) == 0 {
		t.Fatal(brokers, err)
	}
	status, _, stderr := call(t, "topics", "list", "--etcd-endpoints", broker.JoinAddress(brokers[1].Host, brokers[1].Port))
	if status != 1 || !strings.Contains(stderr, "a Kafka port") {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
}

// asEditorsSave returns text in the forms that editors and shells give it.
func asEditorsSave(text string) map[string]string {
	crlf := strings.ReplaceAll(text, "\n", "\r\n")
	var wide []byte
	for _, r := range "\ufeff" + crlf {
		wide = append(wide, byte(r), byte(r>>8))
	}
	return map[string]string{"plain": text, "crlf": crlf, "bom": "\ufeff" + text, "utf16": string(wide), "blank-end": text + "\n\n"}
}

func TestPasswordFileEncodings(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	for form, text := range asEditorsSave(" grün \n") {
		write(t, file, text)
		if got, err := textfile.ReadPassword(file); got != " grün " || err != nil {
			t.Errorf("%s: %q, %v", form, got, err)
		}
	}
	for _, text := range []string{"\xff\xfea", strings.Repeat("x", 64<<10+1)} {
		write(t, file, text)
		if _, err := textfile.ReadPassword(file); err == nil {
			t.Errorf("%.10q was accepted", text)
		}
	}
}

func TestDefaultLogLevel(t *testing.T) {
	tty, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil || !terminal.Is(tty) {
		if os.Getenv("CI") == "true" {
			t.Fatalf("no terminal: %v", err)
		}
		t.Skipf("no terminal: %v", err)
	}
	defer tty.Close()
	for i, want := range []struct {
		args           string
		stdout, stderr io.Writer
		info           bool
	}{
		{"consume -G g", tty, tty, false},
		{"consume --log-level info", tty, tty, true},
		{"consume -G g", io.Discard, tty, true},
		{"consume -G g", tty, io.Discard, true},
		{"consume", io.Discard, io.Discard, false},
		{"run", tty, tty, true},
	} {
		args := strings.Fields("muster " + want.args)
		app := newApp(nil, want.stdout, want.stderr)
		info := !want.info
		app.Command(args[1]).Action = func(ctx context.Context, c *cli.Command) error {
			log, err := output.Logger(c)
			info = err == nil && log.Enabled(ctx, slog.LevelInfo)
			return err
		}
		if err := app.Run(t.Context(), args); err != nil || info != want.info {
			t.Errorf("case %d, %s: logs info: %t, error %v", i, want.args, info, err)
		}
	}
}
