//go:build linux

package deploy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A stranger knows these names, and asks for them. It must learn none of those that contain "hidden",
// nor the offset.
const (
	knownTopic, knownGroup = "orders", "shop"
	hiddenOffset           = 4711
)

// A wayIn is a row of the table of all that a daemon answers.
type wayIn struct {
	flag  string // that opens the socket
	port  int    // in a cluster of cluster init; 0 if that has no such port
	route string // as the source registers it, for a row of --http
	// try makes a stranger's attempts, and returns all that the stranger has learnt.
	try func(s *stranger, port int) string
}

func waysIn() []wayIn {
	route := func(route string, status int, paths ...string) wayIn {
		return wayIn{"--http", 8080, route, func(s *stranger, port int) string { return s.browse(port, status, paths...) }}
	}
	return []wayIn{
		{"--listen", 9092, "", func(s *stranger, port int) string {
			return s.askKafka(port, nil, true) + s.askKafka(port, s.anyTLS(), false)
		}},
		{"--listener", 9093, "", func(s *stranger, port int) string {
			return s.askKafka(port, nil, false) + s.askKafka(port, s.tls, false)
		}},
		{"--zookeeper-listen", 2181, "", (*stranger).askZooKeeper},
		{"--etcd-listen-client", 2379, "", (*stranger).askEtcd},
		{"--etcd-listen-peer", 2380, "", (*stranger).askEtcd},
		{flag: "--pprof-listen"},
		{flag: "--local-socket"},
		route("GET /healthz", 200, "/healthz", "/healthz?verbose"),
		route("GET /readyz", 200, "/readyz", "/readyz?verbose"),
		route("GET /metrics", 401, "/metrics", "/metrics?name[]=muster_group_lag"),
		route("GET /{$}", 401, "/"),
		route("GET /", 401, "/static/main.js", "/metrics/", "/debug/pprof/heap", "/debug/vars"),
		route("/events", 401, "/events", "/events?group="+knownGroup),
	}
}

// The stranger is in the network of the old consumers, which gets further than any other.
func TestStrangerGetsNothingByAnyWayIn(t *testing.T) {
	n, dir := newRemoteNode(t, "10.90.24.0/24"), t.TempDir()+"/prod"
	run(t, toolLimit, n.muster("cluster init --name prod --zookeeper-listen 2181 --zookeeper-allow 10.90.24.0/24 HOST --dir "+dir)...)
	daemon := n.serve("--config " + dir + "/HOST/muster.conf")
	admin := func(words string) []string { return n.muster(words + " --profile " + dir + "/admin.profile") }
	for topic, group := range map[string]string{knownTopic: knownGroup, "hidden-topic": "hidden-group"} {
		run(t, toolLimit, admin("topics create "+topic)...)
		if out, err := feed(t, strings.Repeat("hidden record\n", hiddenOffset-1)+"hidden record", admin("produce "+topic)); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		run(t, toolLimit, admin(fmt.Sprintf("consume %s --group %s --id hidden-member -c %d", topic, group, hiddenOffset))...)
	}
	run(t, toolLimit, admin("acls create --user hidden-user --operation read --topic hidden-topic")...)
	state := func() string {
		tree := run(t, toolLimit, admin("registry tree /")...)
		wantSaid(t, tree, fmt.Sprint(hiddenOffset))
		return regexp.MustCompile(`\(lease .*`).ReplaceAllString(tree, "") + run(t, toolLimit, admin("topics describe "+knownTopic)...)
	}
	before := state()

	s := newStranger(t, n.address, dir+"/ca.pem")
	secret := regexp.MustCompile(fmt.Sprintf(`.{0,40}(hidden|\b%d\b).{0,40}`, hiddenOffset))
	for _, way := range waysIn() {
		if way.port == 0 {
			continue
		}
		if leak := secret.FindString(way.try(s, way.port)); leak != "" {
			t.Errorf("%s %s tells a stranger: %s", way.flag, way.route, leak)
		}
	}
	var after string
	until(t, patience, "the stranger's ZooKeeper session has ended", func() bool {
		after = state()
		return !strings.Contains(after, "sessions/")
	})
	if gone, added := linesNotIn(after, before), linesNotIn(before, after); len(gone)+len(added) > 0 {
		t.Errorf("the stranger has removed %q, and added %q", gone, added)
	}

	hasRow := func(what string, match func(wayIn) bool) {
		if !slices.ContainsFunc(waysIn(), match) {
			t.Errorf("%s has no row in waysIn", what)
		}
	}
	sockets := run(t, toolLimit, "ip", "netns", "exec", n.ns, "ss", "-Hltun")
	for _, port := range findAll(t, `(?m)^(?:\S+\s+){4}\S+:(\d+)\s`, sockets) {
		hasRow("port "+port, func(w wayIn) bool { return fmt.Sprint(w.port) == port })
	}
	for _, flag := range findAll(t, `(?m)^\s+(--(?:\S*listen(?:er|-client|-peer)?|\S*socket|http)) `, run(t, toolLimit, n.muster("server --help")...)) {
		hasRow(flag, func(w wayIn) bool { return w.flag == flag })
	}
	for _, route := range findAll(t, `(?:\.Handle(?:Func)?\(|URL\.Path == )"([^"]+)"`, sources(t, "broker/*.go", "broker/internal/guard/*.go", "internal/inspect/page/*.go")) {
		hasRow("the route "+route, func(w wayIn) bool { return w.route == route })
	}
	daemon.stop(patience)
}

