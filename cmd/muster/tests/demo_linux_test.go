package tests

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/demo"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// demoSilence is how long a demo may print nothing. Its whole time depends on the machine.
const demoSilence = 3 * time.Minute

// demoRun is a muster demo in a process of its own.
type demoRun struct {
	t       *testing.T
	ctx     context.Context
	silence *time.Timer // ends the demo
	cmd     *exec.Cmd
	tmp     string   // its TMPDIR, by which its children can be found too
	screen  *os.File // its stdout, and on a terminal its keyboard
	text    string   // read from screen so far
	seen    int      // bytes of text that await has matched
	stderr  bytes.Buffer
}

func startDemo(t *testing.T, terminal bool, env []string, args ...string) *demoRun {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	d := &demoRun{t: t, ctx: ctx, silence: time.AfterFunc(demoSilence, cancel), tmp: t.TempDir(), cmd: exec.CommandContext(ctx, os.Args[0], append([]string{"demo"}, args...)...)}
	d.cmd.Env = append(os.Environ(), asMuster+"=1", "GORACE=atexit_sleep_ms=1 halt_on_error=1", "TMPDIR="+d.tmp, "DISPLAY=", "WAYLAND_DISPLAY=")
	d.cmd.Env = append(d.cmd.Env, env...)
	var out *os.File
	var err error
	if terminal {
		d.screen, out = openTerminal(t)
		d.cmd.Stdin, d.cmd.SysProcAttr = out, &syscall.SysProcAttr{Setsid: true, Setctty: true}
	} else if d.screen, out, err = os.Pipe(); err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	d.cmd.Stdout, d.cmd.Stderr = out, &d.stderr
	t.Cleanup(func() {
		cancel()
		_ = d.cmd.Wait()
		d.screen.Close()
		if t.Failed() {
			t.Logf("stdout:\n%s\nstderr:\n%s", d.text, &d.stderr)
		}
	})
	if err := d.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return d
}

// await reads on until pattern matches, and returns its groups. A space in it also matches
// a line break.
func (d *demoRun) await(pattern string) []string {
	d.t.Helper()
	re := regexp.MustCompile(strings.ReplaceAll(pattern, " ", `\s+`))
	for buf := make([]byte, 4096); ; {
		if rest := d.text[d.seen:]; re.MatchString(rest) {
			d.seen += re.FindStringIndex(rest)[1]
			return re.FindStringSubmatch(rest)[1:]
		}
		n, err := d.screen.Read(buf)
		if err != nil {
			d.t.Fatalf("the demo did not say %q: %v", pattern, err)
		}
		d.silence.Reset(demoSilence)
		d.text += strings.ReplaceAll(string(buf[:n]), "\r", "")
	}
}

func (d *demoRun) press(keys string) {
	d.t.Helper()
	if _, err := io.WriteString(d.screen, keys); err != nil {
		d.t.Fatal(err)
	}
}

// children returns the command lines of the demo's running processes, by process id.
func (d *demoRun) children() map[int]string {
	found := map[int]string{}
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		pid, _ := strconv.Atoi(filepath.Base(dir))
		env, _ := os.ReadFile(dir + "/environ") // empty or missing if it has ended
		if pid != d.cmd.Process.Pid && bytes.Contains(env, []byte("TMPDIR="+d.tmp+"\x00")) {
			line, _ := os.ReadFile(dir + "/cmdline")
			found[pid] = strings.ReplaceAll(string(line), "\x00", " ")
		}
	}
	return found
}

// wantEnd waits for the demo, and checks its status, its message, and that it left nothing.
func (d *demoRun) wantEnd(status int, message string) {
	d.t.Helper()
	_ = d.cmd.Wait()
	got := d.stderr.String()
	if d.cmd.ProcessState.ExitCode() != status || !strings.Contains(got, message) || message == "" && got != "" {
		d.t.Errorf("%v and %q, want status %d and %q", d.cmd.ProcessState, got, status, message)
	}
	if files, err := os.ReadDir(d.tmp); err != nil || len(files) > 0 {
		d.t.Errorf("files left: %v, %v", files, err)
	}
	if left := d.children(); len(left) > 0 {
		d.t.Errorf("processes left: %v", left)
	}
}

