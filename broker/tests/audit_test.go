//go:build integration

package tests

import (
	"net/netip"
	"testing"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func TestPortsLogWhoDeletesOrResets(t *testing.T) {
	t.Parallel()
	d := startEveryListener(t)
	s := d.dial(d.ListenerAddress("sasl_plaintext"), nil)
	logInPlain(s, "alice", "alice's secret")
	deleteTopic := &kmsg.DeleteTopicsRequest{TopicNames: []string{"t"}, TimeoutMillis: 60_000}
	s.ask(deleteTopic)
	if d.log.Contains("msg=audit") {
		t.Error("a denied request is logged as a deletion")
	}
	must(t, d.editor.ChangeUser(t.Context(), "alice", func(u *access.User, _ bool) (bool, error) {
		u.Super, u.Networks = true, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
		return true, nil
	}))
	must(t, d.editor.ChangeUser(t.Context(), "bob", func(u *access.User, _ bool) (bool, error) { return true, u.SetPassword("secret") }))
	d.allow("bob", access.Read, access.Topic("t"))
	s.ask(&kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "t", NumPartitions: 1, ReplicationFactor: 1}}, TimeoutMillis: 60_000})
	coordinated(t, d.Daemon, "g")
	settled(t, d.Daemon, "g")
	settled(t, d.Daemon, "old")
	logged := func(text string) {
		t.Helper()
		if !d.log.HasLine("msg=audit", text, "principal=User:alice address=127.0.0.1:") {
			t.Errorf("no line has %s", text)
		}
	}

	old, _, err := zk.Connect([]string{d.ZooKeeperAddress()}, patience, zk.WithLogInfo(false))
	must(t, err)
	defer old.Close()
	wait.Until(t, "the port has the topic", func() bool { ok, _, _ := old.Exists("/brokers/topics/t"); return ok })
	for _, path := range []string{"/app", "/consumers/old", "/consumers/old/offsets", "/consumers/old/offsets/t", "/consumers/old/offsets/t/0"} {
		_, err = old.Create(path, []byte("0"), 0, zk.WorldACL(zk.PermAll))
		must(t, err)
	}
	_, err = old.Create("/lock", nil, zk.FlagEphemeral, zk.WorldACL(zk.PermAll))
	must(t, err)
	for _, path := range []string{"/app", "/lock", "/consumers/old/offsets/t/0"} {
		must(t, old.Delete(path, -1))
	}
	logged(`"set offsets" name=old`)
	logged(`"delete node" name=/app`)
	logged(`"delete node" name=/consumers/old/offsets/t/0`)
	if d.log.HasLine("msg=audit", "/lock") {
		t.Error("the release of an ephemeral node is logged")
	}

	for _, c := range []struct {
		line string
		req  kmsg.Request
	}{
		{`"set offsets" name=g`, &kmsg.OffsetCommitRequest{Version: 5, Group: "g", Generation: -1,
			Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "t", Partitions: make([]kmsg.OffsetCommitRequestTopicPartition, 1)}}}},
		{`"delete offsets" name=g`, &kmsg.OffsetDeleteRequest{Group: "g"}},
		{`"delete group" name=g`, &kmsg.DeleteGroupsRequest{Groups: []string{"g"}}},
		{`"set offsets" name=queue`, &kmsg.AlterShareGroupOffsetsRequest{GroupID: "queue"}},
		{`"delete offsets" name=queue`, &kmsg.DeleteShareGroupOffsetsRequest{GroupID: "queue"}},
		{`"delete records" name=t`, &kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{{Topic: "t"}}}},
		{`"delete topic" name=t`, deleteTopic},
		{`"delete ACL" name="ALLOW User:bob from * to read LITERAL topic t"`, &kmsg.DeleteACLsRequest{Version: 1,
			Filters: []kmsg.DeleteACLsRequestFilter{{ResourceType: 1, ResourcePatternType: 1, Operation: 1, PermissionType: 1}}}},
		{`"delete password" name=bob`, &kmsg.AlterUserSCRAMCredentialsRequest{Deletions: []kmsg.AlterUserSCRAMCredentialsRequestDeletion{{Name: "bob", Mechanism: 1}}}},
	} {
		s.ask(c.req)
		logged(c.line)
	}
}
