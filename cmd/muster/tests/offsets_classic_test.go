//go:build integration

package tests

import (
	"context"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

func TestOffsetsOfAClassicGroup(t *testing.T) {
	st := takeLive(t)
	filled(t, st, "switched", 10)
	filled(t, st, "abandoned", 10)
	committed(t, "registry", "switcher switched 0 4")
	committed(t, "registry", "switcher abandoned 0 2")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	paths := registry.Root("").Group("switcher")
	keys := func(prefix string) []registry.KV {
		kvs, _, err := registry.List(ctx, st, prefix, 0)
		if err != nil {
			t.Fatal(err)
		}
		return kvs
	}
	k, err := kgo.NewClient(kgo.SeedBrokers(live.daemon.Address()), kgo.ConsumerGroup("switcher"), kgo.ConsumeTopics("switched"),
		kgo.DisableAutoCommit(), kgo.FetchMaxWait(50*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		k.Close()
		wait.Until(t, "the protocol key is gone", func() bool { return len(keys(paths.Protocol())) == 0 })
	}()
	if err := k.CommitRecords(ctx, k.PollRecords(ctx, 1).Records()...); err != nil {
		t.Fatal(err)
	}
	member, _ := k.GroupMetadata()
	if status, _, stderr := ask(t, "", "offsets", "delete", "switcher", "--topic", "switched", "--topic", "abandoned"); status != 1 || !strings.Contains(stderr, "who read topic switched") {
		t.Errorf("the deletion of a topic that is read: status %d, %s", status, stderr)
	}
	says(t, must(t, "", "offsets", "delete", "switcher", "--topic", "abandoned"), "1 offset of group switcher from the registry", "1 offset of group switcher from the topic")
	lag := asked[transfer.Lag](t, knownEnds(1), "offsets", "lag", "switcher")
	if !lag.Classic || lag.Members != 1 || lag.InTopic.Lag != 5 || output.Or(lag.Rows[0].Owner, "") != member {
		t.Errorf("lag: %+v", lag)
	}
	const line = "/consumers/switcher/offsets/switched/1-0:"
	state := func() [][]registry.KV {
		return [][]registry.KV{keys(paths.Offsets()), keys(paths.Migration()), keys(paths.LastReset())}
	}
	before := state()
	for _, command := range []string{
		"reset switcher --to-earliest --execute", "reset switcher --to-earliest --store registry --execute", "undo switcher --execute",
		"import -", "import - --store registry", "delete switcher", "delete switcher --store registry",
		"migrate switcher --to another",
	} {
		status, _, stderr := ask(t, line+"9\n", strings.Fields("offsets "+command)...)
		if status != 1 || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, "members of Kafka's group protocol") {
			t.Errorf("%s: status %d, %s", command, status, stderr)
		}
	}
	if after := state(); !reflect.DeepEqual(after, before) {
		t.Errorf("the registry changed from %v to %v", before, after)
	}
	if out := must(t, "", "offsets", "export", "switcher"); out != line+"5\n" {
		t.Errorf("export: %q", out)
	}

	for _, step := range []struct {
		command string
		status  int
		want    string
	}{
		{"rollback switcher --dry-run", 0, "switched:0 copied (4 -> 5)"},
		{"rollback switcher", 0, "switched:0 copied (4 -> 5)\ngroup switcher: phase topic -> dual"},
		{"rollback switcher --force members", 1, "still has Kafka clients: " + member},
		{"advance switcher", 0, "phase dual -> topic"},
	} {
		status, out, stderr := ask(t, "", strings.Fields("offsets migrate "+step.command)...)
		if status != step.status || !strings.Contains(out, step.want) {
			t.Errorf("%s: status %d, want %d and %q:\n%s%s", step.command, status, step.status, step.want, out, stderr)
		}
	}
}
