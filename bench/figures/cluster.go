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
	"sync/atomic"
	"time"
)

// cluster is three daemons with embedded etcd.
type cluster struct {
	b       *bench
	daemons []*daemon
	victim  atomic.Pointer[daemon] // the one that is about to end, or has ended
}

// withCluster runs f on a new cluster that has commitTopic. A daemon that was restarted
// coordinates nothing for its first 30 s, so a new cluster is the quicker way to the next fault.
func (b *bench) withCluster(ctx context.Context, f func(context.Context, *cluster) error) error {
	return b.withEmptyCluster(ctx, nil, func(ctx context.Context, c *cluster) error {
		if err := c.createTopics(ctx); err != nil {
			return err
		}
		return f(ctx, c)
	})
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
			if d != c.victim.Load() {
				err = errors.Join(err, d.Alive())
			}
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
	if err := c.survivor().createTopic(ctx, commitTopic, commitOf); err != nil {
		return err
	}
	if err := c.newRouter().awaitCoordinators(ctx); err != nil {
		return err
	}
	var states struct{ Kvs []struct{ Value []byte } }
	if err := c.etcdctl(ctx, c.survivor(), &states, "get", "--prefix", "/brokers/topics/__consumer_offsets/partitions/"); err != nil {
		return err
	}
	if len(states.Kvs) == 0 || !strings.Contains(string(states.Kvs[0].Value), `"store":"etcd"`) {
		return errors.New("this build does not store __consumer_offsets in etcd")
	}
	return nil
}

// survivor returns a daemon that is not the victim.
func (c *cluster) survivor() *daemon {
	if c.victim.Load() == c.daemons[0] {
		return c.daemons[1]
	}
	return c.daemons[0]
}

// chooseVictim picks the daemon that leads etcd, or one that does not.
func (c *cluster) chooseVictim(ctx context.Context, leadsEtcd bool) (*daemon, error) {
	err := until(ctx, 100*time.Millisecond, startLimit, "find the leader of etcd", func() (bool, error) {
		for _, d := range c.daemons {
			var members []struct {
				Status struct {
					Leader uint64
					Header struct {
						ID uint64 `json:"member_id"`
					}
				}
			}
			if err := c.etcdctl(ctx, d, &members, "endpoint", "status"); err != nil {
				return false, err
			}
			for _, m := range members {
				if s := m.Status; s.Leader != 0 && (s.Leader == s.Header.ID) == leadsEtcd {
					c.victim.Store(d)
					return true, nil
				}
			}
		}
		return false, nil
	})
	return c.victim.Load(), err
}

// revision returns the revision of etcd, which each write raises by one.
func (c *cluster) revision(ctx context.Context) (int64, error) {
	var r struct{ Header struct{ Revision int64 } }
	err := c.etcdctl(ctx, c.survivor(), &r, "get", "/")
	return r.Header.Revision, err
}

// etcdctl runs a command against the etcd of one daemon and decodes its output.
func (c *cluster) etcdctl(ctx context.Context, d *daemon, result any, args ...string) error {
	out, err := c.b.capture(ctx, startLimit, "etcdctl", append([]string{"etcdctl", "--endpoints", d.etcd, "--write-out", "json"}, args...)...)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), result)
}
