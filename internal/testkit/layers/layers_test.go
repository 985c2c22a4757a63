// Package layers has the tests that keep imports pointing down.
package layers

import (
	"maps"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/inputs"
)

const (
	module = "github.com/muster-io/muster/"
	root   = "../../.."
	leaves = `internal/(base/(atomicfile|diskspace|freeport|lasting|linger|logqueue|outflow|pause|safetext|textfile|watchstream)|layout|monitor|problem)`
	coord  = `broker/internal/coord/`
	cli    = `cmd/muster/internal/`
	ours   = `(broker|cmd|inspect|internal|offsets|rebalance|registry|vigil)(/.*)?`
)

// A layer forbids the packages that match from to reach those that match to. Packages of this
// module are named without its path.
type layer struct {
	from, to string
	except   string // a package that matches from and is free
	direct   bool   // only direct imports count
	example  string // an import that the layer must refuse
}

var layers = []layer{
	{from: `cmd/muster`, to: `internal/testkit/.*`, example: "registry internal/testkit/soak"},
	{from: leaves, to: ours, example: "internal/base/pause registry"},
	{from: `registry`, to: `(broker|cmd|inspect|offsets|rebalance|vigil|registry/|internal/group|internal/kafka/client).*`, example: "registry offsets"},
	{from: `(rebalance|offsets|inspect|vigil|internal/(agent|group|kafka|observe|roster|vigil|zkpath)|cmd/muster/internal/(admin|browse))(/.*)?`, to: `broker|broker/(api|coordinator|internal|partition|storage|wire).*|cmd/.*`, example: "offsets broker/internal/api"},
	{from: `broker/.*`, except: "broker/brokertest", to: `broker|cmd/.*`, example: "broker/internal/logs broker"},
	{from: coord + `groupcoord`, to: coord + `offsetroute`, example: coord + "groupcoord " + coord + "offsetroute"},
	{from: coord + `offsetroute`, to: coord + `groupcoord`, example: coord + "offsetroute " + coord + "groupcoord"},
	// What only observes may fail, so it decides no commit and no join.
	{from: coord + `(groupcoord|offsetroute)`, to: `internal/observe/.*`, direct: true, example: coord + "offsetroute internal/inspect/watch"},
	{from: coord + `host`, to: coord + `(group|groupcoord|offsetroute)`, direct: true, example: coord + "host " + coord + "group"},
	{from: `broker/.*`, to: `broker/internal/cutovercoord`, direct: true, example: coord + "offsetroute broker/internal/cutovercoord"},
	// A program that uses the library chooses whether it links etcd.
	{from: `registry|offsets|rebalance|rebalance/(consumer|membership|internal/lag)`, to: `go\.etcd\.io/.*`, example: "internal/kafka/client registry/etcdclient"},
	// Only the daemon and the command line link Kerberos, OAuth and Java's key stores.
	{from: `(registry|offsets|rebalance|inspect|vigil)(/.*)?`, example: "internal/kafka/client internal/login",
		to: `internal/login|github\.com/jcmturner/.*|.*/sasl/(kerberos|oauth)|golang\.org/x/oauth2.*|.*/go-pkcs12|.*/keystore-go/.*`},
	{from: `cmd/muster|registry|offsets|rebalance|rebalance/(consumer|membership)`, to: `testing`, example: "internal/base/contain testing"},
	{from: `internal/group/.*`, to: `internal/inspect/groups|internal/(observe/.*|roster)`, example: "internal/group/keys internal/inspect/groups"},
	// Only package app knows the commands. What two of them share has a package beside them.
	{from: cli + `.*`, except: cli + `app`, to: cli + `(app|commands/.*)`, example: cli + "commands/groups " + cli + "commands/offsets"},
	{from: `cmd/muster`, to: cli + `commands/.*|github\.com/urfave/.*`, direct: true, example: "cmd/muster " + cli + "commands/groups"},
	{from: cli + `(cmdline|terminal)`, to: cli + `(output|profile)`, example: cli + "cmdline " + cli + "output"},
	// These have tests of their own, which link quickly without the daemon and etcd.
	{from: cli + `(cmdline|member|output|process|records|terminal)`, to: `broker|registry/etcd`, example: cli + "output " + cli + "connect"},
	// State machines do no I/O.
	{from: `rebalance|rebalance/internal/(lag|turns)|internal/group/(authority|position)|internal/kafka/assignor|` + coord + `(group|txn)`, to: `net|net/http|os|go\.etcd\.io/.*|.*/kgo`, direct: true,
		example: "internal/group/position net"},
}

// graph maps each package to its imports, without those of its tests.
type graph map[string][]string

func readGraph(t *testing.T) graph {
	t.Helper()
	inputs.Files(t, root)
	out, err := exec.Command("go", "list", "-C", root, "-f", `{{.ImportPath}} {{join .Imports " "}}`, "./...").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	g := graph{}
	for line := range strings.Lines(strings.ReplaceAll(string(out), module, "")) {
		names := strings.Fields(line)
		g[names[0]] = names[1:]
	}
	return g
}

// violations returns the chains of imports that the layer forbids.
func (l layer) violations(g graph) (chains []string) {
	from, to := regexp.MustCompile(`^(`+l.from+`)$`), regexp.MustCompile(`^(`+l.to+`)$`)
	seen := map[string]bool{}
	var walk func(name, chain string)
	walk = func(name, chain string) {
		if seen[name] {
			return
		}
		seen[name] = true
		for _, imported := range g[name] {
			if to.MatchString(imported) {
				chains = append(chains, chain+" -> "+imported)
			} else if !l.direct {
				walk(imported, chain+" -> "+imported)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(g)) {
		if from.MatchString(name) && name != l.except {
			walk(name, name)
		}
	}
	return chains
}

func TestImports(t *testing.T) {
	g := readGraph(t)
	for _, l := range layers {
		for _, chain := range l.violations(g) {
			t.Errorf("forbidden import: %s", chain)
		}
		// The example also fails once a package has been renamed.
		from, to, _ := strings.Cut(l.example, " ")
		broken := maps.Clone(g)
		broken[from] = append(slices.Clip(g[from]), to)
		if _, exists := g[from]; !exists || len(l.violations(broken)) == 0 {
			t.Errorf("the layer of %s does not refuse %s -> %s", l.from, from, to)
		}
	}
}

// A package with tests of its own is compiled again for them, and so is each package between its external tests
// and itself. For a package that most others import, that doubles much of the build. Such a test belongs to the
// package that it imports.
func TestTestsOfLowPackagesImportNoDependents(t *testing.T) {
	inputs.Files(t, root)
	for name, allowed := range map[string][]string{
		"registry":                {"registry/memory"}, // nearly every test needs a Store
		"internal/inspect/groups": nil,
	} {
		list := exec.Command("go", "list", "-C", root, "-tags=integration", "-test", "-deps", "-f", "{{if .ForTest}}{{.ImportPath}}{{end}}", "./"+name)
		out, err := list.Output()
		if err != nil || len(out) == 0 {
			t.Fatalf("go list has printed %q: %v", out, err)
		}
		allowed = append(allowed, name, name+"_test")
		for line := range strings.Lines(strings.ReplaceAll(string(out), module, "")) {
			if again := strings.Fields(line)[0]; !slices.Contains(allowed, again) {
				t.Errorf("the tests of %s make Go compile %s a second time", name, again)
			}
		}
	}
}
