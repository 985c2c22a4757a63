package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// fleetPartitions is the size of the topic t, which each group of a fleet reads.
const fleetPartitions = 4

// A site is the cluster that a fleet runs on.
type site struct {
	b         *bench
	dir       string
	zooKeeper bool // the daemons open the ZooKeeper port
	cuttable  bool // the nodes reach each other through links
	links     peerLinks
	daemons   []*daemon
	etcds     []*daemon // the members of an external etcd, or nil
	metrics   []string  // the URL of each daemon's metrics
	web       http.Transport
	admin     []string   // the flags with which a tool logs in
	login     []string   // the flags with which a crowd logs in
	setup     [][]string // the commands that give the members their rights
}

// siteLaunchers has the values of -clusters.
var siteLaunchers = map[string]func(*site, context.Context) error{
	"one":      func(s *site, _ context.Context) error { return s.launchPlain(&ports{}) },
	"plain":    func(s *site, _ context.Context) error { return s.launchPlain(&ports{}, &ports{}, &ports{}) },
	"secure":   (*site).launchSecure,
	"external": (*site).launchExternal,
}

// nodes returns the processes that run etcd. Those are throttled, stopped and measured.
func (s *site) nodes() []*daemon {
	if s.etcds != nil {
		return s.etcds
	}
	return s.daemons
}

// run calls f while a new cluster runs that has the topic t.
func (s *site) run(ctx context.Context, cluster string, f func() error) (err error) {
	b := s.b
	defer s.links.close()
	if s.dir, err = os.MkdirTemp(b.dir, "site-"); err != nil {
		return err
	}
	defer func() {
		s.web.CloseIdleConnections()
		for _, d := range slices.Concat(s.daemons, s.etcds) {
			err = errors.Join(err, d.Alive())
			d.Kill()
		}
		if !b.keep {
			err = errors.Join(err, os.RemoveAll(s.dir))
		}
	}()
	if err := siteLaunchers[cluster](s, ctx); err != nil {
		return err
	}
	if err := together(len(s.daemons), func(i int) error { return s.daemons[i].awaitReady(ctx) }); err != nil {
		return err
	}
	for _, args := range append(s.setup, []string{"topics", "create", "t", "--partitions", strconv.Itoa(fleetPartitions)}) {
		if err := b.call(ctx, args[0], s.daemons[0].client(append(args, s.admin...)...)...); err != nil {
			return err
		}
	}
	return f()
}

func (s *site) launchPlain(nodes ...*ports) error {
	var more ports
	if err := findPorts(append(nodes, &more)...); err != nil {
		return err
	}
	pages := []int{more.kafka, more.client, more.peer}
	advertised := slices.Clone(nodes)
	if s.cuttable {
		for i, p := range nodes {
			advertised[i] = &ports{peer: s.links.add(p.peer)}
		}
	}
	for i, p := range nodes {
		flags := append(nodeFlags(advertised, i), "--http", loopback(pages[i]))
		if s.zooKeeper {
			flags = append(flags, withZooKeeper(*p)...)
		}
		d, err := s.b.launchDaemon(filepath.Join(s.dir, strconv.Itoa(i)), *p, append(flags, s.pprofFlags()...)...)
		if err != nil {
			return err
		}
		s.daemons = append(s.daemons, d)
		s.metrics = append(s.metrics, "http://"+loopback(pages[i])+"/metrics")
	}
	return nil
}

// launchSecure starts what muster cluster init writes. The ports of those settings are fixed, so each
// node gets a loopback address that is made from this process's id.
func (s *site) launchSecure(ctx context.Context) error {
	var hosts []string
	for i := range 3 {
		hosts = append(hosts, fmt.Sprintf("127.%d.%d.%d", 1+os.Getpid()/256%250, os.Getpid()%256, i+1))
	}
	// Connections between these addresses come from 127.0.0.1, which etcd looks for in a peer's certificate.
	create := append([]string{s.b.binary, "cluster", "init", "--name", "fleet", "--dir", s.dir, "--tls-san", "127.0.0.1"}, hosts...)
	user := []string{"profiles", "create", "fleet", "--dir", s.dir}
	if s.zooKeeper {
		create = append(create, "--zookeeper-listen", "2181", "--zookeeper-allow", "127.0.0.1/32")
		user = []string{"users", "create", "fleet", "--network", "127.0.0.1/32"}
	}
	if err := s.b.call(ctx, "cluster-init", create...); err != nil {
		return err
	}
	s.setup = [][]string{user, {"acls", "create", "--user", "fleet", "--operation", "read", "--topic", "t", "--group", "*"}}
	s.admin = []string{"--profile", filepath.Join(s.dir, "admin.profile")}
	s.login = []string{"-profile", filepath.Join(s.dir, "fleet.profile")}
	s.web.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
	s.web.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(readText(filepath.Join(s.dir, "ca.pem"))))
	for _, host := range hosts {
		d := &daemon{b: s.b, kafka: host + ":9092", zookeeper: host + ":2181", etcd: "https://" + host + ":2379"}
		// The scrapes begin before any user exists. Unlike a flag, the variable suits every build of -baseline.
		server := []string{"env", "MUSTER_HTTP_PUBLIC_METRICS=true", s.b.binary, "server", "--config", filepath.Join(s.dir, host, "muster.conf")}
		if err := d.launchCommand("server", append(server, s.pprofFlags()...)); err != nil {
			return err
		}
		s.daemons = append(s.daemons, d)
		s.metrics = append(s.metrics, "https://"+host+":8080/metrics")
	}
	return nil
}

