//go:build integration

package tests

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/wait"
)

// fileReaders has a command line for each reader of a user's file. DIR is an empty directory, and ETCD and KAFKA
// are those of a running daemon.
var fileReaders = []string{
	"offsets import FILE --group g ETCD",
	"offsets reset g --from-file FILE ETCD",
	"registry restore FILE --check",
	"registry restore FILE ETCD",
	"recover --data-dir DIR --backup FILE",
	"users create u --password-file FILE ETCD",
	"server --config FILE",
	"topics list --profile FILE",
	"topics list --etcd-user u --etcd-password-file FILE ETCD",
	"topics list --etcd-cacert FILE ETCD",
	"topics list --etcd-cert FILE --etcd-key FILE ETCD",
	"offsets import --kafka KAFKA --kafka-config FILE ETCD",
	"offsets import --kafka KAFKA --kafka-cacert FILE ETCD",
	"offsets import --kafka KAFKA --kafka-sasl plain --kafka-user u --kafka-password-file FILE ETCD",
	"offsets import --kafka KAFKA --kafka-sasl oauthbearer --kafka-token-file FILE ETCD",
	"offsets import --zookeeper KAFKA --zookeeper-auth-file FILE ETCD",
}

func fileReaderArguments(t *testing.T, line, file string) []string {
	return strings.Fields(strings.NewReplacer("FILE", file, "DIR", t.TempDir(), "KAFKA", live.daemon.Address(), "ETCD", "--etcd-endpoints "+live.daemon.EtcdEndpoints()[0]).Replace(line))
}

func TestEachReaderRefusesAHugeFile(t *testing.T) {
	parallel(t)
	sparse := filepath.Join(t.TempDir(), "sparse")
	write(t, sparse, "")
	if err := os.Truncate(sparse, 3<<30); err != nil {
		t.Fatal(err)
	}
	for _, line := range fileReaders {
		for _, file := range []string{sparse, "/dev/zero"} {
			status, _, stderr := call(t, fileReaderArguments(t, line, file)...)
			namesCause := strings.Contains(stderr, "is larger than") || strings.Contains(stderr, "is binary") || strings.Contains(stderr, "not a backup header")
			if status == 0 || !namesCause {
				t.Errorf("%s with %s: status %d, %.300s", line, file, status, stderr)
			}
		}
	}
}

func TestOnlyCommentsMayFillAConfigurationFile(t *testing.T) {
	parallel(t)
	file := filepath.Join(t.TempDir(), "muster.conf")
	for start, want := range map[string]string{"#": `unknown setting "last"`, "x": "without its comments"} {
		write(t, file, strings.Repeat(start+strings.Repeat("x", 1000)+"\r\n", 15_000)+"last=1")
		if status, _, stderr := call(t, "server", "--config", file); status == 0 || !strings.Contains(stderr, want) {
			t.Errorf("lines that begin with %s: status %d, %.300s", start, status, stderr)
		}
	}
}

func TestALargeFileThatIsCutOffIsRefusedByItsEnd(t *testing.T) {
	parallel(t)
	for _, head := range []string{`{"version":1,"offsets":[`, `{"muster_backup":1,"keys":9}` + "\n"} {
		text := head + strings.Repeat(`{"topic":"t"},`, 1<<21)
		status, _, stderr := ask(t, text, "offsets", "import", "-", "--group", "g")
		if status != 1 || !strings.Contains(stderr, "it is cut off, or ") {
			t.Errorf("%s: status %d, %.300s", head, status, stderr)
		}
	}
}

func TestASignalEndsTheWaitForAFile(t *testing.T) {
	parallel(t)
	for i, line := range fileReaders {
		fifo := filepath.Join(t.TempDir(), "fifo")
		if err := syscall.Mkfifo(fifo, 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := exec.CommandContext(t.Context(), os.Args[0], fileReaderArguments(t, line, fifo)...)
		cmd.Env = append(os.Environ(), asMuster+"=1", "GORACE=atexit_sleep_ms=1 halt_on_error=1")
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		wait.Until(t, line+" to open its file", func() bool {
			silent, err := os.OpenFile(fifo, os.O_WRONLY|syscall.O_NONBLOCK, 0) // fails without a reader
			if err == nil {
				t.Cleanup(func() { silent.Close() })
			}
			return err == nil
		})
		if err := cmd.Process.Signal([]os.Signal{syscall.SIGTERM, syscall.SIGINT}[i%2]); err != nil {
			t.Fatal(err)
		}
		wait.Until(t, line+" to end", func() bool { return len(ended) > 0 })
		if <-ended == nil {
			t.Errorf("%s has succeeded without its file", line)
		}
	}
}