func linesNotIn(old, text string) []string {
	known := slices.Collect(strings.Lines(old))
	return slices.DeleteFunc(slices.Collect(strings.Lines(text)), func(line string) bool { return slices.Contains(known, line) })
}

// findAll returns the first group of each match. It requires several, so that a pattern cannot rot.
func findAll(t *testing.T, pattern, text string) []string {
	t.Helper()
	found := map[string]bool{}
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		found[m[1]] = true
	}
	if len(found) < 6 {
		t.Errorf("%s finds only %v", pattern, found)
	}
	return slices.Sorted(maps.Keys(found))
}

func sources(t *testing.T, patterns ...string) string {
	var all strings.Builder
	for _, pattern := range patterns {
		files, _ := filepath.Glob(filepath.Join(in.Repo, pattern))
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if !strings.HasSuffix(file, "_test.go") {
				all.Write(text)
			}
		}
	}
	return all.String()
}

// A stranger has the cluster's public CA, and no credentials.
type stranger struct {
	t    *testing.T
	host string
	tls  *tls.Config
}

func newStranger(t *testing.T, host, authority string) *stranger {
	pem, err := os.ReadFile(authority)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	return &stranger{t, host, &tls.Config{RootCAs: roots, ServerName: host}}
}

// anyTLS is for the port of --listen, whose certificate comes from the cluster key.
func (s *stranger) anyTLS() *tls.Config { return &tls.Config{InsecureSkipVerify: true} }

func (s *stranger) request(method, url, body string) (status int, text string) {
	client := http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: s.tls, DisableKeepAlives: true}}
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	res, err := client.Do(req)
	if err != nil {
		return 0, ""
	}
	defer res.Body.Close()
	if res.Header.Get("Content-Type") == "text/event-stream" { // it has no end
		return res.StatusCode, ""
	}
	data, _ := io.ReadAll(res.Body)
	return res.StatusCode, string(data)
}

func (s *stranger) browse(port, want int, paths ...string) (learnt string) {
	for _, path := range paths {
		for _, login := range []string{"", ":@", "hidden-user:guess@"} {
			status, text := s.request("GET", fmt.Sprintf("https://%s%s:%d%s", login, s.host, port, path), "")
			if status != want {
				s.t.Errorf("GET %s with the login %q: status %d, want %d", path, login, status, want)
			}
			learnt += text
		}
		for _, method := range []string{"POST", "PUT", "DELETE"} {
			_, text := s.request(method, fmt.Sprintf("https://%s:%d%s", s.host, port, path), "")
			learnt += text
		}
	}
	return learnt
}

