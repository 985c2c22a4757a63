package conformance

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// The suites of ZooKeeper clients start their own servers, as zkServer.sh or java with the
// path of a zoo.cfg as the last argument. Under those names they find this test binary,
// which replaces itself by a daemon, so that their signals reach that daemon.

// shimVariable makes the test binary act as the shim. It names the directory that has the
// muster program and gets the daemons' logs.
const shimVariable = "MUSTER_CONFORMANCE_SHIM"

// zooConfig is what the shim takes from a zoo.cfg and its myid file.
type zooConfig struct {
	id         int
	dataDir    string
	clientPort int
	servers    map[int]zooPorts // by id; empty for a standalone server
}

// zooPorts are the two ports of a server.N line, which go to the daemon's etcd.
type zooPorts struct{ peer, client int }

func runShim(dir string, args []string) {
	fmt.Fprintln(os.Stderr, "start a daemon in place of ZooKeeper:", execDaemon(dir, args))
	os.Exit(1)
}

// execDaemon returns only if it fails.
func execDaemon(dir string, args []string) error {
	if len(args) == 0 {
		return errors.New("want the path of a zoo.cfg as the last argument")
	}
	c, err := readZooConfig(args[len(args)-1])
	if err != nil {
		return err
	}
	// Companions die with the thread that started them, and only this one survives the exec.
	runtime.LockOSThread()
	if len(c.servers) == 0 {
		if err := c.addCompanions(dir); err != nil {
			return err
		}
	}
	argv := c.command(dir)
	return syscall.Exec(argv[0], argv, cleanEnvironment())
}

func readZooConfig(path string) (*zooConfig, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	c := &zooConfig{servers: map[int]zooPorts{}}
	for line := range strings.Lines(string(text)) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), "="); {
		case key == "dataDir":
			c.dataDir = value
		case key == "clientPort":
			c.clientPort, err = strconv.Atoi(value)
		case strings.HasPrefix(key, "server."):
			var id int
			var ports zooPorts
			_, afterHost, _ := strings.Cut(value, ":")
			_, err = fmt.Sscanf(key+" "+afterHost, "server.%d %d:%d", &id, &ports.peer, &ports.client)
			c.servers[id] = ports
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %q: %w", path, line, err)
		}
	}
	if text, err = os.ReadFile(filepath.Join(c.dataDir, "myid")); err == nil {
		c.id, err = strconv.Atoi(strings.TrimSpace(string(text)))
	}
	return c, err
}

// addCompanions makes a standalone server one of three, so that every test has a replicated
// etcd below it. The other two take the ports that follow, and die with this process.
func (c *zooConfig) addCompanions(dir string) error {
	for i := range 3 {
		c.servers[c.id+i] = zooPorts{peer: c.clientPort + 3*i + 1, client: c.clientPort + 3*i + 2}
	}
	for i := 1; i < 3; i++ {
		other := *c
		other.id, other.clientPort = c.id+i, c.clientPort+3*i
		cmd := exec.Command("setpriv", append([]string{"--pdeathsig", "KILL"}, other.command(dir)...)...)
		cmd.Env, cmd.Stderr = cleanEnvironment(), os.Stderr
		if err := cmd.Start(); err != nil {
			return err
		}
	}
	return nil
}

// command is the daemon's command line. The daemon keeps the suite's stderr open as its
// stdout: go-zookeeper waits for the end of that pipe, and so for the companions too.
func (c *zooConfig) command(dir string) []string {
	const toKafkaPort = 10000 // above the suite's ports, and below those of outgoing connections
	address := func(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }
	var peers []string
	for _, id := range slices.Sorted(maps.Keys(c.servers)) {
		peers = append(peers, fmt.Sprintf("muster-%d=http://%s", id, address(c.servers[id].peer)))
	}
	name, own := "daemon-"+strconv.Itoa(c.id), c.servers[c.id]
	daemon := cluster{muster: filepath.Join(dir, "muster"), id: c.id, data: filepath.Join(c.dataDir, name),
		zookeeper: address(c.clientPort), kafka: address(c.clientPort + toKafkaPort),
		etcd: "http://" + address(own.client), peer: "http://" + address(own.peer)}
	redirect := []string{"/bin/sh", "-c", `exec "$@" >&2 2>>"$0"`, filepath.Join(dir, name+".log")}
	// One test creates 10,000 nodes with names of 2,000 bytes, which exceeds the default limit.
	return append(redirect, daemon.serverArgs("--etcd-initial-cluster", strings.Join(peers, ","), "--zookeeper-max-bytes", "1073741824")...)
}
