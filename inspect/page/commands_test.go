package page

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets/migrate"
)

func TestCommandsInRealShells(t *testing.T) {
	names := []string{"shop", "", "two words", "it's", `"quoted"`, `back\slash`, `\\`, "$HOME", "$(echo no)", "`echo no`", "a;b|c&d", "*", "~", "#", "!!", "=a", "{a,b}",
		"-o", "--help", "-", "help", "<img src=x onerror=alert(1)>", "grüße", "a\nb", "ends\n\n", "\n", "tab\t1", "-\x1b[2J", "%s\r!'\\", "a\u202eb", "\xff\xfe7", "\x7f\n"}
	for _, shell := range []string{"sh", "bash"} {
		if _, err := exec.LookPath(shell); err != nil && os.Getenv("CI") == "true" {
			t.Fatal(err)
		} else if err != nil {
			t.Skip(err)
		}
		for _, name := range names {
			command := newCommands([]string{"http://[::1]:2379"}, "/a b").on("groups describe", name)
			if visible := strings.TrimRight(name, "\n"); visible == name && safetext.Escape(command) != command {
				t.Errorf("%q is not safe to show", command)
			}
			out, err := exec.Command(shell, "-c", `muster() { printf '%s\0' "$@"; }; `+command).Output()
			must(t, err)
			flags := []string{"--etcd-endpoints", "http://[::1]:2379", "--registry-root", "/a b"}
			want := slices.Concat([]string{"groups", "describe", name}, flags, []string{""})
			if strings.HasPrefix(name, "-") || name == "help" {
				want = slices.Concat([]string{"groups", "describe"}, flags, []string{"--", name, ""})
			}
			if got := strings.Split(string(out), "\x00"); !slices.Equal(got, want) {
				t.Errorf("%s: %s gives %q, want %q", shell, command, got, want)
			}
		}
	}
}

func TestCommandFlags(t *testing.T) {
	for _, c := range []struct{ endpoints, want string }{
		{defaultEndpoint, ""},
		{"http://a:2379 http://b:2379", " --etcd-endpoints http://a:2379,http://b:2379"},
		{"https://root:secret@a:2379 root:secret@b:2379", " --etcd-endpoints https://a:2379,b:2379"},
	} {
		if got := newCommands(strings.Fields(c.endpoints), "").on("groups describe", "shop"); got != "muster groups describe shop"+c.want {
			t.Errorf("%s: %s", c.endpoints, got)
		}
	}
	if got := (commands{}).on("groups describe", "a\x00b"); got != "" {
		t.Errorf("no shell can pass a NUL, but the command is %q", got)
	}
}

func TestMigrationCommandsQuoteTheGroup(t *testing.T) {
	for group, want := range map[string]string{"a; rollback": "'a; rollback'", "rollback": "-- rollback"} {
		v := &groupView{site: &site{}, group: group}
		m := v.describeMigration(&migrate.Status{Next: []migrate.Next{
			{Words: "offsets migrate", Missing: []string{`offset /k: record cannot be parsed: "a raw value"`}},
			{Words: "offsets migrate rollback", Back: true}}})
		if m.Steps[0].Command != "muster offsets migrate "+want || m.Steps[0].Back || m.Steps[1].Command != "muster offsets migrate rollback "+want || !m.Steps[1].Back {
			t.Errorf("%q: %+v", group, m.Steps)
		}
		if shown, _ := m.Steps[0].Missing[0].MarshalText(); string(shown) != "offset /k: record cannot be parsed" {
			t.Errorf("missing: %s", shown)
		}
	}
}
