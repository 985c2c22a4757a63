package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// cluster is three daemons with embedded etcd.
type cluster struct {
	b       *bench
	daemons []*daemon
}

// withEmptyCluster runs f on a new cluster whose daemons have these flags.
func (b *bench) withEmptyCluster(ctx context.Context, flags []string, f func(context.Context, *cluster) error) error {
	return b.withDaemons(ctx, func(ports) []string { return flags }, f)
}

// withDaemons is withEmptyCluster for flags that depend on a daemon's ports.
func (b *bench) withDaemons(ctx context.Context, flags func(ports) []string, f func(context.Context, *cluster) error) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	dir, err := os.MkdirTemp(b.dir, "cluster-")
	if err != nil {
		return err
	}
	c := &cluster{b: b}
	defer func() {
		for _, d := range c.daemons {
			err = errors.Join(err, d.Alive())
			d.Kill()
		}
		if !b.keep {
			err = errors.Join(err, os.RemoveAll(dir))
		}
	}()
	if err := c.start(ctx, dir, flags); err != nil {
		return err
	}
	return f(ctx, c)
}

func (c *cluster) start(ctx context.Context, dir string, flags func(ports) []string) error {
	all := []*ports{{}, {}, {}}
	if err := findPorts(all...); err != nil {
		return err
	}
	for i, p := range all {
		d, err := c.b.launchDaemon(filepath.Join(dir, strconv.Itoa(i+1)), *p, append(nodeFlags(all, i), flags(*p)...)...)
		if err != nil {
			return err
		}
		c.daemons = append(c.daemons, d)
	}
	return together(len(c.daemons), func(i int) error { return c.daemons[i].awaitReady(ctx) })
}

// nodeFlags make a daemon the node with that index in a new cluster.
func nodeFlags(all []*ports, index int) []string {
	var peers []string
	for i, p := range all {
		peers = append(peers, fmt.Sprintf("muster-%d=http://%s", i+1, loopback(p.peer)))
	}
	return []string{"--broker-id", strconv.Itoa(index + 1), "--etcd-initial-cluster", strings.Join(peers, ",")}
}

// createTopics returns when all 50 partitions of __consumer_offsets take commits, in etcd.
func (c *cluster) createTopics(ctx context.Context) error {
	if err := c.daemons[0].createTopic(ctx, commitTopic, commitOf); err != nil {
		return err
	}
	if err := c.newRouter().awaitCoordinators(ctx); err != nil {
		return err
	}
	var states struct{ Kvs []struct{ Value []byte } }
	if err := c.etcdctl(ctx, c.daemons[0], &states, "get", "--prefix", "/brokers/topics/__consumer_offsets/partitions/"); err != nil {
		return err
	}
	if len(states.Kvs) == 0 || !strings.Contains(string(states.Kvs[0].Value), `"store":"etcd"`) {
		return errors.New("this build does not store __consumer_offsets in etcd")
	}
	return nil
}

// etcdctl runs a command against the etcd of one daemon and decodes its output.
func (c *cluster) etcdctl(ctx context.Context, d *daemon, result any, args ...string) error {
	out, err := c.b.capture(ctx, startLimit, "etcdctl", append([]string{"etcdctl", "--endpoints", d.etcd, "--write-out", "json"}, args...)...)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), result)
}
