package conformance

import (
	"context"
	"errors"
	"os"
	"testing"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// startDual starts a group of one registry member in phase dual.
func startDual(t *testing.T, k replacementKind) *replacement {
	t.Helper()
	l := startReplacement(t, must(t, musterBinary), replacementSite{})
	l.admit(k)
	l.migrate("dual")
	return l
}

// awaitRefusal waits until the only daemon has logged a line with the pattern.
func (l *replacement) awaitRefusal(pattern string) {
	l.t.Helper()
	until(l.t, patience, "the daemon logs "+pattern, func() bool {
		logged, err := os.ReadFile(l.site.daemon.stderr)
		return err == nil && len(lacks(string(logged), pattern)) == 0
	})
}

// A client that cannot take part is refused, both as the first Kafka client and by a mixed group.
func TestReplacementRefusals(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	misfits := []struct {
		name, reason string
		try          func(*replacement)
	}{
		{"protocol", "connect", tryOtherProtocol}, {"user-data", "user data", tryUserData},
		{"streams", "user data", tryStreams},
	}
	for _, c := range misfits {
		t.Run(c.name, func(t *testing.T) {
			l := startDual(t, oldZooKeeper)
			l.keepsOwners("a registry group refuses", func() { c.try(l) })
			l.awaitRefusal("join refused.*" + c.reason)
			l.admit(franz848)
			l.keepsOwners("a mixed group refuses", func() { c.try(l) })
			l.conclude()
		})
	}
}

func tryOtherProtocol(l *replacement) {
	ctx, cancel := context.WithTimeout(l.t.Context(), patience)
	defer cancel()
	client := l.connect(kgo.ConsumerGroup(scriptGroup), kgo.ConsumeTopics(classicTopic), kgo.GroupProtocol("connect"))
	defer client.Close()
	if err := client.PollFetches(ctx).Err(); !errors.Is(err, kerr.InconsistentGroupProtocol) {
		l.t.Fatalf("franz-go got %v, want %v", err, kerr.InconsistentGroupProtocol)
	}
}

func tryUserData(l *replacement) {
	ctx, cancel := context.WithTimeout(l.t.Context(), patience)
	defer cancel()
	cfg := sarama.NewConfig()
	cfg.Version, cfg.Consumer.Group.Member.UserData = sarama.MaxVersion, []byte("weight=3")
	admin := must(l.t, func() (sarama.ClusterAdmin, error) { return sarama.NewClusterAdmin([]string{l.kafka}, cfg) })
	defer admin.Close()
	group := must(l.t, func() (sarama.ConsumerGroup, error) {
		return sarama.NewConsumerGroup([]string{l.kafka}, scriptGroup, cfg)
	})
	defer group.Close()
	if err := group.Consume(ctx, []string{classicTopic}, &saramaHandler{admin: admin, group: scriptGroup}); !errors.Is(err, sarama.ErrInconsistentGroupProtocol) {
		l.t.Fatalf("sarama got %v, want %v", err, sarama.ErrInconsistentGroupProtocol)
	}
}

func tryStreams(l *replacement) {
	streams := newWordCountPeer(l.outside)
	streams.options = append(streams.options, "-Dgroup="+scriptGroup)
	p := l.start("wordcount", nil, nil, streams.java("WordCount", l.kafka, l.t.TempDir())...)
	defer p.Kill()
	until(l.t, javaPatience, "Kafka Streams is refused", func() bool { return p.timesLogged("InconsistentGroupProtocolException") > 0 })
}

// A classic group that cannot be converted refuses registry members, and goes on in its generation.
func TestReplacementRefusesRegistryMembers(t *testing.T) {
	soakOnly(t, "waits for an old consumer to give up")
	t.Parallel()
	l := startDual(t, musterOwn)
	l.leave(l.live()[0])
	l.template.assignor, l.template.session = "sticky", longSession
	l.add(clientNamed("sarama"))
	before := l.settle("sarama takes over")
	for _, k := range []replacementKind{oldZooKeeper, musterOwn} {
		m := l.join(k)
		m.stopped = true
		m.process.exits(1, patience)
		if k.client == oldClient {
			l.awaitRefusal("user data")
		} else {
			l.awaitLog(m, "user data")
		}
	}
	if after := l.settle("both are refused"); after != before {
		t.Errorf("the group went from generation %d to %d", before, after)
	}
}

// Each classic client shares a group with an old consumer. It joins with each of its assignors,
// and the old consumer then leaves and returns.
func TestReplacementWithClassicClients(t *testing.T) {
	soakOnly(t, "runs every client")
	t.Parallel()
	for _, c := range append(clientsWith("roundrobin"), clientNamed("kafka-go")) {
		t.Run(c.String(), func(t *testing.T) {
			l := startDual(t, oldHasty)
			for _, assignor := range c.assignors {
				t.Log("assignor", assignor)
				m := l.admit(replacementKind{client: c, assignor: assignor})
				if c.client != "sarama" || assignor != "sticky" { // see TestReplacementRefusesRegistryMembers
					l.dismiss(l.live()[0])
					l.admit(oldHasty)
				}
				l.leaveIdle(m)
				l.awaitShares(m.name + " leaves")
			}
			// Most of these programs print no times, and do not commit as they give up a partition.
			e := groupEvidence{produced: l.due}
			for _, m := range l.members {
				e.members = append(e.members, &m.memberOutput)
			}
			if lost := e.lostRecords(); len(lost) > 0 {
				t.Errorf("%d violations, among them: %s", len(lost), lost[0])
			}
		})
	}
}
