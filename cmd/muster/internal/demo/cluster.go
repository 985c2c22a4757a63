package demo

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

const (
	ordersTopic      = "orders"
	ordersPartitions = 6
	ordersPerSecond  = 60

	// These are the defaults of muster server.
	root     registry.Root = ""
	brokerID int32         = 1
)

// cluster is the daemon, the producer, and the connections to them.
type cluster struct {
	processes
	dir                string
	addresses          []string
	broker, etcd, page string
	store              *etcdclient.Store
	producer           *kgo.Client
	groups             []*group
	// All members report through one pipe, so their reports arrive in the order of events.
	reports *os.File
	ledger  ledger
}

// start starts the cluster, which runs until ctx ends. Call close even if it fails.
func (c *cluster) start(ctx context.Context, program string, fail context.CancelCauseFunc) (err error) {
	c.ctx, c.program, c.fail = ctx, program, fail
	if _, err := c.spawnChild(role{Name: keeperName}, nil); err != nil {
		return err
	}
	if err := c.startDaemon(ctx); err != nil {
		return err
	}
	if c.store, err = etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{c.etcd}, DialTimeout: waitLimit, Logger: slog.New(slog.DiscardHandler)}); err != nil {
		return err
	}
	c.producer, err = newProducer(c.broker)
	if err != nil {
		return err
	}
	if err := c.createTopic(ctx, ordersTopic, ordersPartitions, brokerID); err != nil {
		return err
	}
	c.work.Go(func() { c.keepProducing(ctx, ordersTopic) })
	return c.readReports()
}

func (c *cluster) startDaemon(ctx context.Context) (err error) {
	if c.dir, err = os.MkdirTemp("", "muster-demo-"); err != nil {
		return fmt.Errorf("make a temporary directory: %w", err)
	}
	for range 4 {
		if _, err := c.reserveAddress(); err != nil {
			return err
		}
	}
	c.broker, c.etcd, c.page = c.addresses[0], "http://"+c.addresses[1], "http://"+c.addresses[2]+"/"
	_, err = c.spawnDaemon("the daemon", "--data-dir", c.dir, "--listen", c.broker, "--http", c.addresses[2],
		"--etcd-listen-client", c.etcd, "--etcd-listen-peer", "http://"+c.addresses[3], "--session-timeout", "60s")
	if err != nil {
		return err
	}
	return waitFor(ctx, func(ctx context.Context) error { return get(ctx, c.page, "readyz", "") })
}

// reserveAddress returns a free address, which close releases.
func (c *cluster) reserveAddress() (string, error) {
	address, err := freeport.Address()
	if err == nil {
		c.addresses = append(c.addresses, address)
	}
	return address, err
}

func (c *cluster) spawnDaemon(name string, flags ...string) (*process, error) {
	return c.spawn(name, nil, append([]string{"server", "--log-level", "error",
		"--group-initial-rebalance-delay-ms", "0", "--offsets-topic-num-partitions", "1",
		// Members of KIP-848 hear of a change as soon as the other Kafka clients do.
		"--group-consumer-heartbeat-interval-ms", "500", "--group-consumer-min-heartbeat-interval-ms", "500",
		// These keep the logs small and the disk quiet, however long the demo runs.
		"--topic-config", "segment.bytes=1048576,retention.bytes=1048576,flush.ms=60000"}, flags...)...)
}

// get asks a daemon's HTTP port for a path. Unless line is empty, the answer must contain it.
func get(ctx context.Context, page, path, line string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, page+path, nil)
	if err != nil {
		return err
	}
	res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return fmt.Errorf("ask the daemon for /%s: %w", path, err)
	}
	defer res.Body.Close()
	for lines := bufio.NewScanner(res.Body); res.StatusCode == http.StatusOK && lines.Scan(); {
		if line == "" || lines.Text() == line {
			return nil
		}
	}
	return fmt.Errorf("the daemon answers /%s with %s, without %q", path, res.Status, line)
}

func (c *cluster) createTopic(ctx context.Context, name string, partitions int32, brokers ...int32) error {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	spec := registry.TopicSpec{Name: name, Partitions: partitions, ReplicationFactor: 1}
	_, err := registry.CreateTopic(ctx, c.store, root, spec, brokers)
	return err
}

// produce writes n records to the first partitions of a topic, in turn.
func (c *cluster) produce(ctx context.Context, topic string, partitions, n int) {
	for i := range n {
		r := &kgo.Record{Topic: topic, Partition: int32(i % partitions), Value: []byte("item " + strconv.Itoa(i))}
		c.producer.Produce(ctx, r, func(_ *kgo.Record, err error) {
			if err != nil {
				c.fail(fmt.Errorf("produce to %s: %w", topic, err))
			}
		})
	}
}

func (c *cluster) keepProducing(ctx context.Context, topic string) {
	for pause.Sleep(ctx, time.Second*ordersPartitions/ordersPerSecond) {
		c.produce(ctx, topic, ordersPartitions, ordersPartitions)
	}
}

func (c *cluster) readReports() error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	c.reports = w
	c.work.Go(func() {
		defer r.Close()
		for dec := json.NewDecoder(r); ; {
			var rep report
			if err := dec.Decode(&rep); err != nil {
				c.fail(fmt.Errorf("read the members' reports: %w", err))
				return
			}
			c.ledger.add(rep)
		}
	})
	return nil
}

// close removes everything. The context of start must have ended.
func (c *cluster) close() error {
	if c.reports != nil {
		c.reports.Close()
	}
	c.work.Wait()
	if c.producer != nil {
		c.producer.Close()
	}
	if c.store != nil {
		c.store.Close()
	}
	for _, address := range c.addresses {
		freeport.Release(address)
	}
	return os.RemoveAll(c.dir)
}
