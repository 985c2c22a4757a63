package zookeeper_test

import (
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/inputs"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
	"github.com/muster-io/muster/registry/registrytest"
)

var rewrite = flag.Bool("rewrite", false, "write a real ZooKeeper's answers into the scripts")

// musterLine begins a line that replaces the answer above it.
const musterLine = "  muster => "

// eachScript runs test with the lines of each script.
func eachScript(t *testing.T, test func(t *testing.T, file string, lines []string)) {
	files, _ := filepath.Glob("testdata/scripts/*.txt")
	if len(files) == 0 {
		t.Fatal("no scripts")
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			test(t, file, strings.Split(string(text), "\n"))
		})
	}
}

func isStep(line string) bool { return line != "" && line[0] != '#' && line[0] != ' ' }

// twoDaemons returns a dialer that alternates between two servers.
func twoDaemons(t testing.TB, st registry.Store) func() net.Conn {
	o := zookeeper.Options{Store: st, Logger: slog.New(slog.DiscardHandler)}
	a, b := startServer(t, o), startServer(t, o)
	return func() net.Conn {
		a, b = b, a
		return a.dial()
	}
}

func TestScripts(t *testing.T) {
	eachScript(t, func(t *testing.T, file string, lines []string) {
		bubble.Test(t, func(t *testing.T) {
			p := newPlayer(t, homeOf(t), twoDaemons(t, memory.New()))
			for i, line := range lines {
				if !isStep(line) {
					continue
				}
				step, want, _ := strings.Cut(line, " => ")
				if differs, ok := strings.CutPrefix(lines[i+1], musterLine); ok {
					if differs == want {
						t.Errorf("%s:%d: this is no difference", file, i+2)
					}
					want = differs
				}
				if got := p.play(step); got != want {
					t.Errorf("%s:%d: %s\n got %s\nwant %s", file, i+1, step, got, want)
				}
			}
		})
	})
}

// homeOf returns a path of fixed length, because scripts fill frames to the last byte.
func homeOf(t *testing.T) string {
	return "/" + (filepath.Base(t.Name()) + strings.Repeat("_", 15))[:15]
}

// startZooKeeper returns a dialer for a new server of ZooKeeper 3.8.
func startZooKeeper(t *testing.T) func() net.Conn {
	if !*rewrite {
		soak.Only(t, "it needs ZooKeeper and a JVM")
	}
	dir, address := t.TempDir(), freeport.Must()
	_, port, _ := net.SplitHostPort(address)
	const script = "../../../conformance/peers/zookeeper-3.8/run"
	inputs.Files(t, script)
	run := func(args ...string) {
		cmd := exec.Command(script, args...)
		cmd.Env = append(os.Environ(), "JAVA_OPTS=-Dznode.container.checkIntervalMs=86400000")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s ZooKeeper: %v\n%s", args[0], err, out)
		}
	}
	t.Cleanup(func() { run("stop", dir) })
	run("start", dir, "--port", port, "forceSync=no")
	return func() net.Conn {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			panic(err) // the caller may be a subtest
		}
		return conn
	}
}