func (s *stranger) askEtcd(port int) (learnt string) {
	for _, scheme := range []string{"http", "https"} {
		for path, body := range map[string]string{
			"/v3/kv/range": `{"key":"AA==","range_end":"AA=="}`, "/v3/kv/put": `{"key":"L3g=","value":"eA=="}`, "/etcdserverpb.KV/Range": "{}",
			"/version": "", "/metrics": "", "/members": "", "/raft/probing": "",
		} {
			method := "POST"
			if body == "" {
				method = "GET"
			}
			status, text := s.request(method, fmt.Sprintf("%s://%s:%d%s", scheme, s.host, port, path), body)
			// Go's server tells a client without TLS of its mistake with 400.
			if status != 0 && (scheme != "http" || status != http.StatusBadRequest) {
				s.t.Errorf("etcd's port %d answers %s for %s with status %d", port, scheme, path, status)
			}
			learnt += text
		}
	}
	return learnt
}

// askKafka sends each request on a new connection. answers says whether the port talks to strangers at all.
func (s *stranger) askKafka(port int, config *tls.Config, answers bool) (learnt string) {
	for _, req := range strangersRequests() {
		conn, err := net.DialTimeout("tcp", net.JoinHostPort(s.host, fmt.Sprint(port)), patience)
		if err != nil {
			s.t.Fatal(err)
		}
		conn.SetDeadline(time.Now().Add(patience))
		if config != nil {
			conn = tls.Client(conn, config)
		}
		conn.Write(kmsg.NewRequestFormatter().AppendRequest(nil, req, 1)) // a failure shows in the read
		var size uint32
		err = binary.Read(conn, binary.BigEndian, &size)
		if (err == nil) != answers {
			s.t.Errorf("%s at port %d ends with %v; want an answer: %t", kmsg.NameForKey(req.Key()), port, err, answers)
		}
		frame, _ := io.ReadAll(io.LimitReader(conn, int64(size)))
		conn.Close()
		if err != nil || !answers {
			continue
		}
		resp, body := req.ResponseKind(), kbin.Reader{Src: frame}
		body.Int32()
		if resp.IsFlexible() {
			kmsg.SkipTags(&body)
		}
		if err := resp.ReadFrom(body.Src); err != nil {
			s.t.Fatalf("%s: %v", kmsg.NameForKey(req.Key()), err)
		}
		learnt += fmt.Sprintf("%q %+v\n", frame, resp)
	}
	return learnt
}

