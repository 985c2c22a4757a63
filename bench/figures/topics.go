package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// store is a server that records go to and come from.
type store struct {
	name    string
	address string
	server  *process
	logs    string // the directory that has those of the partitions
}

// startStores starts the daemon and, with -kafka, Kafka 4.4. stop ends them in order.
func (b *bench) startStores(ctx context.Context, dir string) (stores []*store, stop func() error, err error) {
	p, err := freePorts()
	if err != nil {
		return nil, nil, err
	}
	data := filepath.Join(b.dir, dir)
	d, err := b.startDaemon(ctx, data, p)
	if err != nil {
		return nil, nil, err
	}
	stores = []*store{{name: "Muster", address: d.kafka, server: d.process, logs: filepath.Join(data, "logs")}}
	if !b.kafkas {
		return stores, func() error { return d.stop(ctx) }, nil
	}
	// Else the files of a deleted topic stay for a minute, and what they have in the page cache is written out.
	k, err := b.startKafka44(ctx, 1, false, "log.segment.delete.delay.ms=100")
	if err != nil {
		d.Kill()
		return nil, nil, err
	}
	stores = append(stores, &store{name: "Kafka 4.4", address: k.address, server: k.server, logs: k.logs})
	return stores, func() error {
		k.kill()
		return d.stop(ctx)
	}, nil
}

// create makes a topic; flush is its flush.messages, or "" for what the server has.
func (s *store) create(ctx context.Context, name string, partitions int, flush string) error {
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = name, int32(partitions), 1
	if flush != "" {
		config := kmsg.NewCreateTopicsRequestTopicConfig()
		config.Name, config.Value = "flush.messages", &flush
		topic.Configs = append(topic.Configs, config)
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis, req.Topics = int32(startLimit.Milliseconds()), append(req.Topics, topic)
	return s.request(ctx, req, func(resp kmsg.Response) int16 { return resp.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode })
}

func (s *store) remove(ctx context.Context, name string) error {
	topic := kmsg.NewDeleteTopicsRequestTopic()
	topic.Topic = &name
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.TimeoutMillis, req.Topics = int32(startLimit.Milliseconds()), append(req.Topics, topic)
	return s.request(ctx, req, func(resp kmsg.Response) int16 { return resp.(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode })
}

// request asks for one thing and tells whether that was done.
func (s *store) request(ctx context.Context, req kmsg.Request, code func(kmsg.Response) int16) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(s.address))
	if err != nil {
		return err
	}
	defer cl.Close()
	resp, err := cl.Request(ctx, req)
	if err == nil {
		err = kerr.ErrorForCode(code(resp))
	}
	if err != nil {
		return fmt.Errorf("%s: %s: %w", s.name, kmsg.NameForKey(req.Key()), err)
	}
	return nil
}

// deleteLimit bounds the deletion of a topic's files.
const deleteLimit = 5 * time.Minute

// with makes a topic for the time of f. After it neither its files nor their pages are left.
func (s *store) with(ctx context.Context, topic string, partitions int, flush string, f func() error) error {
	if err := s.create(ctx, topic, partitions, flush); err != nil {
		return err
	}
	return errors.Join(f(), s.discard(ctx, topic))
}

// discard deletes a topic, and waits until its files are gone.
func (s *store) discard(ctx context.Context, topic string) error {
	if ctx.Err() != nil {
		return nil // all is about to end
	}
	return errors.Join(s.remove(ctx, topic), until(ctx, 10*time.Millisecond, deleteLimit, "delete the files of "+topic, func() (bool, error) {
		left, err := filepath.Glob(filepath.Join(s.logs, topic+"-*"))
		return len(left) == 0, errors.Join(err, s.server.Alive())
	}))
}
