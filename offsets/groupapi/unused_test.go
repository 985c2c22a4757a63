package groupapi_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/offsets/groupapi"
)

// DescribeGroups calls a group of the consumer protocol dead, although it has members.
func TestCheckUnusedAtKafka(t *testing.T) {
	t.Parallel()
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))
	if err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()
	c, err := groupapi.OpenKafka(groupapi.Dialer{}, kafka.ListenAddrs()...)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, group := range []string{"consumer", "converted"} { // unlike Kafka, the fake would describe them
		kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DescribeGroups}, Group: group, Err: kerr.GroupIDNotFound, Count: -1})
	}
	const held = "a daemon of Muster's cluster c1 holds it; stop its consumers there and run \"muster offsets release "
	for group, test := range map[string]struct {
		member []kgo.Opt
		want   string
	}{
		"classic":       {nil, "its coordinator has 1, state Stable; stop them first, or wait"},
		"consumer":      {[]kgo.Opt{kgo.ServerSideBalancer()}, "its coordinator has 1"},
		"similar-names": {[]kgo.Opt{kgo.InstanceID("muster-c1"), kgo.ClientID("muster-app")}, "its coordinator has 1"},
		"held":          {[]kgo.Opt{kgo.InstanceID("muster-c1"), kgo.ClientID("muster-2")}, held + "held"},
		"converted":     {[]kgo.Opt{kgo.InstanceID("muster-c1"), kgo.ClientID("muster-2"), kgo.ServerSideBalancer()}, held + "converted"},
	} {
		if err := c.CheckUnused(t.Context(), group); err != nil {
			t.Errorf("before group %s has a member: %v", group, err)
		}
		member, err := kgo.NewClient(append(test.member, kgo.SeedBrokers(kafka.ListenAddrs()...), kgo.ConsumerGroup(group), kgo.ConsumeTopics("orders"))...)
		if err != nil {
			t.Fatal(err)
		}
		defer member.Close()
		if _, err := kafka.WaitGroupStable(t.Context(), group, 1); err != nil {
			t.Fatal(err)
		}
		if err := c.CheckUnused(t.Context(), group); !errors.Is(err, groupapi.ErrInUse) || !strings.Contains(err.Error(), test.want) {
			t.Errorf("group %s: %v, want ErrInUse with %q", group, err, test.want)
		}
	}
}
