package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// Muster's rate is at least this multiple of another's.
	targetOfSyncedKafka = 3.0
	targetOfKafka       = 1.0
	targetOfStandIn     = 0.8

	targetVisible    = 1.5 // times the stand-in's, at most
	targetAbortDelay = 1.0 // seconds
)

// txnRival is a Kafka that Muster's transactions are compared with.
type txnRival struct {
	*store
	section string
	target  float64
}

func (b *bench) runLength() time.Duration { return time.Duration(b.seconds * float64(time.Second)) }

// startStore starts a daemon with its defaults.
func (b *bench) startStore(ctx context.Context, name, dir string) (*store, error) {
	p, err := freePorts()
	if err != nil {
		return nil, err
	}
	data := filepath.Join(b.dir, dir)
	d, err := b.startDaemon(ctx, data, p)
	if err != nil {
		return nil, err
	}
	return &store{name: name, address: d.kafka, server: d.process, logs: filepath.Join(data, "logs")}, nil
}

func (b *bench) measureTransactions(ctx context.Context) error {
	muster, err := b.startStore(ctx, "Muster", "transactions")
	if err != nil {
		return err
	}
	defer muster.server.Kill()
	if err := muster.create(ctx, txnTopic, txnPartitions, flushDefault); err != nil {
		return err
	}
	var rivals []txnRival
	if b.kafkas {
		rivals = []txnRival{{nil, "transactions, fsync : page cache", targetOfKafka}, {nil, "transactions, fsync : fsync", targetOfSyncedKafka}}
	}
	for i := range rivals {
		k, err := b.startKafka44(ctx, 1, i == 1, "transaction.state.log.replication.factor=1", "transaction.state.log.min.isr=1")
		if err != nil {
			return err
		}
		defer k.kill()
		rivals[i].store = &store{name: "Kafka " + k.name, address: k.address, server: k.server}
		if err := rivals[i].create(ctx, txnTopic, txnPartitions, flushDefault); err != nil {
			return err
		}
	}
	loads := []txnLoad{{standIn, 1, false}, {standIn, 1, true}, {standIn, txnPartitions, false}, {standIn, txnPartitions, true}}
	if err := b.warmTransactions(ctx, loads, muster, rivals); err != nil {
		return err
	}
	for run := range b.runs {
		b.progress("transactions: run %d …", run+1)
		for _, l := range loads {
			if err := b.compareTransactions(ctx, l, muster, rivals); err != nil {
				return err
			}
		}
		for _, protocol := range []txnProtocol{firstProtocol, secondProtocol} {
			delay, err := abortDelay(ctx, muster, protocol)
			if err != nil {
				return fmt.Errorf("wait for a timeout in the %s: %w", protocol, err)
			}
			b.figure("transactions", string(protocol)+": from the timeout to the abort", "s").target(targetAbortDelay).addTime(delay)
		}
	}
	return muster.server.stop(ctx)
}

// warmTransactions warms each server up with each load in both protocols.
func (b *bench) warmTransactions(ctx context.Context, loads []txnLoad, muster *store, rivals []txnRival) error {
	stores := []*store{muster}
	for _, r := range rivals {
		stores = append(stores, r.store)
	}
	for _, l := range slices.Backward(loads) { // the most producers first, who warm a JVM up soonest
		for _, l.protocol = range []txnProtocol{firstProtocol, secondProtocol} {
			err := b.warmStores(ctx, stores, l.String(), func(s *store) (float64, error) {
				r, err := l.measure(ctx, s, b.runLength())
				return r.rate, err
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// compareTransactions runs a stand-in, and then the same load in each protocol on each server.
func (b *bench) compareTransactions(ctx context.Context, l txnLoad, muster *store, rivals []txnRival) error {
	named := func(what, unit string) *figure { return b.figure("transactions", l.String()+": "+what, unit) }
	var plain txnResult
	for _, l.protocol = range []txnProtocol{standIn, firstProtocol, secondProtocol} {
		ours, err := l.measure(ctx, muster, b.runLength())
		if err != nil {
			return err
		}
		named("rate", "1/s").add(ours.rate)
		named("visible", "ms").add(ours.visibleMs)
		if l.protocol == standIn {
			plain = ours
			continue
		}
		named("rate, of the stand-in's", "ratio").atLeast(targetOfStandIn).add(ours.rate / plain.rate)
		if l.producers == 1 {
			named("visible, of the stand-in's", "ratio").target(targetVisible).add(ours.visibleMs / plain.visibleMs)
		}
		for _, r := range rivals {
			theirs, err := l.measure(ctx, r.store, b.runLength())
			if err != nil {
				return err
			}
			c := b.comparison(r.section, l.String())
			c.measure("transactions/s", &judged{Target: &r.target, Least: true}).add(ours.rate, &theirs.rate)
			c.measure("visible, ms", &judged{}).add(ours.visibleMs, &theirs.visibleMs)
		}
	}
	return nil
}

// abortDelay abandons a transaction, and returns how long after its timeout a reader has the marker.
func abortDelay(ctx context.Context, s *store, protocol txnProtocol) (time.Duration, error) {
	const timeout = time.Second
	ctx, cancel := context.WithTimeout(ctx, transferLimit)
	defer cancel()
	p, err := txnLoad{protocol: protocol}.newProducer(s.address, 0, kgo.TransactionTimeout(timeout))
	if err != nil {
		return 0, err
	}
	defer p.Close()
	if err := p.checkProtocol(ctx); err != nil {
		return 0, err
	}
	due := time.Now().Add(timeout)
	if err := errors.Join(p.BeginTransaction(), p.write(ctx, 1)); err != nil {
		return 0, err
	}
	reader, err := newTxnReader(s.address, []*txnProducer{p}, kgo.KeepControlRecords())
	if err != nil {
		return 0, err
	}
	defer reader.Close()
	err = reader.PollFetches(ctx).Err()
	return time.Since(due), err
}
