package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// The ballast makes a database of 500 MiB, because each key takes a page of 4 KiB.
	ballastValue, ballastKeys, ballastTxns = 2 << 10, 128, 1000

	compactMembers, compactShards = 3, 6
	compactLimit                  = 10 * time.Minute
)

// measureCompact counts the sessions that muster registry compact costs three daemons and three workers.
func (b *bench) measureCompact(ctx context.Context) error {
	return b.withEmptyCluster(ctx, nil, func(ctx context.Context, c *cluster) error {
		d := c.daemons[0]
		if err := c.storeBallast(ctx); err != nil {
			return err
		}
		if err := b.call(ctx, "topics-create", d.client("topics", "create", "shards", "--partitions", strconv.Itoa(compactShards), "--no-log")...); err != nil {
			return err
		}
		var children atomic.Int64
		for _, at := range c.daemons[:compactMembers] {
			worker, err := b.start(spec{name: "run", lines: func(string, time.Time) { children.Add(1) },
				args: append(at.client("run", "--group", "work", "--topic", "shards"), "--", "sh", "-c", "echo started; exec sleep 86400")})
			if err != nil {
				return err
			}
			defer worker.Kill()
		}
		for range b.runs {
			if err := c.compactOnce(ctx, &children); err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *cluster) storeBallast(ctx context.Context) error {
	c.b.progress("compact: store %d keys …", ballastKeys*ballastTxns)
	const writers = 4
	value := strings.Repeat("x", ballastValue)
	return together(writers, func(writer int) error {
		for txn := writer; txn < ballastTxns; txn += writers {
			var script strings.Builder
			script.WriteString("\n") // no conditions
			for key := range ballastKeys {
				fmt.Fprintf(&script, "put /ballast/%04d/%03d %s\n", txn, key, value)
			}
			if err := c.runTxn(ctx, script.String()+"\n\n"); err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *cluster) runTxn(ctx context.Context, script string) error {
	f, err := os.CreateTemp(c.b.dir, "txn-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	if _, err := f.WriteAt([]byte(script), 0); err != nil {
		return err
	}
	p, err := c.b.start(spec{name: "etcdctl-txn", stdin: f, args: []string{"etcdctl", "--endpoints", c.daemons[0].etcd, "--command-timeout", startLimit.String(), "txn"}})
	if err != nil {
		return err
	}
	defer p.Kill()
	return p.wait(ctx, startLimit)
}

// compactOnce watches the registrations, each of which is deleted when its session ends.
func (c *cluster) compactOnce(ctx context.Context, children *atomic.Int64) error {
	b, d := c.b, c.daemons[0]
	if err := c.awaitWorkers(ctx); err != nil {
		return err
	}
	var lost atomic.Int64
	var watches []*process
	for _, prefix := range []string{"/brokers/ids/", "/consumers/work/ids/"} {
		watch, err := b.start(spec{name: "etcdctl-watch", args: []string{"etcdctl", "--endpoints", d.etcd, "watch", "--prefix", prefix},
			lines: func(line string, _ time.Time) {
				if line == "DELETE" {
					lost.Add(1)
				}
			}})
		if err != nil {
			return err
		}
		defer watch.Kill()
		watches = append(watches, watch)
	}
	if err := sleep(ctx, 2*time.Second); err != nil { // for the watches, and the last children
		return err
	}
	started, began := children.Load(), time.Now()
	out, err := b.capture(ctx, compactLimit, "compact", d.client("registry", "compact", "-o", "json")...)
	if err != nil {
		return err
	}
	took := time.Since(began)
	var members []struct {
		After float64 `json:"after_bytes"`
	}
	if err := json.Unmarshal([]byte(out), &members); err != nil || len(members) != len(c.daemons) {
		return errors.Join(fmt.Errorf("compact has printed %q", out), err)
	}
	if err := errors.Join(sleep(ctx, aftermath), watches[0].Alive(), watches[1].Alive()); err != nil {
		return err
	}
	b.figure("compact", "sessions lost, of 3 daemons and 3 workers", "count").target(0).add(float64(lost.Load()))
	b.figure("compact", "children started again, of 6", "count").target(0).add(float64(children.Load() - started))
	b.figure("compact", "the command takes", "s").addTime(took)
	b.figure("compact", "a member's database afterwards", "MiB").add(members[0].After / (1 << 20))
	return nil
}

// awaitWorkers returns when each worker owns a shard, and each shard has an owner.
func (c *cluster) awaitWorkers(ctx context.Context) error {
	return until(ctx, 200*time.Millisecond, startLimit, "the workers share the shards", func() (bool, error) {
		var owners struct{ Kvs []struct{ Lease int64 } }
		err := c.etcdctl(ctx, c.daemons[0], &owners, "get", "--prefix", "/consumers/work/owners/")
		sessions := map[int64]bool{}
		for _, kv := range owners.Kvs {
			sessions[kv.Lease] = true
		}
		return len(owners.Kvs) == compactShards && len(sessions) == compactMembers, err
	})
}
