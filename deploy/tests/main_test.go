//go:build linux

// Package deploy runs what the directory above holds, and the commands of
// the guides, as they stand: the very flags, paths, ports and environment.
//
//	main_test.go        builds the programs and enters the namespaces
//	host_test.go        that host: networks, containers, machines with systemd
//	process_test.go     processes: start, wait, stop
//	work_test.go        what every set of three nodes has to do
//	container_test.go   Containerfile
//	compose_test.go     compose.yaml
//	kubernetes_test.go  the manifests, as types; kubernetes_run_test.go: as nodes
//	kustomize_test.go   what kubectl makes of the kustomizations; the folder kubelets runs them
//	stale_test.go       a roll of those pods while their names are stale
//	workers_test.go     the manifest of workers, and a roll of its pods
//	systemd_test.go     the units
//	agents_test.go      the guide to agents, and the takeovers on their hosts
//	upstream_test.go       the settings for daemons in front of Kafka
//	page_test.go        the guides to deployment, containers and upgrades
//	recovery_test.go    the guide to recovery, and the owners around one; repairs_test.go: its repairs in a row, under load
//	secure_test.go      the secured examples; secure_page_test.go: a reader of the guides to security
//	cluster_test.go     the life of a cluster from cluster init; securing an open one
//	closed_test.go      what opens a daemon, and what does not; ways_in_test.go: what a stranger gets at each port
//	traffic_test.go     applications that run while a cluster changes
//	tour_test.go        the README, the tour, and the guide to the registry
//	release_test.go     make dist; package_test.go: the Debian package; image_test.go: the image
//	retire_test.go      the guide to retiring a node
//	go_page_test.go     the programs of the guide to Go
//	monitoring_test.go  the scrape configuration and the dashboard
//	cut_test.go         recovery from a network partition
//
// Nothing needs to be mapped, because the tests run in Linux namespaces: with
// processes, mounts and networks of their own. So they want root, and when the host
// ends everything in it ends.
package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	insideVariable = "MUSTER_DEPLOY_INSIDE"
	// installCommand is the README's. It runs with a GOBIN outside the checkout.
	installCommand = "go install ./cmd/muster"
)

// prepared is what is made before the network is gone.
type prepared struct {
	Repo string // top of the repository
	Dir  string // temporary
	Bin  string // where "go install" put muster
	// These two exist only in the full run.
	// Muster is built by the command of the Containerfile, from what the image's
	// build is given. Etcd is of the version that Muster has inside.
	Muster, Etcd string
}

var in prepared

// Nearly every file calls these functions of the rig.
var (
	soakOnly = rig.SoakOnly
	need     = rig.Need
	until    = rig.Until[*process]
	tail     = rig.Tail
)

func TestMain(m *testing.M) {
	if text := os.Getenv(insideVariable); text != "" {
		if err := json.Unmarshal([]byte(text), &in); err != nil {
			panic(err)
		}
		os.Unsetenv(insideVariable)
		if err := settle(); err != nil {
			fmt.Println("host of the tests:", err)
			os.Exit(1)
		}
		rig.DisableResultCache()
		os.Exit(m.Run())
	}
	status, err := outside()
	if err != nil {
		fmt.Println(err)
	}
	os.Exit(status)
}

// outside prepares, and runs this program again in namespaces of its own.
func outside() (status int, err error) {
	if os.Getuid() != 0 {
		text := "these tests run in namespaces of their own, and need root for that"
		if os.Getenv("CI") == "true" {
			return 1, errors.New(text)
		}
		return 0, errors.New("skipped: " + text)
	}
	var p prepared
	if p.Dir, err = os.MkdirTemp("", "muster-deploy-"); err != nil {
		return 1, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(p.Dir)) }()
	if err := p.build(); err != nil {
		return 1, err
	}
	stop, err := p.preparePackager()
	if err != nil {
		return 1, err
	}
	defer stop()
	text, err := json.Marshal(p)
	if err != nil {
		return 1, err
	}
	// The kernel kills the host when the thread that started it ends.
	runtime.LockOSThread()
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.Env = append(cleanEnvironment(), insideVariable+"="+string(text))
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC,
		Pdeathsig:  syscall.SIGKILL,
	}
	if err := cmd.Run(); err != nil {
		if _, ended := errors.AsType[*exec.ExitError](err); !ended {
			return 1, fmt.Errorf("make namespaces: %w", err)
		}
	}
	return cmd.ProcessState.ExitCode(), nil
}

