//go:build integration

package tests

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/registry"
)

func TestDeletionLeavesOtherApplicationsInKafka(t *testing.T) {
	parallel(t)
	front := startFronted(t, func(cfg *broker.Config) { cfg.KafkaTopics = "orders|audit" })
	for _, topic := range []string{"audit", "hidden"} {
		if err := front.kafka.CreateTopic(topic, 1, nil); err != nil {
			t.Fatal(err)
		}
	}
	front.awaitMirrored("audit")
	plant(t, front.daemon.Registry(), cutoverKeys.Census(), "", 0) // so that the daemon copies offsets
	const stay, tool = "stay in Kafka", "kafka-consumer-groups.sh"
	for name, test := range map[string]func(g deletedGroup){
		"never-at-muster": func(g deletedGroup) {
			g.commit(g.kafka.ListenAddrs(), 3, 4)
			g.delete(1, "nothing is deleted", stay, tool, "--topic orders")
			g.offsets(1, "delete G --topic orders", stay)
			g.inKafka("[3 4], 0 members")
		},
		"same-topic": func(g deletedGroup) {
			g.commit(g.kafka.ListenAddrs(), 3, 4)
			g.setInRegistry(1, 2)
			g.delete(0, stay, "FILE.backup")
			g.offsets(1, "export G --store registry")
			g.inKafka("[3 4], 0 members")
		},
		"copies": func(g deletedGroup) {
			g.setInRegistry(3, 4)
			g.offsets(0, "reset G --to-offset 2 --execute")
			g.inKafka("[2 2], 0 members")
			g.commitTopic(g.kafka.ListenAddrs(), "audit", 7)
			g.delete(0, "for audit "+stay)
			g.inKafka("[], 0 members")
			g.keeps("audit")
		},
		"unserved": func(g deletedGroup) {
			g.setInRegistry(3, 4)
			g.offsets(0, "migrate G")
			g.commitTopic(g.kafka.ListenAddrs(), "hidden", 7)
			g.delete(0, "for hidden "+stay)
			g.inKafka("[], 0 members")
			g.keeps("hidden")
		},
		"migrated": func(g deletedGroup) {
			g.setInRegistry(1, 2)
			g.offsets(0, "migrate G")
			g.commit(g.kafka.ListenAddrs(), 3, 4)
			for range 2 { // the second time, only their marks show that the offsets are Muster's
				printed := g.delete(0, "2 offsets", "Kafka", "/offsets/orders/0:3\n", "no backup has")
				g.inKafka("no group")
				g.offsetsFrom(printed, 0, "import -", "2 offsets written")
				g.inKafka("[3 4], 0 members")
			}
		},
		"kafka-client": func(g deletedGroup) {
			g.join([]string{g.daemon.Address()})()
			g.offsets(0, "release G")
			g.commit(g.kafka.ListenAddrs(), 3, 4)
			g.commitTopic(g.kafka.ListenAddrs(), "audit", 7)
			g.await("the history has the member's topic", func() bool {
				kvs, _, _ := registry.List(g.Context(), g.daemon.Registry(), g.paths().History(), 0)
				return len(kvs) > 0 && strings.Contains(string(kvs[0].Value), "orders")
			})
			g.delete(0, "/offsets/orders/1:4\n", "for audit "+stay)
			g.inKafka("[], 0 members")
			g.keeps("audit")
		},
	} {
		for _, noun := range []string{"groups", "offsets"} {
			t.Run(noun+"-"+name, func(t *testing.T) {
				t.Parallel()
				test(deletedGroup{frontedGroup{t, noun + "-" + name, front.kafka, front.daemon}, noun})
			})
		}
	}
}

type deletedGroup struct {
	frontedGroup
	noun string
}

// delete runs muster groups delete or muster offsets delete, and returns its stdout.
func (g deletedGroup) delete(status int, parts ...string) string {
	g.Helper()
	got, stdout, stderr := feed(g.T, "", g.noun, "delete", g.name, "--etcd-endpoints", g.daemon.EtcdEndpoints()[0])
	if got != status {
		g.Fatalf("status %d, want %d:\n%s%s", got, status, stdout, stderr)
	}
	says(g.T, atDefaultEndpoint(stdout+stderr), parts...)
	if strings.Contains(stdout, "/offsets/") && strings.Contains(stderr, "FILE.backup") {
		g.Errorf("the advice names a backup: %s", stderr)
	}
	return stdout
}

func (g deletedGroup) keeps(topic string) {
	g.Helper()
	if info := g.kafka.GroupInfo(g.name); info == nil || info.Commits[topic][0].Offset != 7 {
		g.Errorf("Kafka has lost the offset of %s: %+v", topic, info)
	}
}
