package main

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/muster-io/muster/internal/testkit/rig"
)

var cutoverParts = []part{
	{"survey", (*bench).measureSurvey},
	{"dead", (*bench).measureDeadGroups},
	{"blocker", (*bench).measureBlocker},
	{"restarts", (*bench).measureRestarts},
	{"resting", (*bench).measureResting},
	{"copies", (*bench).measureCopies},
	{"roll", (*bench).measureRolls},
}

func (b *bench) measureCutover(ctx context.Context) error {
	return b.runParts(ctx, "cutover", cutoverParts)
}

const oldChroot = "/kafka"

// startOldKafka runs ZooKeeper 3.8, and one broker of Kafka 3.9 in its chroot oldChroot. The field
// zookeeper of the result lacks that chroot. settings are lines of zoo.cfg.
func (b *bench) startOldKafka(ctx context.Context, settings ...string) (_ *peer, err error) {
	root, err := rig.Repository()
	if err != nil {
		return nil, err
	}
	jars, err := rig.Jars(ctx, b.progress, "kafka-3.9")
	if err != nil {
		return nil, err
	}
	ports, err := freePorts()
	if err != nil {
		return nil, err
	}
	p := &peer{name: "3.9", address: loopback(ports.kafka), zookeeper: loopback(ports.zookeeper)}
	defer func() {
		if err != nil {
			p.kill()
		}
	}()
	dir := filepath.Join(b.dir, fmt.Sprint("kafka-39-", ports.kafka))
	argv := []string{"env", "JAVA_OPTS=" + strings.Join(javaOptions, " "), filepath.Join(root, "conformance", "peers", "zookeeper-3.8", "run"),
		"serve", dir + "-zookeeper", "--port", fmt.Sprint(ports.zookeeper)}
	if err := p.serve(ctx, b, "zookeeper-3.8", append(argv, settings...), func() bool { return rig.ZooKeeperAnswers(p.zookeeper) }); err != nil {
		return nil, err
	}
	conf, err := b.writeLines(filepath.Base(dir)+".properties", "broker.id=1", "listeners=PLAINTEXT://"+p.address, "log.dirs="+dir,
		"zookeeper.connect="+p.zookeeper+oldChroot, "offsets.topic.replication.factor=1", "offsets.topic.num.partitions=5")
	if err != nil {
		return nil, err
	}
	options := []string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
	return p, p.serve(ctx, b, "kafka-3.9", java(jars, options, "kafka.Kafka", conf), p.answers)
}
