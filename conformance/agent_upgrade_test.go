package conformance

import (
	"os"
	"strings"
	"syscall"
	"testing"
)

// beforeAgentsCommit is release 0.7, which knows neither agents nor a watch on descendants.
const beforeAgentsCommit = "dae9af3b7066536963e1dedf40dabb327a889436"

func TestUpgradeToAgents(t *testing.T) {
	soakOnly(t, "it builds an earlier release")
	t.Parallel()
	need(t, "etcdctl", "unshare")
	c := newCluster(newSandbox(t))
	old, current, socket := releasedBinary(t, beforeAgentsCommit), c.muster, c.path("agent.sock")
	c.muster = old
	c.startDaemon("--session-timeout", "60s", "--local-socket", c.path("daemon.sock"))
	c.tool("topics", "create", "t")
	start := func(name, socket string, argv ...string) *process {
		return c.start(name, nil, nil, append([]string{"env", "MUSTER_LOCAL_SOCKET=" + socket, "MUSTER_ETCD_ENDPOINTS=" + c.etcd}, argv...)...)
	}
	awaitLog := func(p *process, text string) {
		t.Helper()
		until(t, patience, p.Name+" logs "+text, func() bool {
			log, _ := os.ReadFile(p.stderr)
			return strings.Contains(string(log), text)
		})
	}
	awaitTool := func(text string, args ...string) {
		t.Helper()
		until(t, patience, strings.Join(args, " ")+" prints "+text, func() bool { return strings.Contains(string(c.tool(args...)), text) })
	}
	agent := start("agent", socket, current, "agent")
	member := start("member", socket, old, "consume", "t", "--group", "old", "--id", "one", "--set", "zookeeper.session.timeout.ms=60000")
	parent := start("parent", c.path("daemon.sock"), "unshare", "--user", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child",
		current, "run", "--group", "new", "--topic", "t", "--", "sleep", "1000")
	awaitLog(agent, "its release knows no agents")
	awaitLog(parent, "cannot watch a process with children")
	awaitLog(member, "partition assigned")

	// The tool of 0.7 reads users as its daemon does.
	const user = "/coordination/access/users/agents"
	c.run("etcdctl", "--endpoints", c.etcd, "put", user, `{"version":2,"profile":{"id":"A","agent":true}}`)
	if listed := string(c.tool("profiles", "list")); strings.Contains(listed, "agents") {
		t.Errorf("release 0.7 accepts an agent's profile:\n%s", listed)
	}
	c.muster = current
	awaitTool("agents", "profiles", "list")
	awaitTool(`"watched": "unknown"`, "groups", "describe", "old", "-o", "json")
	awaitTool("disconnected", "cluster", "agents")

	c.terminate()
	c.startDaemon("--session-timeout", "60s", "--local-socket", c.path("daemon.sock"))
	c.ready(agent)
	awaitTool(`"watched": "yes"`, "groups", "describe", "old", "-o", "json")
	awaitTool(`"watched": "yes"`, "groups", "describe", "new", "-o", "json")
	member.signal(syscall.SIGKILL)
	awaitTool("one died (seen by", "groups", "history", "old")
}
