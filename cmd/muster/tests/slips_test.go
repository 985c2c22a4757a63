//go:build integration

package tests

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func TestAPartOfAFilterThatMatchesNothingWarns(t *testing.T) {
	s, _ := newShell(t)
	for _, topic := range []string{"app.web", "app.dlq"} {
		s.run("", "topics create "+topic, 0)
	}
	for _, group := range []string{"", " -g g"} {
		s.run("", `consume -e --include app\..* --exclude \.dlq$`+group, 0, "matches no topic", `.dlq$`)
		s.run("", "consume -e --include app.web,app.sceret"+group, 0, "matches no topic", "include=app.sceret")
		s.run("", "consume -e --exclude dlq"+group, 0, "matches no topic", "exclude=dlq")
		if _, _, stderr := call(t, strings.Fields(`consume -e --include app\.(web|dlq) --exclude .*dlq`+group+s.at)...); strings.Contains(stderr, "matches no") {
			t.Error(stderr)
		}
	}
	s.run("", "groups list --topic app.web,app.sceret", 0, "--topic app.sceret matches no group")
	s.run("g,app.web,0,0\n", "offsets import - --dry-run --group g --group typo", 0, "--group typo matches no offset")
}

// It is not parallel, because "run" in this process would reap the children of other tests.
func TestAGroupNameWithWhiteSpaceAtAnEndMustExist(t *testing.T) {
	d, st := startDaemon(t, daemonConfig(t))
	at := " --etcd-endpoints " + d.EtcdEndpoints()[0]
	mustCall(t, 0, "topics create t"+at)
	mustCall(t, 0, "offsets reset old --topic t --to-earliest --execute"+at)
	run := func(line, name string) (int, string) {
		args := strings.Fields(line + at)
		for i := range args {
			args[i] = strings.ReplaceAll(args[i], "NAME", name)
		}
		status, _, stderr := call(t, args...)
		return status, stderr
	}
	for _, name := range []string{"billing\r", "billing ", " billing", " ", "billing\u00a0", "\ufeffbilling"} {
		for _, line := range []string{
			"consume t -e -G NAME", "run -t t -g NAME true", "offsets reset NAME --topic t --to-earliest --execute", "offsets migrate old --to NAME",
			"offsets migrate --group NAME", "groups pause NAME", "acls create --user u --operation read --group NAME",
		} {
			if status, stderr := run(line, name); status != 2 || !strings.Contains(stderr, "white space at an end") {
				t.Errorf("%s with %q: status %d: %s", line, name, status, stderr)
			}
		}
	}

	plant(t, st, registry.Root("").Group("in registry ").Offsets()+"t/1-0", "0", 0)
	k := upstreamtest.Client(t, []string{d.Address()})
	commit := kmsg.OffsetCommitRequest{Group: "in topic ", Generation: -1, RetentionTimeMillis: -1,
		Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{LeaderEpoch: -1}}}}}
	wait.For(t, func() string {
		res, err := commit.RequestWith(t.Context(), k)
		return unless(err == nil && res.Topics[0].Partitions[0].ErrorCode == 0, res, err)
	})
	for _, name := range []string{"in registry ", "in topic "} {
		for _, line := range []string{"offsets export --group NAME", "consume t -e -G NAME"} {
			if status, stderr := run(line, name); status != 0 {
				t.Errorf("%s with %q: status %d: %s", line, name, status, stderr)
			}
		}
	}
}

func TestProduceRefusesWhatRetentionDeletesAtOnce(t *testing.T) {
	parallel(t)
	cfg := daemonConfig(t)
	cfg.AutoCreateTopics = true
	d, _ := startDaemon(t, cfg)
	s := shell{t, " --etcd-endpoints " + d.EtcdEndpoints()[0]}
	const young, old = `{"value":"young"}` + "\n", `{"value":"old","timestamp":1600000000000}` + "\n"
	s.run("", "topics create t", 0)
	s.run(young+old+young, "produce t --input json", 1, "line 2: its timestamp, 2020-", "--allow-expired", "(1 record acknowledged)")
	s.run(old, "produce new --input json", 1, "line 1: its timestamp, 2020-", "--allow-expired")
	if got := s.run("", "consume t new -e", 0); got != "young\n" {
		t.Errorf("the topics have %q", got)
	}
	s.run(old+old, "produce t --input json --allow-expired", 0, "is older than the topic's retention")
	s.run("", "topics create archive --config retention.ms=-1", 0)
	s.run(old, "produce archive --input json", 0)
}
