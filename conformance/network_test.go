package conformance

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
)

// network is a proxy in front of each etcd port of three daemons. It can cut one daemon off from
// etcd and leave its Kafka port open, so that clients still talk to a coordinator that is deposed.
type network struct {
	current atomic.Pointer[networkCut]
}

type networkCut struct {
	node   *cluster
	pid    int
	healed chan struct{}
}

// newNetwork must be called before the daemons start.
func newNetwork(c *three) *network {
	c.t.Helper()
	w := new(network)
	var members []string
	for _, n := range c.nodes {
		n.etcdProxy = w.proxy(n, n.etcd)
		members = append(members, fmt.Sprintf("muster-%d=%s", n.id, w.proxy(n, n.peer)))
	}
	c.flags = append(c.flags, "--etcd-initial-cluster", strings.Join(members, ","))
	return w
}

// cut holds back all bytes to and from a daemon. They arrive after heal, as TCP would deliver them.
func (w *network) cut(n *cluster) (heal func()) {
	cut := &networkCut{node: n, pid: n.daemon.Pid(), healed: make(chan struct{})}
	w.current.Store(cut)
	return func() {
		w.current.Store(nil)
		close(cut.healed)
	}
}

// proxy returns a new URL that leads to a URL of a daemon.
func (w *network) proxy(n *cluster, url string) string {
	n.t.Helper()
	ln := must(n.t, func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:"+freePorts(n.sandbox, 1)[0]) })
	n.t.Cleanup(func() { ln.Close() })
	go func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
			if err != nil {
				client.Close()
				continue
			}
			go w.forward(n, client, client, server)
			go w.forward(n, client, server, client)
		}
	}()
	return "http://" + ln.Addr().String()
}

// forward copies one direction of a client's connection to daemon n.
func (w *network) forward(n *cluster, client, from, to net.Conn) {
	defer from.Close()
	defer to.Close()
	var checked *networkCut
	for buffer := make([]byte, 32<<10); ; {
		size, err := from.Read(buffer)
		if cut := w.current.Load(); cut != nil && cut != checked {
			if checked = cut; cut.node == n || dialedBy(cut.pid, client) {
				select {
				case <-cut.healed:
				case <-n.t.Context().Done():
				}
			}
		}
		if _, failed := to.Write(buffer[:size]); err != nil || failed != nil {
			return
		}
	}
}

// dialedBy reports whether a process holds the other end of an accepted connection. All daemons
// dial from the same address, so only the kernel's table of sockets tells them apart.
func dialedBy(pid int, conn net.Conn) bool {
	ends := fmt.Sprintf(":%04X 0100007F:%04X ", conn.RemoteAddr().(*net.TCPAddr).Port, conn.LocalAddr().(*net.TCPAddr).Port)
	table, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/tcp", pid)) // a process that has ended holds nothing
	_, row, found := strings.Cut(string(table), ends)
	if !found {
		return false
	}
	row, _, _ = strings.Cut(row, "\n")
	socket := "socket:[" + strings.Fields(row)[6] + "]"
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	return slices.ContainsFunc(files, func(file string) bool {
		target, err := os.Readlink(file)
		return err == nil && target == socket
	})
}
