package demo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/oldzk/fakezk"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A migration is the stage of the scene "migrate". The demo's first daemon plays Kafka.
type migration struct {
	*show
	g               *group
	old, port       string // the addresses of the old ZooKeeper, and of the second daemon's port
	front, registry string // of that daemon's page and etcd
}

// migrateToKafka takes a group from a simulated ZooKeeper to Kafka, by the steps of docs/migrate.md.
func (s *show) migrateToKafka(ctx context.Context) error {
	m := &migration{show: s, g: s.group(role{Group: "shipping", Topic: ordersTopic, Kafka: true}, ordersPartitions)}
	s.say("Stage", "ZooKeeper and the consumers of Kafka 0.8 are simulated, and the demo's daemon plays Kafka. "+
		"A second daemon runs in front of both. That one is real, and so are the commands and the Kafka client.")
	if err := m.setUp(ctx); err != nil {
		return err
	}
	stopOld := m.startOld(ctx, "old-zk", m.old)
	if err := m.g.settle(ctx); err != nil {
		return err
	}
	s.say("We do", "The group \"shipping\" reads through ZooKeeper. We deploy it with Muster's address: old-m starts, and old-zk stops.")
	s.say("Watch", "http://%s/?view=cutover\nThe group moves from left to right.", m.front)
	m.g.mark()
	stopAtMuster := m.startOld(ctx, "old-m", m.port)
	if err := m.finishRoll(ctx, "finish the roll to Muster", stopOld, "old-m"); err != nil {
		return err
	}
	first := s.showOutcome(m.g, "old-m has waited without partitions, and goes on where old-zk has stopped")

	s.say("We do", "We run \"muster offsets migrate shipping\". Then a current client starts at Kafka, and old-m stops.")
	m.g.mark()
	if _, err := m.run("offsets", "migrate", "shipping"); err != nil {
		return err
	}
	if err := m.g.start(ctx, "new"); err != nil {
		return err
	}
	if err := m.finishRoll(ctx, "finish the roll to Kafka", stopAtMuster, "new"); err != nil {
		return err
	}
	second := s.showOutcome(m.g, "The group no longer needs ZooKeeper or Muster")

	proof, err := m.run("cutover", "verify", "shipping")
	if err != nil {
		return err
	}
	s.say("We do", "We run \"muster cutover verify shipping\".")
	s.say("We see", "%s", strings.TrimSpace(proof))
	if first.repeated+first.skipped+second.repeated+second.skipped > 0 || !strings.Contains(proof, "2 intact") {
		return errors.New("expected each record once, and two intact moves")
	}
	s.say("Why", "One side has the group at a time, and its offsets follow it. The steps for your own groups are in docs/migrate.md.")
	s.say("Try", "muster cutover status --etcd-endpoints %s", m.registry)
	return nil
}

func (m *migration) setUp(ctx context.Context) (err error) {
	var listen, peer string
	for _, address := range []*string{&m.old, &m.port, &m.front, &m.registry, &listen, &peer} {
		if *address, err = m.reserveAddress(); err != nil {
			return err
		}
	}
	m.registry = "http://" + m.registry
	kafka, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, m.producer)
	if err != nil {
		return fmt.Errorf("ask for the cluster id: %w", err)
	}
	ln, err := forksafe.Listen("tcp", m.old)
	if err != nil {
		return err
	}
	old := fakezk.New(*kafka.ClusterID, map[string]int{ordersTopic: ordersPartitions})
	m.work.Go(func() { old.Serve(ctx, ln) })
	_, err = m.spawn("the daemon in front of Kafka", nil, "server", "--log-level", "error", "--data-dir", filepath.Join(m.dir, "front"),
		"--listen", listen, "--http", m.front, "--etcd-listen-client", m.registry, "--etcd-listen-peer", "http://"+peer,
		"--session-timeout", "60s", "--offsets-topic-num-partitions", "1",
		"--kafka", m.broker, "--zookeeper-listen", m.port, "--zookeeper-from", m.old)
	if err != nil {
		return err
	}
	return waitFor(ctx, func(ctx context.Context) error { return get(ctx, "http://"+m.front+"/", "readyz", "") })
}

// run returns the output of a command for the second daemon.
func (m *migration) run(args ...string) (string, error) {
	out, err := m.command(append(args, "--etcd-endpoints", m.registry)...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("muster %s: %s", strings.Join(args, " "), exit.Stderr)
	}
	return string(out), err
}

// finishRoll waits until the survey advises next, stops the last consumer, and waits for its successor.
func (m *migration) finishRoll(ctx context.Context, next string, stop func(), successor string) error {
	err := waitFor(ctx, func(context.Context) error {
		if status, _ := m.run("cutover", "status", "shipping"); !strings.Contains(status, next) { // it fails while ZooKeeper is needed
			return fmt.Errorf("muster cutover status does not say %q:\n%s", next, status)
		}
		return nil
	})
	if err != nil {
		return err
	}
	stop()
	return waitFor(ctx, func(context.Context) error {
		if slices.ContainsFunc(m.g.outcome(), func(p partition) bool { return p.owner != successor || !p.flowing }) {
			return errors.New(successor + " does not read all partitions")
		}
		return nil
	})
}

// startOld starts a simulated consumer, which counts the records up to the end of each log as handled.
func (m *migration) startOld(ctx context.Context, name, address string) (stop func()) {
	tell := func(e event, partition int32, offset int64) {
		m.ledger.add(report{Group: m.g.role.Group, Member: name, Time: time.Now(), Event: e, Partition: partition, Offset: offset})
	}
	c := fakezk.Consumer{Group: m.g.role.Group, Name: name, Topics: []string{ordersTopic}, Address: address, Dial: net.DialTimeout, Interval: 200 * time.Millisecond}
	c.Owns = func(owned map[string][]int32) {
		for p := range int32(ordersPartitions) {
			tell(eventStopped, p, 0)
		}
		for _, p := range owned[ordersTopic] {
			tell(eventBegan, p, 0)
		}
	}
	c.Read = func(topic string, number int32, offset int64) int64 {
		p := registry.TopicPartition{Topic: topic, Number: number}
		end := groupapi.Logs(ctx, m.producer, []registry.TopicPartition{p}, groupapi.Latest)[p]
		if offset < 0 {
			return end
		}
		for ; offset < end; offset++ {
			tell(eventHandled, number, offset)
		}
		return offset
	}
	running, cancel := context.WithCancel(ctx)
	m.work.Go(func() { _ = c.Run(running) }) // the ledger shows a failure
	return cancel
}
