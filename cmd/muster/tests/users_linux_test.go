//go:build integration

package tests

import (
	"bufio"
	"io"
	"strings"
	"testing"

	"github.com/muster-io/muster/cmd/muster/internal/app"
)

func TestUsersPasswordPrompt(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	for typed, answer := range map[string]string{"pencil\r": "created user", "pencil\x03": "no password was entered"} {
		master, tty := openTerminal(t)
		done := make(chan struct{})
		go func() {
			defer close(done)
			defer tty.Close()
			app.Run(t.Context(), []string{"muster", "users", "create", "a", "--password-file", "-",
				"--registry-root", string(r.root), "--etcd-endpoints", live.daemon.EtcdEndpoints()[0]}, tty, tty, tty)
		}()
		screen := bufio.NewReader(master)
		prompt, _ := screen.ReadString(':')
		io.WriteString(master, typed)
		rest, _ := io.ReadAll(screen) // ends with EIO when tty is closed
		<-done
		if out := string(rest); prompt != "password:" || !strings.Contains(out, answer) || strings.Contains(out, "pencil") {
			t.Errorf("after %q, the terminal shows %q", typed, prompt+out)
		}
	}
	if !r.hasPassword("a", "pencil") {
		t.Error("the typed password was not stored")
	}
}
