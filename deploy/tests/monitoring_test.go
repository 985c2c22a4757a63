//go:build linux

package deploy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kfake"
)

// A real Prometheus, with the shipped files unchanged, scrapes three daemons in the middle of a cut-over.
func TestDashboardOnPrometheus(t *testing.T) {
	soakOnly(t, "rates need several scrapes")
	need(t, "ip", "kcat", "prometheus")
	setHosts(t, "127.0.0.11 node1\n127.0.0.12 node2\n127.0.0.13 node3\n")
	dir := makeCertificate(t, []string{"node1", "node2", "node3"})
	run(t, toolLimit, "cp", "../prometheus/prometheus.yaml", "../prometheus/alerts.yaml", dir)
	run(t, toolLimit, "cp", dir+"/ca.crt", dir+"/ca.pem")
	nodes := startScrapedNodes(t, dir)
	run(t, toolLimit, "ln", "-s", filepath.Join(in.Bin, "muster"), dir)
	login := titled(t, onPage(t, operatePage), "Monitor")
	login.blocks = slices.Insert(login.blocks, 0, script("here", "export MUSTER_ETCD_ENDPOINTS=127.0.0.11:2379"))
	login.run(t, dir, in.Bin)
	prometheus := start(t, "prometheus", exec.Command("prometheus", "--config.file", dir+"/prometheus.yaml",
		"--storage.tsdb.path", t.TempDir(), "--web.listen-address", "127.0.0.1:9090"))

	tool := func(words string) []string {
		return append([]string{filepath.Join(in.Bin, "muster"), "--etcd-endpoints", "127.0.0.11:2379"}, strings.Fields(words)...)
	}
	run(t, toolLimit, "sh", "-c", "seq 10 | kcat -P -b node1 -t orders -X api.version.request=false -X broker.version.fallback=0.8.2.2")
	run(t, toolLimit, tool("cutover take nightly")...)
	for _, words := range []string{"consume orders -G shop", "consume odrers -G typo"} {
		argv := tool(words)
		start(t, words, exec.Command(argv[0], argv[1:]...))
	}

	queries := append(dashboardQueries(t),
		`sum(up{cluster="prod"}) == 3`,
		`muster_group_partition_lag{group="nightly", topic="orders", partition="0"} == 7`,
		`muster_group_lag_seconds{group="nightly"} > 10`,
		`muster_cutover_groups{state="zookeeper"} == 1`,
		`muster_cutover_groups{state="here"} == 3`,
		`ALERTS{alertname="MusterGroupNeedsYou", cluster="prod", group="typo"}`)
	for _, query := range queries {
		until(t, patience, "data for "+query, func() bool { return hasData(t, query) }, append(nodes, prometheus)...)
	}
	writeFile(t, dir+"/prometheus.password", "another", 0o600)
	until(t, patience, "a wrong password raises an alert", func() bool { return hasData(t, `ALERTS{alertname="MusterAway"}`) }, prometheus)
}

