//go:build integration

package tests

import (
	"os"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
)

func TestConsumeNamesAMissingRightAtOnce(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	n.addWorker(t, "crawler", "crawl", "orders")
	for _, line := range []string{"topics create orders", "topics create secret", "topics create seen", "produce secret", "produce seen",
		"acls create --user crawler --operation describe --topic seen"} {
		mustCall(t, 0, line+n.admin)
	}
	for _, topic := range []string{"secret", "seen"} {
		for _, flags := range []string{"-e", "-c 1", "orders", "--tail 1", "-p 0 --offset 0"} {
			mustCall(t, 1, "consume "+topic+" "+flags+n.as("crawler"), "permission denied", `the right read on topic "`+topic+`"`)
		}
	}
	mustCall(t, 1, "consume --include secret -e"+n.as("crawler"), "permission denied", `the right read on topic "secret"`)
}

func TestAProfileMayHaveAnyLineEnds(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	text, err := os.ReadFile(n.dir + "/admin.profile")
	if err != nil {
		t.Fatal(err)
	}
	for name, end := range map[string]string{"cr": "\r", "crlf": "\r\n"} {
		write(t, n.dir+"/"+name+".profile", strings.ReplaceAll(string(text), "\n", end))
		mustCall(t, 0, "topics list"+n.as(name))
		n.open(t, name) // as a Go program does
	}
}

func TestConsumeWithoutAutoCommitWritesNoOffset(t *testing.T) {
	parallel(t)
	d, st := startDaemon(t, daemonConfig(t))
	at := " --etcd-endpoints " + d.EtcdEndpoints()[0]
	mustCall(t, 0, "topics create orders"+at)
	mustCall(t, 0, "produce orders"+at)
	plant(t, st, registry.Root("").Group("beyond").Offset(registry.Partition{Topic: "orders", Home: 1}), "500", 0)
	for group, want := range map[string]string{"fresh": "", "beyond": "500"} {
		mustCall(t, 0, "consume orders -e --set auto.commit.enable=false -g "+group+at)
		kvs, _, err := registry.List(t.Context(), st, registry.Root("").Group(group).Offsets(), 0)
		var stored []string
		for _, kv := range kvs {
			stored = append(stored, string(kv.Value))
		}
		if err != nil || strings.Join(stored, " ") != want {
			t.Errorf("group %s has the offsets %q, want %q; %v", group, stored, want, err)
		}
	}
}
