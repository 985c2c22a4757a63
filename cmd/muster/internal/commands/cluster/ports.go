package cluster

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/internal/oldzk"
)

// zooKeeperPort is not among the default ports, because it is off unless its flag is given.
var zooKeeperPort = clusterdir.Port{Flag: "zookeeper-listen", Number: 2181}

// portFlags have no environment variables, since those of the daemon are for one node.
func portFlags() (flags []cli.Flag) {
	for _, p := range clusterdir.DefaultPorts() {
		flags = append(flags, &cli.StringFlag{Name: p.Flag, Value: strconv.Itoa(p.Number), Usage: "`PORT` on each node for " + p.Serves})
	}
	return flags
}

// readPort returns the number that the flag of a port has.
func readPort(c *cli.Command, usual clusterdir.Port) (int, error) {
	text := c.String(usual.Flag)
	digits := strings.TrimPrefix(strings.TrimPrefix(text, "0.0.0.0:"), ":")
	n, err := strconv.ParseUint(digits, 10, 16)
	switch {
	case strings.ContainsAny(digits, ":."):
		return 0, fmt.Errorf("--%s %.80q: want only a port, such as %d, since each node has its own address", usual.Flag, text, usual.Number)
	case err != nil || n == 0:
		return 0, fmt.Errorf("--%s %.80q: want only a port, from 1 to 65535, such as %d", usual.Flag, text, usual.Number)
	}
	return int(n), nil
}

// readPorts returns all ports of a node. It refuses a port that a daemon is sure to find taken.
func readPorts(c *cli.Command, nodes []clusterdir.Node) ([]clusterdir.Port, error) {
	ports := clusterdir.DefaultPorts()
	if c.IsSet(zooKeeperPort.Flag) {
		ports = append(ports, zooKeeperPort)
	}
	for i, usual := range ports {
		var err error
		if ports[i].Number, err = readPort(c, usual); err != nil {
			return nil, err
		}
	}
	for i, p := range ports {
		if j := slices.IndexFunc(ports, func(other clusterdir.Port) bool { return other.Number == p.Number }); j < i {
			return nil, fmt.Errorf("%s and %s both have port %d: give one of them another port", nameFlag(c, ports[j]), nameFlag(c, p), p.Number)
		}
	}
	for _, s := range namedServers(c) {
		node := slices.IndexFunc(nodes, func(n clusterdir.Node) bool { return n.ListensAt(s.host) })
		port := slices.IndexFunc(ports, func(p clusterdir.Port) bool { return p.Number == s.port })
		if node >= 0 && port >= 0 {
			return nil, fmt.Errorf("--%s has %s, but %s takes port %d on node %s: give --%s another port",
				s.flag, broker.JoinAddress(s.host, int32(s.port)), nameFlag(c, ports[port]), s.port, nodes[node].Host, ports[port].Flag)
		}
	}
	return ports, nil
}

func nameFlag(c *cli.Command, p clusterdir.Port) string {
	if c.IsSet(p.Flag) {
		return "--" + p.Flag
	}
	return "the default of --" + p.Flag
}

// A server is a broker of Kafka or a member of its ZooKeeper, with the flag that names it.
type server struct {
	flag, host string
	port       int
}

// namedServers leaves out the addresses that it cannot parse, because nodeSettings reports those in the daemon's words.
func namedServers(c *cli.Command) (servers []server) {
	for _, text := range cmdline.ListItems(c.String("kafka")) {
		if _, address, hasProtocol := strings.Cut(text, "://"); hasProtocol {
			text = address
		}
		if host, port, err := broker.ParseAddress(text); err == nil {
			servers = append(servers, server{"kafka", host, int(port)})
		}
	}
	addresses, _, _ := oldzk.ParseAddress(c.String("zookeeper-from"))
	for _, address := range addresses {
		if host, port, err := broker.ParseAddress(address); err == nil {
			servers = append(servers, server{"zookeeper-from", host, int(port)})
		}
	}
	return servers
}
