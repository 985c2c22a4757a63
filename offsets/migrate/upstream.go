package migrate

import (
	"context"
	"fmt"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A Holder reaches the groups of daemons that run with --kafka; *groupapi.Client is one.
type Holder interface {
	AwaitHold(ctx context.Context, group string) (groupapi.Hold, error)
	Release(ctx context.Context, group string) (wasHeld bool, err error)
	DescribeClassic(ctx context.Context, groups ...string) map[string]groupapi.Classic
}

// readHold asks who is in the group in Kafka. Its error names the cause if Kafka does not tell,
// which the error of a fetch cannot do.
func (m *Migrator) readHold(ctx context.Context, f *Facts) error {
	if m.Holder == nil {
		return nil
	}
	hold, err := m.Holder.AwaitHold(ctx, f.Group)
	f.hold = &hold
	return err
}

// awaitsHold reports whether a client that started at Kafka now would read beside the members here.
func (f Facts) awaitsHold() bool {
	needed := f.hold != nil && len(f.keys.IDs) > 0 && f.Phase() != registry.StorageRegistry && f.users().Allows(authority.Hold)
	return needed && !f.hold.Held && !f.hold.Taken()
}

// kafkaRefusals returns the preconditions of a step that concern the Kafka behind the daemons.
func (f Facts) kafkaRefusals(step Step, force Force) (list []Refusal) {
	if f.hold == nil {
		return nil
	}
	refuse := func(format string, args ...any) { list = append(list, Refusal{ByKafka, fmt.Sprintf(format, args...)}) }
	if text := f.secondAddress(); text != "" && step.To == registry.StorageTopic && !force[ByMembers] {
		list = append(list, Refusal{ByMembers, text + "; " + kafkagroup.BothAddresses})
	}
	toTopic := step.To == registry.StorageTopic
	switch hidden := f.hiddenOffsets(); {
	case hidden != "" && (!toTopic || f.Phase() != registry.StorageTopic):
		refuse("%s", hidden)
	case f.hold.Taken() && len(f.writes(step.To, force)) > 0 && f.users().Allows(step.op()):
		refuse("the group has clients at Kafka, so its offsets cannot be changed: %s; %s", f.hold.Clients(), client.StopAdvice)
	}
	return list
}

func (f Facts) secondAddress() string {
	if f.Phase() != registry.StorageRegistry || len(f.sessions) == 0 {
		return ""
	}
	inKafka := map[registry.TopicPartition]int64{}
	for _, r := range f.Rows {
		if r.InTopic.Offset >= 0 {
			inKafka[registry.TopicPartition{Topic: r.Topic, Number: r.Number}] = r.InTopic.Offset
		}
	}
	return kafkagroup.SecondAddress(f.withClients, *f.hold, inKafka)
}

// hiddenOffsets describes the registry's offsets of topics that the daemons do not serve, or returns
// "". No step can carry them, and a consumer of such a topic would then skip or repeat records.
func (f Facts) hiddenOffsets() string {
	var hidden []registry.Partition
	for _, r := range f.Rows {
		if r.hidden && r.InRegistry.present() {
			hidden = append(hidden, r.Partition)
		}
	}
	if len(hidden) == 0 {
		return ""
	}
	return fmt.Sprintf("the registry has offsets of %s, which Kafka no longer has, its ACLs hide or --kafka-topics leaves out: serve the topic again, "+
		"or delete these offsets with muster offsets delete %s --topic %s", namesOf(hidden), safetext.ShellWord(f.Group), hidden[0].Topic)
}

// kafkaNote describes the group in Kafka. It is empty if there is nothing to say.
func (f Facts) kafkaNote() string {
	switch h := f.hold; {
	case h == nil:
		return ""
	case h.Problem != "":
		return h.Problem
	case h.Wanted():
		return fmt.Sprintf("daemon %d holds the group in Kafka, and these clients there wait for it: %s", h.Holder, h.Clients())
	case h.Held:
		return fmt.Sprintf("daemon %d holds the group in Kafka; to hand it to clients there, start them and stop its consumers here, or stop these and run muster offsets release %s",
			h.Holder, safetext.ShellWord(f.Group))
	case h.Taken():
		return "the group has clients at Kafka: " + h.Clients()
	}
	return ""
}
