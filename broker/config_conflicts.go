package broker

import (
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// conflicts describes the pairs of settings that are each valid, but cannot work together. A daemon with
// one starts all the same, since earlier releases did. Call it only after check.
//
// A wildcard with an advertised loopback address is no conflict: it suits a container with published ports.
func (c *Config) conflicts() (list []string) {
	listen, advertise, _ := parseAddresses("", c.Listen, "", c.Advertise)
	others, _ := c.parseListeners()
	zooKeeper, _, _ := parseAddress(c.ZooKeeperListen, defaultZooKeeperPort)
	onlyLocal := isLoopbackHost(listen.host) && isLoopbackHost(advertise.host)
	add := func(format string, args ...any) { list = append(list, fmt.Sprintf(format, args...)) }

	if remote := beyondLoopback(c.ZooKeeperAllow); c.ZooKeeperListen != "" && len(remote) > 0 {
		admitted := len(c.ListenAllow) == 0 || slices.ContainsFunc(remote, func(n netip.Prefix) bool { return slices.ContainsFunc(c.ListenAllow, n.Overlaps) })
		switch {
		case isLoopbackHost(zooKeeper):
			add("--zookeeper-allow admits %s, but --zookeeper-listen %s serves only this machine", remote[0], c.ZooKeeperListen)
		case onlyLocal, isLoopbackHost(advertise.host) && !wildcard(zooKeeper):
			add("--zookeeper-listen %s serves the network, but sends its consumers to a broker at %s: give --listen and --advertise an address that they reach",
				c.ZooKeeperListen, advertise.host)
		case !admitted:
			add("--zookeeper-allow admits %s, but --listen-allow does not, so consumers there can join and cannot fetch", remote[0])
		}
	}
	isOpen := func(l *listener) bool { return !l.protocol.authenticates() && !isLoopbackHost(l.listen.host) }
	if remote := beyondLoopback(c.ListenAllow); len(remote) > 0 && onlyLocal && !slices.ContainsFunc(others, isOpen) {
		add("--listen-allow admits %s, but --listen %s serves only this machine", remote[0], c.Listen)
	}
	if peer := c.remoteEtcdPeer(); peer != "" && isLoopbackHost(advertise.host) && c.InnerAddress == "" && !wildcard(listen.host) {
		add("--etcd-initial-cluster has a node at %s, but this daemon tells the others that it is at %s: give --listen and --advertise an address that they reach",
			peer, advertise.host)
	}
	misleads := func(listen, advertise address) bool {
		return isLoopbackHost(advertise.host) && !isLoopbackHost(listen.host) && !wildcard(listen.host)
	}
	if misleads(listen, advertise) && c.InnerAddress == "" {
		add("--advertise %s sends clients to their own machine, but --listen is %s", c.Advertise, c.Listen)
	}
	for _, l := range others {
		if misleads(l.listen, l.advertise) {
			add("--listener-advertise sends the clients of %s to their own machine, but its --listener is at %s", l.name, l.listen.host)
		}
	}
	return list
}

// remoteEtcdPeer returns the host of a member of etcd that is not on loopback, if there are several members.
func (c *Config) remoteEtcdPeer() string {
	members := strings.Split(c.EtcdInitialCluster, ",")
	for _, member := range members {
		_, peer, _ := strings.Cut(member, "=")
		if u, err := url.Parse(peer); err == nil && len(members) > 1 && u.Hostname() != "" && !isLoopbackHost(u.Hostname()) {
			return u.Hostname()
		}
	}
	return ""
}

func isLoopbackHost(host string) bool {
	ip, _ := netip.ParseAddr(host)
	return ip.Unmap().IsLoopback() || strings.EqualFold(host, "localhost")
}

func beyondLoopback(networks []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(networks), func(n netip.Prefix) bool { return n.Masked().Addr().IsLoopback() })
}
