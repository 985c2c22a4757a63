package main

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/kafka/behind"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// inKafka reports whether the cluster keeps its topics in Kafka. It ignores errors, because
// the command's own reads report them, and a user's role may not cover the key.
func (cl *client) inKafka(ctx context.Context) bool {
	id, _ := registry.KafkaClusterID(ctx, cl.store, cl.root)
	return id != ""
}

// askAboutKafka returns what a daemon knows about Kafka and the topics, and that daemon's address.
// It prefers a daemon that reaches Kafka.
func (cl *client) askAboutKafka(ctx context.Context, topics ...string) (behind.Report, string, error) {
	seeds, err := cl.seeds(ctx)
	if err != nil {
		return behind.Report{}, "", err
	}
	return behind.AskAny(ctx, cl.dialer, seeds, topics...)
}

// unreachableKafka returns the error for a report with Trouble.
func unreachableKafka(r behind.Report) error {
	return errors.New("no daemon reaches Kafka: " + r.Trouble)
}

// kafkaTroubles returns what Kafka does that keeps the daemons from serving the topics, on
// which they need the given rights.
func (cl *client) kafkaTroubles(ctx context.Context, topics []string, rights ...string) (troubles []string) {
	r, _, _ := cl.askAboutKafka(ctx, topics...) // Kafka is not the cause if no daemon answers
	if r.Trouble != "" {
		return []string{unreachableKafka(r).Error()}
	}
	for _, name := range slices.Sorted(maps.Keys(r.Topics)) {
		t := r.Topics[name]
		if t.Error != "" {
			troubles = append(troubles, "Kafka does not describe topic "+name+": "+t.Error)
		}
		for _, right := range rights {
			if slices.Contains(t.Lacks, right) {
				troubles = append(troubles, "the daemons' user lacks the right "+right+" on topic "+name)
			}
		}
	}
	return troubles
}

// blameKafka runs f, and then says if no daemon reaches Kafka. It asks meanwhile, because f
// may use up the time of ctx.
func (cl *client) blameKafka(ctx context.Context, c *cli.Context, f func() error) error {
	var asking sync.WaitGroup
	var troubles []string
	if cl.inKafka(ctx) {
		asking.Go(func() { troubles = cl.kafkaTroubles(ctx, nil) })
	}
	err := f()
	asking.Wait()
	for _, text := range troubles {
		notice(c, "%s", text)
	}
	return err
}

// askHold begins to ask who has a group in Kafka. Its result waits for the answer, and
// must be called. ok is false for a cluster without --kafka, or if there is nothing to tell.
func (cl *client) askHold(ctx context.Context, group string) (wait func() (_ groupapi.Hold, ok bool)) {
	var asking sync.WaitGroup
	var holds map[string]groupapi.Hold
	asking.Go(func() {
		if !cl.inKafka(ctx) {
			return
		}
		seeds, _ := cl.seeds(ctx) // the description reports what fails here
		daemons, err := groupapi.OpenWith(cl.dialer, seeds...)
		if err == nil {
			defer daemons.Close()
			holds, _ = daemons.Holds(ctx, group)
		}
	})
	return func() (groupapi.Hold, bool) {
		asking.Wait()
		h, ok := holds[group]
		return h, ok
	}
}

// askDenials returns the argument of groups.Description.SetDenials.
func (cl *client) askDenials(ctx context.Context, topics []string) map[string]string {
	seeds, _ := cl.seeds(ctx) // the description reports what fails here
	return behind.AskDenials(ctx, cl.dialer, seeds, topics)
}

// A command that runs long checks Kafka after firstKafkaCheck, and then at this interval.
const firstKafkaCheck, kafkaCheckInterval = 2 * time.Second, 30 * time.Second

// monitorKafka logs until stop when Kafka keeps the daemons from serving the topics. Producers
// and consumers retry without a word, so the user would see only that nothing moves.
func (cl *client) monitorKafka(ctx context.Context, topics []string, right string) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	work.Go(func() {
		for ok := pause.Sleep(ctx, firstKafkaCheck) && cl.inKafka(ctx); ok; ok = pause.Sleep(ctx, kafkaCheckInterval) {
			for _, text := range cl.kafkaTroubles(ctx, topics, right) {
				cl.log.Warn("waiting for Kafka", "cause", text)
			}
		}
	})
	return func() {
		cancel()
		work.Wait()
	}
}