// pprofFlags gives the port of -pprof to the first daemon.
func (s *site) pprofFlags() []string {
	if s.b.fleets.pprof == 0 || len(s.daemons) > 0 {
		return nil
	}
	return []string{"--pprof-listen", loopback(s.b.fleets.pprof)}
}

// throttle limits each daemon to a share of one core until end is called. 0 means no limit.
func (s *site) throttle(ctx context.Context, cores float64) (end func()) {
	var ends []func()
	if cores > 0 {
		for _, d := range s.nodes() {
			ends = append(ends, d.throttle(ctx, cores))
		}
	}
	return func() {
		for _, end := range ends {
			end()
		}
	}
}

func (s *site) signal(signal syscall.Signal) error {
	return together(len(s.nodes()), func(i int) error { return s.nodes()[i].Signal(signal) })
}

// usage returns the processor time and the resident memory of all daemons together.
func (s *site) usage() (cpu time.Duration, mib float64, err error) {
	for _, d := range s.nodes() {
		used, err1 := d.cpu()
		resident, err2 := d.memory("VmRSS")
		cpu += used
		mib += resident
		err = errors.Join(err, err1, err2)
	}
	return cpu, mib, err
}

// followConnections looks at the Kafka ports twice a second, until peak is called. That returns the most
// connections that one daemon has had. It asks the kernel, because the metrics would take a throttled daemon's time.
func (s *site) followConnections(ctx context.Context) (peak func() (int, error)) {
	ctx, cancel := context.WithCancel(ctx)
	var loop sync.WaitGroup
	var most int
	var err error
	loop.Go(func() {
		for last := false; !last && err == nil; {
			last = sleep(ctx, 500*time.Millisecond) != nil
			var open map[string]int
			open, err = countEstablished()
			for _, d := range s.daemons {
				most = max(most, open[kernelAddress(d.kafka)])
			}
		}
	})
	return func() (int, error) {
		cancel()
		loop.Wait()
		return most, err
	}
}

// countEstablished returns the number of TCP connections over IPv4, by the kernelAddress of their local end.
func countEstablished() (map[string]int, error) {
	const local, state, established = 1, 3, "01"
	table, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		return nil, fmt.Errorf("count connections: %w", err)
	}
	open := map[string]int{}
	for line := range strings.Lines(string(table)) {
		if fields := strings.Fields(line); len(fields) > state && fields[state] == established {
			open[fields[local]]++
		}
	}
	return open, nil
}

// kernelAddress spells an IPv4 address and a port as /proc/net/tcp does.
func kernelAddress(address string) string {
	a := netip.MustParseAddrPort(address)
	return fmt.Sprintf("%08X:%04X", binary.NativeEndian.Uint32(a.Addr().AsSlice()), a.Port())
}

// siteMetrics is what the daemons have counted since their start.
type siteMetrics struct {
	kafka  map[string]int // Kafka requests, by name
	lost   []int          // each daemon's own lost sessions
	leader int            // the daemon that leads etcd, or -1

	accepted, refused int // connections at the Kafka ports
}

func (s *site) readMetrics(ctx context.Context) (siteMetrics, error) {
	m := siteMetrics{kafka: map[string]int{}, lost: make([]int, len(s.daemons)), leader: -1}
	for i, e := range s.etcds {
		if text, err := s.getPage(ctx, e.etcd+"/metrics"); err == nil && strings.Contains(text, "\netcd_server_is_leader 1\n") {
			m.leader = i
		}
	}
	for i, url := range s.metrics {
		text, err := s.getPage(ctx, url)
		if err != nil {
			return m, fmt.Errorf("read the metrics: %w", err)
		}
		for line := range strings.Lines(text) {
			value, _ := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' ')+1:]), 64) // a comment has none
			switch {
			case strings.HasPrefix(line, `muster_wire_requests_total{api="`):
				m.kafka["Kafka "+strings.Split(line, `"`)[1]] += int(value)
			case strings.HasPrefix(line, "muster_sessions_lost_total"):
				m.lost[i] += int(value)
			case strings.HasPrefix(line, "muster_wire_connections_accepted_total"):
				m.accepted += int(value)
			case strings.HasPrefix(line, "muster_wire_connections_refused_total"):
				m.refused += int(value)
			case line == "etcd_server_is_leader 1\n":
				m.leader = i
			}
		}
	}
	return m, nil
}

func (s *site) getPage(ctx context.Context, url string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	res, err := (&http.Client{Transport: &s.web, Timeout: crowdLimit}).Do(req)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", url, res.Status)
	}
	text, err := io.ReadAll(res.Body)
	return string(text), err
}
