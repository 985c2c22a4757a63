package connect

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/survey"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// InKafka reports whether the cluster keeps its topics in Kafka. It ignores errors, because
// the command's own reads report them, and a user's role may not cover the key.
func (cl *Client) InKafka(ctx context.Context) bool {
	id, _ := registry.KafkaClusterID(ctx, cl.Store, cl.Root)
	return id != ""
}

// AskAboutKafka returns what a daemon knows about Kafka and the topics, and that daemon's address.
// It prefers a daemon that reaches Kafka.
func (cl *Client) AskAboutKafka(ctx context.Context, topics ...string) (upstreaminfo.Report, string, error) {
	seeds, err := cl.Seeds(ctx)
	if err != nil {
		return upstreaminfo.Report{}, "", err
	}
	return upstreaminfo.AskAny(ctx, cl.Dialer, seeds, topics...)
}

// UnreachableKafka returns the error for a report with Trouble.
func UnreachableKafka(r upstreaminfo.Report) error {
	return errors.New("no daemon reaches Kafka: " + r.Trouble)
}

// KafkaTroubles returns what Kafka does that keeps the daemons from serving the topics, on
// which they need the given rights.
func (cl *Client) KafkaTroubles(ctx context.Context, topics []string, rights ...string) (troubles []string) {
	r, _, _ := cl.AskAboutKafka(ctx, topics...) // Kafka is not the cause if no daemon answers
	if r.Trouble != "" {
		return []string{UnreachableKafka(r).Error()}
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
func (cl *Client) blameKafka(ctx context.Context, c *cli.Command, f func() error) error {
	var asking sync.WaitGroup
	var troubles []string
	if cl.InKafka(ctx) {
		asking.Go(func() { troubles = cl.KafkaTroubles(ctx, nil) })
	}
	err := f()
	asking.Wait()
	for _, text := range troubles {
		output.Notice(c, "%s", text)
	}
	return err
}

// Elsewhere returns the argument of groups.Describe. It begins to ask Kafka at once, so that a silent daemon is waited
// for only once. The caller must call stop.
func (cl *Client) Elsewhere(ctx context.Context, group string) (other groups.Elsewhere, stop func()) {
	other.ZooKeeper = func(ctx context.Context) (groups.OldGroup, error) {
		return survey.AskOwners(ctx, cl.Dialer, cl.Store, cl.Root, group)
	}
	ctx, cancel := context.WithCancel(ctx)
	var asking sync.WaitGroup
	if cl.InKafka(ctx) {
		var holds map[string]groupapi.Hold
		var err error
		asking.Go(func() { holds, err = cl.AskHolds(ctx, group) })
		other.Kafka = func(context.Context) (groupapi.Hold, error) {
			asking.Wait()
			return holds[group], NameRight(err)
		}
	}
	return other, func() {
		cancel()
		asking.Wait()
	}
}

// AskHolds asks who has some groups in Kafka. After an error it omits those whose coordinator does not answer.
func (cl *Client) AskHolds(ctx context.Context, groups ...string) (map[string]groupapi.Hold, error) {
	seeds, err := cl.Seeds(ctx)
	if err != nil {
		return nil, err
	}
	daemons, err := groupapi.Open(cl.Dialer, seeds...)
	if err != nil {
		return nil, err
	}
	defer daemons.Close()
	return daemons.Holds(ctx, groups...)
}

// AskDenials returns the argument of groups.Description.SetDenials.
func (cl *Client) AskDenials(ctx context.Context, topics []string) map[string]string {
	seeds, _ := cl.Seeds(ctx) // the description reports what fails here
	return upstreaminfo.AskDenials(ctx, cl.Dialer, seeds, topics)
}

// A command that runs long checks Kafka after firstKafkaCheck, and then at this interval.
const firstKafkaCheck, kafkaCheckInterval = 2 * time.Second, 30 * time.Second

// MonitorKafka logs until stop when Kafka keeps the daemons from serving the topics. Producers
// and consumers retry without a word, so the user would see only that nothing moves.
func (cl *Client) MonitorKafka(ctx context.Context, topics []string, right string) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	work.Go(func() {
		for ok := pause.Sleep(ctx, firstKafkaCheck) && cl.InKafka(ctx); ok; ok = pause.Sleep(ctx, kafkaCheckInterval) {
			for _, text := range cl.KafkaTroubles(ctx, topics, right) {
				cl.Log.Warn("waiting for Kafka", "cause", text)
			}
		}
	})
	return func() {
		cancel()
		work.Wait()
	}
}

// ExplainKafka adds to the error of a command what the Kafka behind the daemons has to do with it.
// A daemon can only pass on a code.
func (cl *Client) ExplainKafka(c *cli.Command, err error) error {
	code, ok := errors.AsType[*kerr.Error](err)
	ctx, cancel := cl.NewLimit(CallLimit)
	defer cancel()
	if !ok || c.IsSet("kafka") || kafkaclient.LacksKey(cl.Dialer) || !cl.InKafka(ctx) || cl.isViewer(ctx) || cl.IsWorker(ctx) {
		return err
	}
	if code == kerr.GroupAuthorizationFailed || code == kerr.TopicAuthorizationFailed {
		return fmt.Errorf("%w\nKafka denies this to the daemons' user, who needs Describe and Read on the group and its topics, and Delete on the group to delete offsets", err)
	}
	for _, text := range cl.KafkaTroubles(ctx, nil) {
		err = fmt.Errorf("%w; %s", err, text)
	}
	return err
}