func TestDemoScenes(t *testing.T) {
	parallelUnlessSoak(t)
	const took = `[\d.]+ m?s`
	const once = ` Records handled twice: 0. Records skipped: 0.`
	want := map[string][]string{
		"join": {`We see node-c joined\.`, `0 node-a no 1 node-a no 2 node-a -> node-b ` + took + ` 3 node-b no 4 node-b -> node-c`,
			`3 of 6 partitions moved. 3 paused, for up to ` + took + `\.` + once},
		"leave":         {`We see node-b left\.`, `2 node-b -> node-a ` + took + ` 3 node-b -> node-c`, once},
		"kill":          {`We see node-c died \(seen by the daemon on its host\)\.`, `5 node-c -> node-a ` + took, `Records skipped: 0`},
		"slow":          {`is falling behind. Its lag is \d{3,}`, `is catching up`, `is (?:keeping|caught) up`},
		"deploy":        {`Without a window, partitions moved 16 times\.`, once, `With the window, partitions moved 0 times\.`, once},
		"eager":         {`We see node-c\S* joined\.`, `moved. 6 paused`},
		"cooperative":   {`We see node-c\S* joined\.`, `2 of 6 partitions moved. 2 paused`},
		"kip-848":       {`We see node-c\S* joined\.`, `2 of 6 partitions moved. 2 paused`},
		"daemon":        {`Partitions \d, \d, \d go on, and \d, \d, \d wait\.`, `All partitions go on. 0 moved\.` + once},
		"static":        {`Rebalances: 0\.`, `0 of 6 partitions moved. 3 paused`},
		"commit-after":  {`"continue at 5"`, `node-a handled 0 1 2 3 4 5 6 7 node-b handled 5 6 `, `twice: 5, 6, 7. Skipped: none`},
		"commit-before": {`"continue at 10"`, `node-a handled 0 1 2 3 4 5 6 7 node-b handled 10 11 `, `twice: none. Skipped: 8, 9\.`},
		"lost-response": {`got: ticket 1, ticket 2, ticket 2, ticket 3\.`, `idempotent producer has sent 4 requests. The reader got: ticket 4, ticket 5, ticket 6\.`},
		"transaction": {`producer "bank"`, `read_committed: nothing read_uncommitted: Ann pays 10\n`,
			`read_committed: Ann pays 10, Bob gets 10 read_uncommitted: Ann pays 10, Ann pays 10, Bob gets 10\n`},
		"share":   {`[12] in flight, 4 redelivered, 1 dead-lettered`, `job 1 \(#2\)`, `0 in flight, [56] redelivered, 1 dead-lettered. The lag is 0`},
		"zombie":  {`node-a says: PRODUCER_FENCED`, `got: invoice 1 by node-b\.`},
		"migrate": {`0 old-zk -> old-m`, once, `0 old-m -> new`, once, `2 moves: 2 intact`},
		"replace": {`new-a reads beside old-b`, `0 old-a -> new-a`, once, `Only Kafka clients are left`, `old-b -> new-b`, once},
	}
	names := soak.Choose([]string{"share", "zombie", "lost-response", "replace", "commit-before", "commit-after", "cooperative", "deploy", "kill", "leave", "join", "join"}, nil)
	scenes, err := demo.Choose(names)
	if err != nil {
		t.Fatal(err)
	}
	// Each of these would break a process that heeded it.
	missing := filepath.Join(t.TempDir(), "missing")
	env := []string{"MUSTER_CONFIG=" + missing, "MUSTER_ETCD_EXTERNAL=unix://" + missing, "MUSTER_ETCD_ENDPOINTS=unix://" + missing,
		"MUSTER_LOCAL_SOCKET=" + missing + "/socket", "MUSTER_REGISTRY_ROOT=/other", "MUSTER_BROKER_ID=7"}
	d := startDemo(t, false, env, append(names, "--pause", "0")...)
	for i, s := range scenes {
		d.await(fmt.Sprintf("Scene %d of %d: %s", i+1, len(scenes), regexp.QuoteMeta(s.Title)))
		d.await(`We do (?s:.*?)Watch http://127.0.0.1:\d+/\?(?:group=\w|view=cutover)`)
		for _, pattern := range want[s.Name] {
			d.await(pattern)
		}
		command := d.await(`Why (?s:.*?)Try muster (.*) --etcd-endpoints http://127.0.0.1:\d+\n`)[0]
		if l := cmdline.Parse(app.Root(), strings.Fields(command)); l.Err != nil || cmdline.IsMenu(l.Command) {
			t.Errorf("muster %s is no command: %v", command, l.Err)
		}
	}
	d.await("That was all")
	d.wantEnd(0, "")
	wantSafe(t, "the demo", d.text, 80)
}

