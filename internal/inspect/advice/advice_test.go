package advice

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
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
			command := New([]string{"http://[::1]:2379"}, "/a b").On("groups describe", name)
			if visible := strings.TrimRight(name, "\n"); visible == name && safetext.Escape(command) != command {
				t.Errorf("%q is not safe to show", command)
			}
			out, err := exec.Command(shell, "-c", `muster() { printf '%s\0' "$@"; }; `+command).Output()
			if err != nil {
				t.Fatal(err)
			}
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
		{DefaultEndpoint, ""},
		{"http://a:2379 http://b:2379", " --etcd-endpoints http://a:2379,http://b:2379"},
		{"https://root:secret@a:2379 root:secret@b:2379", " --etcd-endpoints https://a:2379,b:2379"},
	} {
		if got := New(strings.Fields(c.endpoints), "").On("groups describe", "shop"); got != "muster groups describe shop"+c.want {
			t.Errorf("%s: %s", c.endpoints, got)
		}
	}
	if got := (Commands{}).On("groups describe", "a\x00b"); got != "" {
		t.Errorf("no shell can pass a NUL, but the command is %q", got)
	}
}

func TestFlagsNote(t *testing.T) {
	const flags, config = " (to reach this cluster, a command needs --registry-root /prod)", " (on this node, muster recover needs --config 'a b.conf')"
	c := New(nil, "/prod")
	c.Config = "a b.conf"
	for text, note := range map[string]string{
		"to restore: muster offsets undo shop":                  flags,
		c.Plain("status") + ", then muster registry doctor":     flags,
		c.Plain("status") + ", then " + c.On("groups ls", "-g"): "",
		"none yet: muster server; or see muster profiles":       "",
		"run muster cluster remove a, or muster recover":        strings.TrimSuffix(flags, ")") + "; " + strings.TrimPrefix(config, " ("),
		"the group is stable":                                   "",
		"run muster recover":                                    config,
	} {
		got := c.WithFlagsNote(text)
		if got != text+note {
			t.Errorf("got %q, want %q", got, text+note)
		}
		if got := New(nil, "/").WithFlagsNote(text); got != text {
			t.Errorf("the default cluster needs no flags, but got %q", got)
		}
	}
}

func TestABatchIsPrintedWholeAndAsItsMemberReadsIt(t *testing.T) {
	const command = "muster consume --topic t --partition 2 --offset 3 -c 5 -e -o json"
	batch := &groups.Batch{LastOffset: new(int64(20)), Records: 5}
	failing := groups.Report{Trouble: groups.Trouble{Record: &groups.RecordName{Topic: "t", Partition: 2, Offset: 3, Batch: batch}}}
	stalled := groups.Report{Stall: &groups.Stall{Topic: "t", Partition: 2, Offset: 3, Batch: batch}}
	for _, want := range []string{command, command + " --isolation-level read_uncommitted"} {
		for _, r := range []groups.Report{failing, stalled} {
			if got := New(nil, "").For(r); got != want {
				t.Errorf("%s, want %s", got, want)
			}
		}
		batch.ReadUncommitted = true
	}
}