// The test plays the Prometheus Operator, which turns the PodMonitor and its Secrets into a scrape
// configuration, and kubectl, whose commands are those of the manual.
func TestPodMonitorOnPrometheus(t *testing.T) {
	soakOnly(t, "builds the image")
	need(t, "curl", "prometheus")
	dir := runChapter(t, containersPage, "Kubernetes")
	listener := etcdSecret(t, dir)
	p := startPods(t, newNetwork(t, netip.MustParsePrefix("10.90.3.0/24")), loadSecurePods(t),
		map[string]string{"muster-etcd": listener, "muster-listener": listener}, "")
	var targets []string
	for i, c := range p.containers {
		p.ready(i)
		targets = append(targets, c.address+":8080")
	}
	_, commands, _ := strings.Cut(run(t, toolLimit, "cat", filepath.Join(in.Repo, "docs/operate-kubernetes.md")), "## Monitor\n")
	_, commands, _ = strings.Cut(commands, "```sh\n")
	commands, _, _ = strings.Cut(commands, "```")
	const kubectl = `pod=("$@"); cd "$0"
kubectl() {
  if [ "$3" = exec ]; then
    until [ "$1" = -- ]; do shift; done
    (cd "$OLDPWD"; "${pod[@]}" "${@:3}")
    return
  fi
  mkdir "$6"
  for source in "${@:7}"; do
    IFS== read -r kind key value <<<"$source"
    if [ "$kind" = --from-file ]; then cp "$value" "$6/$key"; else printf %s "$value" >"$6/$key"; fi
  done
}
`
	run(t, toolLimit, append([]string{"bash", "-ec", kubectl + commands, dir}, p.containers[0].tool()...)...)
	run(t, toolLimit, "ln", "-s", listener, dir+"/muster-listener")

	endpoint := readPodMonitor(t).PodMetricsEndpoints[0]
	file := func(s secretKey) string { return filepath.Join(dir, s.Name, s.Key) }
	config, err := json.Marshal(map[string]any{"scrape_configs": []any{map[string]any{
		"job_name": "muster", "scrape_interval": "1s", "scheme": endpoint.Scheme, "static_configs": []any{map[string]any{"targets": targets}},
		"tls_config": map[string]string{"ca_file": file(endpoint.TLSConfig.CA.Secret), "server_name": endpoint.TLSConfig.ServerName},
		"basic_auth": map[string]string{
			"username": run(t, toolLimit, "cat", file(endpoint.BasicAuth.Username)),
			"password": run(t, toolLimit, "cat", file(endpoint.BasicAuth.Password)),
		}}}})
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, dir+"/prometheus.yaml", string(config), 0o600)
	prometheus := start(t, "prometheus", exec.Command("prometheus", "--config.file", dir+"/prometheus.yaml",
		"--storage.tsdb.path", t.TempDir(), "--web.listen-address", "127.0.0.1:9090"))
	until(t, patience, "Prometheus scrapes all pods", func() bool { return hasData(t, "sum(muster_ready) == 3") }, prometheus)
	stopAll(t, patience, p.all...)
}

// startScrapedNodes starts three daemons in front of a fake Kafka. A fourth stands in for that Kafka's
// ZooKeeper, in which the groups nightly and billing have committed 3. A fifth is down, so that the
// cluster has a problem.
func startScrapedNodes(t *testing.T, certificates string) (nodes []*process) {
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID("old"), kfake.SeedTopics(1, "orders"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Close)
	server := func(id int, flags ...string) *process {
		own := fmt.Sprintf("server --broker-id %d --listen HOST:9092 --zookeeper-listen HOST:2181 --http HOST:8080 "+
			"--etcd-listen-client http://HOST:2379 --etcd-listen-peer http://HOST:2380 --data-dir %s", id, t.TempDir())
		args := append(strings.Fields(strings.ReplaceAll(own, "HOST", fmt.Sprint("127.0.0.1", id))), flags...)
		return start(t, fmt.Sprint("node", id), exec.Command(filepath.Join(in.Bin, "muster"), args...))
	}
	until(t, patience, "the old ZooKeeper is ready", func() bool { return answers("http://127.0.0.14:8080/readyz") }, server(4))
	old, _, err := zk.Connect([]string{"127.0.0.14:2181"}, 40*time.Second, zk.WithLogInfo(false))
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	for path, value := range map[string]string{
		"/kafka/cluster/id":                         `{"version":"1","id":"old"}`,
		"/kafka/brokers/topics/orders":              `{"partitions":{"0":[0]}}`,
		"/kafka/consumers/nightly/offsets/orders/0": "3",
		"/kafka/consumers/billing/offsets/orders/0": "3",
	} {
		for i := 1; i < len(path); i++ {
			if path[i] == '/' {
				_, _ = old.Create(path[:i], nil, 0, zk.WorldACL(zk.PermAll)) // it may exist
			}
		}
		if _, err := old.Create(path, []byte(value), 0, zk.WorldACL(zk.PermAll)); err != nil {
			t.Fatal(path, err)
		}
	}
	for id := 1; id <= 3; id++ {
		nodes = append(nodes, server(id, "--kafka", kafka.ListenAddrs()[0], "--zookeeper-from", "127.0.0.14:2181/kafka",
			"--http-tls", "--http-login", "--tls-cert", certificates+"/tls.crt", "--tls-key", certificates+"/tls.key",
			"--etcd-initial-cluster", "muster-1=http://127.0.0.11:2380,muster-2=http://127.0.0.12:2380,muster-3=http://127.0.0.13:2380"))
	}
	awaitReady := func(node *process) {
		until(t, patience, node.Name+" is ready", func() bool { return strings.Contains(node.stdout.String(), "ready broker=") }, nodes...)
	}
	for _, node := range nodes {
		awaitReady(node)
	}
	missing := start(t, "node5", exec.Command(filepath.Join(in.Bin, "muster"), "server", "--broker-id", "5", "--data-dir", t.TempDir(),
		"--listen", "127.0.0.15:9092", "--etcd-external", "127.0.0.11:2379", "--kafka", kafka.ListenAddrs()[0]))
	awaitReady(missing)
	missing.stop(patience)
	return nodes
}