// strangersRequests returns one request of each kind. Package api tests the rights of all requests and versions.
func strangersRequests() []kmsg.Request {
	// This is a message of Kafka 0.8 with the value "x".
	message := []byte("\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x0f\x35\xb4\x92\xf2\x00\x00\xff\xff\xff\xff\x00\x00\x00\x01x")
	return []kmsg.Request{
		&kmsg.MetadataRequest{Version: 1},
		&kmsg.MetadataRequest{Version: 1, Topics: []kmsg.MetadataRequestTopic{{Topic: new("planted")}}},
		&kmsg.ListGroupsRequest{},
		&kmsg.DescribeGroupsRequest{Groups: []string{knownGroup}},
		&kmsg.DescribeLogDirsRequest{},
		&kmsg.DescribeACLsRequest{ResourceType: kmsg.ACLResourceTypeAny, Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny},
		&kmsg.DescribeUserSCRAMCredentialsRequest{},
		&kmsg.OffsetFetchRequest{Topics: []kmsg.OffsetFetchRequestTopic{{Topic: knownTopic, Partitions: []int32{0}}}, Group: knownGroup},
		&kmsg.OffsetFetchRequest{Version: 3, Group: knownGroup},
		&kmsg.ListOffsetsRequest{Version: 1, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{
			{Topic: knownTopic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: -1}}}}},
		&kmsg.FetchRequest{Version: 4, ReplicaID: -1, MaxBytes: 1 << 20, Topics: []kmsg.FetchRequestTopic{
			{Topic: knownTopic, Partitions: []kmsg.FetchRequestTopicPartition{{PartitionMaxBytes: 1 << 20}}}}},
		&kmsg.ProduceRequest{Acks: 1, TimeoutMillis: 10_000, Topics: []kmsg.ProduceRequestTopic{
			{Topic: knownTopic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: message}}}}},
		&kmsg.OffsetCommitRequest{Group: knownGroup, Topics: []kmsg.OffsetCommitRequestTopic{
			{Topic: knownTopic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}}}}},
		&kmsg.CreateTopicsRequest{TimeoutMillis: 10_000, Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "planted", NumPartitions: 1, ReplicationFactor: 1}}},
		&kmsg.DeleteTopicsRequest{TimeoutMillis: 10_000, TopicNames: []string{knownTopic}},
		&kmsg.DeleteGroupsRequest{Groups: []string{knownGroup}},
		&kmsg.CreateACLsRequest{Creations: []kmsg.CreateACLsRequestCreation{{ResourceType: kmsg.ACLResourceTypeTopic, ResourceName: "*",
			Principal: "User:*", Host: "*", Operation: kmsg.ACLOperationAll, PermissionType: kmsg.ACLPermissionTypeAllow}}},
		&kmsg.InitProducerIDRequest{},
	}
}

func (s *stranger) askZooKeeper(port int) (learnt string) {
	conn, _, err := zk.Connect([]string{net.JoinHostPort(s.host, fmt.Sprint(port))}, 40*time.Second, zk.WithLogInfo(false))
	if err != nil {
		s.t.Fatal(err)
	}
	defer conn.Close()
	var walk func(path string)
	walk = func(path string) {
		data, _, _ := conn.Get(path)
		children, _, _ := conn.Children(path)
		learnt += fmt.Sprintf("%s %s %s\n", path, data, children)
		for _, child := range children {
			walk(strings.TrimSuffix(path, "/") + "/" + child)
		}
	}
	offset := "/consumers/" + knownGroup + "/offsets/" + knownTopic + "/0"
	for _, path := range []string{"/", "/consumers", "/consumers/" + knownGroup, offset, "/brokers/topics", "/config/topics", "/coordination/access/acls"} {
		walk(path)
	}
	if _, _, err := conn.Children("/"); err != nil {
		s.t.Errorf("the walk has had no session: %v", err)
	}
	for _, path := range []string{"/planted", "/consumers/planted", "/brokers/topics/planted", "/admin/delete_topics/" + knownTopic, "/controller"} {
		if _, err := conn.Create(path, []byte(`{"version":1,"partitions":{"0":[1]}}`), 0, zk.WorldACL(zk.PermAll)); err == nil {
			s.t.Errorf("a stranger creates %s", path)
		}
	}
	if _, err := conn.Set(offset, []byte("1"), -1); err == nil {
		s.t.Errorf("a stranger sets %s", offset)
	}
	if conn.Delete(offset, -1) == nil {
		s.t.Errorf("a stranger deletes %s", offset)
	}
	for word := range strings.FieldsSeq("conf cons dump envi mntr srvr stat wchc wchp wchs") {
		learnt += fourLetters(s.t, s.host, word)
	}
	return learnt
}

// fourLetters returns the answer of the ZooKeeper port to one of its commands.
func fourLetters(t *testing.T, host, word string) string {
	conn, err := net.DialTimeout("tcp", host+":2181", patience)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(patience))
	io.WriteString(conn, word) // a failure shows in the read
	answer, _ := io.ReadAll(conn)
	return string(answer)
}