func TestDemoOnTerminal(t *testing.T) {
	parallel(t)
	// This browser notes the address, and fails.
	bin := t.TempDir()
	write(t, bin+"/script", "#!/bin/sh\necho \"$1\" >\"$0.log\"\nexit 3\n")
	// Another process writes the executable: a fork of this one could hold it open.
	if out, err := exec.Command("install", bin+"/script", bin+"/xdg-open").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	d := startDemo(t, true, []string{"PATH=" + bin, "DISPLAY=:none"}, "join")
	page := d.await(`Page (http\S+)\n`)[0]
	etcd := d.await(`--etcd-endpoints (\S+)\n`)[0]
	d.await("Next: a member joins. Press Enter")
	wait.Until(d.t, "the browser", func() bool {
		opened, _ := os.ReadFile(bin + "/xdg-open.log")
		return string(opened) == page+"\n"
	})
	wantMembers := func(n int) {
		t.Helper()
		status, out, stderr := feed(t, "", "groups", "describe", "shop", "-o", "json", "--etcd-endpoints", etcd)
		if status != 0 || len(parse[struct{ Members []any }](t, out).Members) != n {
			t.Fatalf("want %d members: status %d, %s%s", n, status, out, stderr)
		}
	}
	wantMembers(2)
	d.press("\n")
	address := d.await(`Watch (http\S+)\n`)[0]
	d.await("stays up until you press Enter")
	wantMembers(3)
	res, err := http.Get(address)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusOK {
		t.Errorf("%s: %s", address, res.Status)
	}
	d.press("\n")
	d.wantEnd(0, "")
}

func TestDemoCleansUp(t *testing.T) {
	parallel(t)
	signal := func(sig syscall.Signal) func(*demoRun) {
		return func(d *demoRun) {
			_ = d.cmd.Process.Signal(sig)
			d.wantEnd(0, "")
		}
	}
	killChild := func(part, message string) func(*demoRun) {
		return func(d *demoRun) {
			for pid, line := range d.children() {
				if strings.Contains(line, part) {
					_ = syscall.Kill(pid, syscall.SIGKILL)
				}
			}
			d.wantEnd(1, message)
		}
	}
	for _, c := range []struct {
		name string
		soak bool
		end  func(*demoRun)
	}{
		{"Ctrl-C twice", false, func(d *demoRun) {
			d.press("\x03\x03")
			d.wantEnd(0, "")
		}},
		{"kill -9", false, func(d *demoRun) {
			_ = d.cmd.Process.Kill()
			wait.Until(d.t, "the end of all children", func() bool { return len(d.children()) == 0 })
		}},
		{"daemon dies", false, killChild(" server ", "the daemon ended unexpectedly (signal: killed)")},
		{"member dies", true, killChild(`"node-b"`, "node-b ended unexpectedly (signal: killed)")},
		{"SIGTERM", true, signal(syscall.SIGTERM)},
		{"SIGHUP", true, signal(syscall.SIGHUP)},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.soak {
				soak.Only(t, "starts a daemon")
			}
			d := startDemo(t, true, nil)
			d.await("Press Enter")
			if running := d.children(); len(running) != 4 {
				t.Fatalf("want the keeper, the daemon and two members: %v", running)
			}
			c.end(d)
		})
	}
	t.Run("closed stdout", func(t *testing.T) {
		d := startDemo(t, false, nil)
		d.screen.Close()
		d.wantEnd(1, "")
	})
	t.Run("SIGTERM while starting", func(t *testing.T) {
		d := startDemo(t, false, nil)
		wait.Until(d.t, "a child", func() bool { return len(d.children()) > 0 })
		signal(syscall.SIGTERM)(d)
	})
}

// Seven partitions cannot be shared equally, so the scene cannot go as told.
func TestDemoFailsWhenDisturbed(t *testing.T) {
	parallel(t)
	soak.Only(t, "waits until the demo gives up")
	d := startDemo(t, true, nil, "join")
	etcd := d.await(`--etcd-endpoints (\S+)\n`)[0]
	d.await("Press Enter")
	if status, _, stderr := feed(t, "", "topics", "alter", "orders", "--partitions", "7", "--etcd-endpoints", etcd); status != 0 {
		t.Fatal(stderr)
	}
	d.press("\n")
	d.wantEnd(1, "scene join failed")
}

func TestDemoListsScenes(t *testing.T) {
	_, out, _ := call(t, "demo", "--list")
	page, err := os.ReadFile("../../../docs/tour.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range demo.Scenes() {
		says(t, out, s.Name+" ", s.Title)
		says(t, string(page), "`"+s.Name+"`")
	}
}