type dashboardPanel struct {
	Type, Title string
	Collapsed   bool
	Targets     []struct{ Expr string }
	Panels      []dashboardPanel // only a collapsed row contains its panels
}

type dashboardFile struct {
	Templating struct {
		List []struct{ Type, Query string }
	}
	Panels []dashboardPanel
}

func readDashboard(t *testing.T) (dashboard dashboardFile) {
	data, err := os.ReadFile("../grafana/dashboard.json")
	if err == nil {
		err = json.Unmarshal(data, &dashboard)
	}
	if err != nil || len(dashboard.Panels) == 0 {
		t.Fatal("the dashboard has no panels:", err)
	}
	return dashboard
}

// A plain cluster has no cut-over, and most of its groups have no lag.
func TestDashboardHidesWhatIsIdle(t *testing.T) {
	for _, p := range readDashboard(t).Panels {
		if p.Collapsed != (len(p.Panels) > 0) {
			t.Errorf("Grafana wants the panels of %q inside the row if it is collapsed, and only then", p.Title)
		}
		for _, target := range p.Targets {
			if strings.Contains(target.Expr, "muster_cutover_") {
				t.Errorf("%q is not in a collapsed row", p.Title)
			}
			ranksLag := strings.HasPrefix(target.Expr, "topk(") && strings.Contains(target.Expr, "_lag")
			if ranksLag && !strings.HasSuffix(target.Expr, " > 0)") {
				t.Errorf("%q draws the groups without lag", p.Title)
			}
		}
	}
}

// dashboardQueries returns those of the variables and the panels, filled in as Grafana does.
func dashboardQueries(t *testing.T) (queries []string) {
	dashboard := readDashboard(t)
	fill := strings.NewReplacer("$cluster", "prod", "$group", ".*", "$__rate_interval", "1m").Replace
	labelValues := regexp.MustCompile(`^label_values\((.*)}, (\w+)\)$`)
	for _, v := range dashboard.Templating.List {
		if v.Type == "query" {
			queries = append(queries, labelValues.ReplaceAllString(fill(v.Query), `$1, $2!=""}`))
		}
	}
	var panels []dashboardPanel
	for _, p := range dashboard.Panels {
		panels = append(append(panels, p), p.Panels...)
	}
	for _, p := range panels {
		if (p.Type == "row") != (len(p.Targets) == 0) {
			t.Errorf("the test finds no queries in %q", p.Title)
		}
		for _, target := range p.Targets {
			queries = append(queries, fill(target.Expr))
		}
	}
	return queries
}

// hasData reports whether a query has a result that is a number.
func hasData(t *testing.T, query string) bool {
	client := http.Client{Timeout: patience}
	res, err := client.PostForm("http://127.0.0.1:9090/api/v1/query", url.Values{"query": {"(" + query + ") > -Inf"}})
	if err != nil {
		return false
	}
	defer res.Body.Close()
	var answer struct {
		Error string
		Data  struct{ Result []any }
	}
	_ = json.NewDecoder(res.Body).Decode(&answer) // it answers in plain text while it starts
	if answer.Error != "" {
		t.Fatalf("%s: %s", query, answer.Error)
	}
	return len(answer.Data.Result) > 0
}
