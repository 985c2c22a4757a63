package main

import (
	"context"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
)

const plainEtcdPackage = "internal/testkit/plainetcd"

// launchExternal starts three members of a plain etcd, and three daemons that use them.
func (s *site) launchExternal(ctx context.Context) error {
	program, err := s.b.buildAgainst(ctx, "", plainEtcdPackage)
	if err != nil {
		return err
	}
	nodes, more := []*ports{{}, {}, {}}, &ports{}
	if err := findPorts(append(nodes, more)...); err != nil {
		return err
	}
	var peers, endpoints []string
	for i, p := range nodes {
		peers = append(peers, fmt.Sprintf("etcd-%d=http://%s", i, loopback(p.peer)))
		endpoints = append(endpoints, "http://"+loopback(p.client))
	}
	for i, p := range nodes {
		name := fmt.Sprint("etcd-", i)
		e, err := s.b.launchEtcd(endpoints[i], program, name, filepath.Join(s.dir, name), loopback(p.client), loopback(p.peer), strings.Join(peers, ","))
		if err != nil {
			return err
		}
		s.etcds = append(s.etcds, e)
	}
	if err := together(len(nodes), func(i int) error { return s.etcds[i].awaitReady(ctx) }); err != nil {
		return err
	}
	for i, page := range []int{more.kafka, more.client, more.peer} {
		d := &daemon{b: s.b, kafka: loopback(nodes[i].kafka), zookeeper: loopback(nodes[i].zookeeper), etcd: endpoints[i]}
		flags := []string{"--data-dir", filepath.Join(s.dir, strconv.Itoa(i)), "--broker-id", strconv.Itoa(i + 1), "--listen", d.kafka,
			"--etcd-external", strings.Join(endpoints, ","), "--http", loopback(page)}
		if s.zooKeeper {
			flags = append(flags, withZooKeeper(*nodes[i])...)
		}
		if err := d.launch(append(flags, s.pprofFlags()...)); err != nil {
			return err
		}
		s.daemons = append(s.daemons, d)
		s.metrics = append(s.metrics, "http://"+loopback(page)+"/metrics")
	}
	return nil
}

// launchEtcd returns a member of etcd as a daemon that has no other port.
func (b *bench) launchEtcd(endpoint string, command ...string) (*daemon, error) {
	d := &daemon{b: b, etcd: endpoint}
	d.again = func() (*daemon, error) { return b.launchEtcd(endpoint, command...) }
	return d, d.launchCommand("etcd", command)
}
