package tests

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/safetext"
)

// openTerminal returns both sides of a terminal of 80 columns. The caller closes tty.
func openTerminal(t *testing.T) (master, tty *os.File) {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatalf("no terminal: %v", err)
		}
		t.Skipf("no terminal: %v", err)
	}
	t.Cleanup(func() { master.Close() })
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	fd := int(master.Fd())
	check(unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	check(unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 80}))
	n, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
	check(err)
	tty, err = os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)
	return master, tty
}

// askOnTerminal is like ask, with stdout on a terminal of 80 columns.
func askOnTerminal(t *testing.T, args ...string) string {
	t.Helper()
	master, tty := openTerminal(t)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer tty.Close()
		app.Run(t.Context(), append([]string{"muster", "--etcd-endpoints", live.daemon.EtcdEndpoints()[0]}, args...), strings.NewReader(""), tty, io.Discard)
	}()
	out, _ := io.ReadAll(master) // ends with EIO when tty is closed
	<-done
	return strings.ReplaceAll(string(out), "\r\n", "\n")
}

// wantSafe checks that text has nothing unprintable and, unless width is 0, that it fits. Only a command
// on a line of its own may be wider.
func wantSafe(t *testing.T, what, text string, width int) {
	t.Helper()
	for line := range strings.SplitSeq(text, "\n") {
		words := terminal.Words(strings.TrimSpace(strings.TrimPrefix(line, "Try "))) // the demo has a label
		isCommand := len(words) == 1 && strings.Contains(words[0], " ")
		tooWide := width > 0 && terminal.TextWidth(line) > width && !isCommand
		if safetext.Escape(line) != line || tooWide {
			t.Errorf("%s: unsafe or too wide: %q", what, line)
		}
	}
}
