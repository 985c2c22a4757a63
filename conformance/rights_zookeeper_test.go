package conformance

import (
	"fmt"
	"os"
	"testing"
)

// The consumers start before the grant of their topic, and get only the rights that the manual names.
func TestRightsOfOldConsumersAtTheZooKeeperPort(t *testing.T) {
	soakOnly(t, "runs old consumers")
	t.Parallel()
	c := newCluster(newSandbox(t)).withZooKeeper()
	c.startDaemon(append([]string{"--acls", "enforce"}, oneCoordinator...)...)
	c.fillHalfRead()
	c.tool("topics", "create", "secret")
	c.tool("users", "create", "old-shop", "--network", "127.0.0.0/8")
	grant := func(resource ...string) {
		c.tool(append([]string{"acls", "create", "--user", "old-shop", "--operation", "read"}, resource...)...)
	}
	jars := newKafka082(c.sandbox)
	var readers []*process
	for _, o := range []oldConsumer{{group: "by-name", topics: []string{halfReadTopic}}, {group: "by-pattern", whitelist: ".*"}} {
		o.zookeeper, o.name, o.settings = c.zookeeper, o.group, []string{"auto.offset.reset=largest"}
		c.tool("offsets", "reset", o.group, "--topic", halfReadTopic, "--to-offset", fmt.Sprint(halfReadOffset), "--execute")
		grant("--group", o.group)
		readers = append(readers, jars.startOldConsumer(o))
	}
	session := (&estate{cluster: c}).connectZooKeeper(c.zookeeper)
	defer session.Close()
	for _, p := range readers {
		until(t, javaPatience, p.Name+" registers", func() bool {
			ids, _, _ := session.Children("/consumers/" + p.Name + "/ids")
			return len(ids) > 0
		})
	}
	until(t, javaPatience, "the topic is denied", func() bool { return c.daemon.timesLogged("request denied") > 0 })
	grant("--topic", halfReadTopic)
	for _, p := range readers {
		until(t, javaPatience, p.Name+" commits the log's end", func() bool {
			offset, _, _ := session.Get("/consumers/" + p.Name + "/offsets/" + halfReadTopic + "/0")
			return string(offset) == fmt.Sprint(2*halfReadOffset)
		})
		out, _ := os.ReadFile(p.stdout)
		if m := firstOffsetRead.FindSubmatch(out); m == nil || string(m[1]) != fmt.Sprint(halfReadOffset) {
			t.Errorf("%s starts with %q, and has committed %d", p.Name, m, halfReadOffset)
		}
	}
}