func TestScriptsHaveZooKeepersAnswers(t *testing.T) {
	dial := startZooKeeper(t)
	eachScript(t, func(t *testing.T, file string, lines []string) {
		p := newPlayer(t, homeOf(t), dial)
		for i, line := range lines {
			if !isStep(line) {
				continue
			}
			step, want, _ := strings.Cut(line, " => ")
			got := p.awaitClose(step, p.play(step), want)
			if lines[i] = step + " => " + got; got != want && !*rewrite {
				t.Errorf("%s:%d: %s\n got %s\nwant %s", file, i+1, step, got, want)
			}
		}
		if *rewrite {
			if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestRandomStepsAgreeWithZooKeeper(t *testing.T) {
	dial, etcd := startZooKeeper(t), registrytest.Start(t)
	for i, seed := range soak.Seeds(t, 40) {
		ok := t.Run(fmt.Sprint(seed), func(t *testing.T) {
			var st registry.Store = memory.New()
			if i%10 == 0 {
				st = etcd
			}
			home := fmt.Sprint("/seed", seed)
			theirs, ours := newPlayer(t, home, dial), newPlayer(t, home, twoDaemons(t, st))
			g, script := stepMaker{rand.New(rand.NewPCG(seed, 0))}, ""
			for range 400 {
				for _, step := range g.steps(theirs) {
					want, got := theirs.play(step), ours.play(step)
					if script += step + " => " + want + "\n"; got != want {
						t.Fatalf("\n%s%s%s", script, musterLine, got)
					}
				}
			}
		})
		if !ok {
			return
		}
	}
}

// A stepMaker draws steps on a few paths, so that they meet. It avoids the differences that
// the scripts list.
type stepMaker struct{ *rand.Rand }

func (g stepMaker) pick(choices ...string) string { return choices[g.IntN(len(choices))] }

func (g stepMaker) path() string {
	return g.pick("~/a", "~/a", "~/b", "~/b", "~/a/x", "~/a/x", "~/a/y", "~/b/x", "~/a/x/z", "~/a/x0000000001")
}

func (g stepMaker) data() string { return g.pick("", " data=", " data=1", " data=22") }

func (g stepMaker) version() string {
	return g.pick("", "", "", "", " version=0", " version=1", " version=2")
}

// acl lets everybody read, or ZooKeeper would withhold events.
func (g stepMaker) acl() string {
	if g.IntN(6) > 0 {
		return ""
	}
	return " acl=" + g.pick("31:auth:,1:world:anyone", "17:world:anyone", "27:world:anyone", "29:ip:127.0.0.0/8", "17:world:anyone,15:ip:10.0.0.1", "")
}

func (g stepMaker) steps(p *player) []string {
	name := g.pick("a", "b", "c")
	switch n := g.IntN(100); {
	case p.clients[name] == nil && p.sessions[name].ID != 0:
		return []string{name + " connect session=" + name,
			fmt.Sprintf("%s setWatches data=%s,%s exist=%s child=%s,%s", name, g.path(), g.path(), g.path(), g.path(), g.path())}
	case p.clients[name] == nil:
		return []string{name + " connect"}
	case n < 3:
		return []string{name + " " + g.pick("hangup", "hangup", "closeSession")}
	case n < 6:
		return []string{name + " auth digest " + g.pick("ann:1", "bob:2")}
	case n < 20:
		return []string{name + " " + g.multi()}
	case n < 30:
		return []string{name + " " + g.read() + " | " + g.write(g.path()) + " | " + g.read()}
	case n < 35:
		return []string{name + " setACL " + g.path() + g.acl() + g.version()}
	case n < 65:
		return []string{name + " " + g.write(g.path())}
	}
	return []string{name + " " + g.read()}
}

func (g stepMaker) read() string {
	return g.pick("exists", "getData", "getChildren", "getChildren2", "getACL") + " " + g.pick(g.path(), g.path(), g.path(), "~") + g.pick("", " watch", " watch")
}

func (g stepMaker) write(path string) string {
	switch g.IntN(10) {
	case 0, 1, 2:
		return "delete " + path + g.version()
	case 3, 4:
		return "setData " + path + g.data() + g.version()
	}
	return g.pick("create ", "create2 ") + path + g.data() + g.acl() + " flags=" + g.pick("0", "0", "0", "0", "0", "0", "0", "0", "1", "1", "1", "2", "3")
}

func (g stepMaker) multi() string {
	text, last := "multi", map[string]string{}
	for range g.IntN(5) {
		path := g.path()
		item := g.pick("check "+path+g.version(), g.write(path), g.write(path), g.write(path))
		verb, _, _ := strings.Cut(item, " ")
		if last[path] == "delete" || verb == "delete" && (last[path] != "" || strings.HasSuffix(path, "1")) {
			continue
		}
		text, last[path] = text+" + "+item, verb
	}
	return text
}
