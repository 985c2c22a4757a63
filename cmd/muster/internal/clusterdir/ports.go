package clusterdir

import (
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/internal/base/settingsfile"
)

// A Port is one on which each node listens.
type Port struct {
	Flag   string // the daemon's flag with that port, and that of muster cluster init
	Number int
	Serves string // whom or what the port serves, for the help
}

var (
	clientPort = Port{"etcd-listen-client", 2379, "etcd's clients"}
	peerPort   = Port{"etcd-listen-peer", 2380, "the other members of etcd"}
)

// DefaultPorts returns the ports that each cluster has. configTemplate has a place for each.
func DefaultPorts() []Port {
	return []Port{
		{"listen", 9092, "Muster's own processes, and Kafka clients that cannot log in"},
		{"listener", 9093, "Kafka clients with TLS and a password"},
		{"http", 8080, "the web page, the metrics and the probes"},
		clientPort,
		peerPort,
	}
}

func fillPorts(config string, ports []Port) string {
	for _, p := range ports {
		config = strings.ReplaceAll(config, "<"+p.Flag+">", strconv.Itoa(p.Number))
	}
	return config
}

// etcdURL returns the address of a node's etcd. Only the nodes' settings store the ports, so an operator's edit
// counts, and so do the folders that Salvage has found. A node whose folder is lost has the port of the others.
func (d *Dir) etcdURL(n Node, p Port) string {
	for _, source := range slices.Concat([]Node{n}, d.Nodes) {
		values, _, _ := settingsfile.Read(d.file(source.Host, Config)) // a file that cannot be read has no port
		if u, err := url.Parse(values[p.Flag]); err == nil && u.Port() != "" {
			return httpsURL(n.Host, u.Port())
		}
	}
	return httpsURL(n.Host, strconv.Itoa(p.Number))
}

func httpsURL(host, port string) string { return "https://" + net.JoinHostPort(host, port) }

// ListensAt reports whether a node's ports are certainly open at a host, as that node resolves it. No name is
// looked up, because the directory is written on another machine.
func (n Node) ListensAt(host string) bool {
	parsed, _ := ParseHost(host) // what is no host matches nothing
	if listenHost(n.Host) == wildcardHost {
		ip, _ := netip.ParseAddr(parsed)
		return parsed == n.Host || parsed == "localhost" || (ip.Is4() && ip.IsLoopback())
	}
	return resolveLocalhost(parsed) == resolveLocalhost(n.Host)
}

func resolveLocalhost(host string) string {
	if host == "localhost" {
		return "127.0.0.1"
	}
	return host
}