// etcdctlPatience has etcdctl wait longer for its answers than the five seconds that it
// would, which a busy machine may take.
var etcdctlPatience = []string{"ETCDCTL_DIAL_TIMEOUT=60s", "ETCDCTL_COMMAND_TIMEOUT=60s"}

// cleanEnvironment is this process's without settings of the programs under test.
func cleanEnvironment() []string {
	return append(rig.EnvironmentWithout("MUSTER_", "ETCD"), etcdctlPatience...)
}

func (p *prepared) build() (err error) {
	if p.Repo, err = filepath.Abs("../.."); err != nil {
		return err
	}
	image, err := readContainerfile(filepath.Join(p.Repo, containerfile))
	if err != nil {
		return err
	}
	context, out := filepath.Join(p.Dir, "context"), filepath.Join(p.Dir, "out")
	if err := copyContext(p.Repo, context); err != nil {
		return fmt.Errorf("build context: %w", err)
	}
	p.Bin = filepath.Join(p.Dir, "bin")
	install := exec.Command("sh", "-c", installCommand)
	install.Dir, install.Env = p.Repo, append(cleanEnvironment(), "GOBIN="+p.Bin)
	if text, err := install.CombinedOutput(); err != nil {
		return fmt.Errorf("go install: %w\n%s", err, text)
	}
	if !rig.Soaking() {
		return nil // the image's build flags would compile every dependency again
	}
	for _, line := range image.build {
		// The only path of the build stage that is not in the context.
		cmd := exec.Command("sh", "-euc", strings.ReplaceAll(line, "/out/", out+"/"))
		cmd.Dir, cmd.Env = context, cleanEnvironment()
		if text, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("RUN %s: %w\n%s", line, err, text)
		}
	}
	p.Muster = filepath.Join(out, "muster")
	p.Etcd = filepath.Join(out, "etcd")
	if err := p.buildEtcd(); err != nil {
		return err
	}
	// Others than root go in: a container's user, a machine's daemon.
	return os.Chmod(p.Dir, 0o755)
}

// preparePackager downloads what make dist needs. It compiles nfpm in the background, with the
// processor time that the first tests leave, because that takes a minute on an empty cache.
func (p *prepared) preparePackager() (stop func(), err error) {
	if !rig.Soaking() {
		return func() {}, nil // the short run builds no package
	}
	const modfile = "-modfile=deploy/release/nfpm.mod"
	downloads := [][]string{
		{"list", modfile, "-deps", "tool"},
		{"mod", "download"}, // for the other platforms
		{"-C", "deploy/release/image", "mod", "download"},
	}
	for _, args := range downloads {
		cmd := exec.Command("go", args...)
		cmd.Dir, cmd.Stderr = p.Repo, os.Stderr
		if err := cmd.Run(); err != nil {
			return nil, fmt.Errorf("%s: %w", cmd, err)
		}
	}
	cmd := exec.Command("nice", "-n", "19", "go", "tool", modfile, "-n", "nfpm")
	cmd.Dir, cmd.Env = p.Repo, append(os.Environ(), "GOGC=400", "TMPDIR="+p.Dir)
	compiler, err := rig.Start("the build of nfpm", cmd, "")
	if err != nil {
		return nil, err
	}
	return compiler.KillGroup, nil // make dist reports a failure
}

// buildEtcd builds the etcd of the very version that Muster has inside, with the
// flags of the image: so nothing is compiled that was not compiled already. A copy of
// go.mod takes what only the command of etcd needs.
func (p *prepared) buildEtcd() error {
	modfile := filepath.Join(p.Dir, "etcd.mod")
	for from, to := range map[string]string{"go.mod": modfile, "go.sum": filepath.Join(p.Dir, "etcd.sum")} {
		data, err := os.ReadFile(filepath.Join(p.Repo, from))
		if err != nil {
			return err
		}
		if err := os.WriteFile(to, data, 0o644); err != nil {
			return err
		}
	}
	cmd := exec.Command("go", "build", "-modfile="+modfile, "-mod=mod", "-trimpath", "-ldflags=-s -w", "-o", p.Etcd, "go.etcd.io/etcd/server/v3")
	cmd.Dir, cmd.Env = p.Repo, append(cleanEnvironment(), "CGO_ENABLED=0")
	if text, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build etcd: %w\n%s", err, text)
	}
	return nil
}
