package broker

import (
	"context"

	"github.com/muster-io/muster/broker/internal/coord/etcdlog"
	"github.com/muster-io/muster/broker/internal/coord/leaders"
)

// assembleLeaders creates the part that leads the offsets topic's partitions in etcd. It and
// the coordinator use each other.
func (d *Daemon) assembleLeaders() {
	cfg := &d.cfg
	d.leaders = leaders.New(leaders.Options{
		BrokerID: cfg.ID, Topic: d.host.Topic(), SessionTimeout: cfg.SessionTimeout, CommitTimeout: cfg.OffsetsCommitTimeout,
		Store: d.store, Root: cfg.Root, Session: d.registration, Coordinator: d.host, Dial: d.Dialer().DialContext,
		Died: d.replaceEtcdLeader, Unfit: d.cutFromKafka(), Import: d.logs.Import,
		Piggyback: etcdlog.Piggyback(d.offsets.Piggyback).And(d.zk.piggyback), Metrics: d.metrics, Logger: d.log, Failures: d.failures,
	})
	d.host.SetLeaders(d.leaders)
	d.state.SetOtherStore(d.leaders.Partition)
}

// replaceEtcdLeader spares the takeover etcd's election timeout, if the dead daemon led etcd.
func (d *Daemon) replaceEtcdLeader(ctx context.Context) {
	if d.server != nil {
		d.server.ReplaceDeadLeader(ctx)
	}
}

// prefersEtcd reports whether a new offsets topic is to be stored in etcd. That helps only if
// etcd and another daemon can outlive this one. With --kafka it also keeps all records off the
// daemon's logs.
func (d *Daemon) prefersEtcd() bool {
	if d.kafka != nil {
		return true
	}
	if d.server != nil {
		return d.server.Members() >= 3
	}
	return d.leaders.Daemons() >= 2
}
