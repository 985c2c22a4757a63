//go:build integration

package tests

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// recording is a request to a broker of Kafka 0.8.2.2 and what that answered.
type recording struct {
	Name     string
	Broker   int32
	Request  string `json:"request_hex"`
	Response string `json:"response_hex"`
}

// The order in which the recordings show each other's effects; a name that ends in * is
// all that begin so and are not named before. What begins with ! is done to the registry.
var recordedOrder = []string{
	"metadata-v0-all-topics/cluster-without-topics*", "!first", "metadata-v0/all-topics",
	"coordinator-v0/first-ever/creates-offsets-topic", "!topics", "metadata*",
	"produce-v0/acks-1", "produce-v0/acks-all", "produce-v0/acks-0", "produce-v0/acks-2", "!replicas", "produce-v0/acks-minus-2",
	"produce-v0/wrong-crc", "produce-v0/second-message-wrong-crc", "produce-v0/unknown-topic", "produce-v0/unknown-partition",
	"produce-v0/not-leader", "produce-v0/too-large-message", "produce-v0/empty-set", "produce-v0/trailing-partial-message",
	"produce-v0/magic-1", "produce-v0/magic-2", "!magic", "produce-v1", "produce-v0/acks-0/unknown-topic", "produce-v0/on-follower",
	"!twelve", "produce-v0/two-replicas/acks-all", "listoffsets*",
	"fetch-v0/from-0", "fetch-v0/from-0/max-40-bytes", "fetch-v0/from-0/max-10-bytes", "fetch-v0/at-end", "fetch-v0/one-past-end",
	"fetch-v0/offset-minus-1", "fetch-v0/unknown*", "fetch-v0/not-leader", "fetch-v1", "fetch-v0/on-follower",
	"!coordinators", "coordinator-v0/cluster-without-topics*", "coordinator*",
	"offsetcommit-v0*", "offsetfetch-v0/known", "offsetfetch-v0/known/other-broker", "offsetfetch-v0/unknown*", "offsetfetch-v0/partition*",
	"!abc", "offsetfetch-v0/unparseable-node", "offsetfetch-v0/no-topics", "!six",
	"offsetcommit-v1/ok", "offsetfetch-v0/known-same-partitions-in-zookeeper", "offsetfetch-v1/known", "offsetfetch-v1/unknown-group",
	"offsetfetch-v1/unknown-topic", "offsetfetch-v1/partition-without-offset", "offsetfetch-v1/partition-that-does-not-exist",
	"offsetfetch-v1/no-topics", "offsetfetch-v1/two-topics-mixed",
	"offsetcommit-v1/generation-and-member-garbage", "offsetcommit-v1/null-member",
	"offsetcommit-v1/unknown-topic", "offsetfetch-v1/unknown-topic-after-commit",
	"offsetcommit-v1/partition-does-not-exist", "offsetfetch-v1/partition-that-does-not-exist/after-commit",
	"offsetcommit-v1/not-coordinator", "offsetfetch-v1/not-coordinator", "offsetfetch-v1/not-coordinator/unknown-topic",
	"offsetcommit-v1/metadata-5000", "offsetfetch-v1/after-metadata-5000",
	"offsetcommit-v1/metadata-4096", "offsetcommit-v1/metadata-4097", "offsetcommit-v1/metadata-4096-two-byte-characters",
	"offsetcommit-v1/metadata-null", "offsetfetch-v1/after-metadata-null", "offsetcommit-v1/no-topics",
	"offsetcommit-v1/offset-minus-1", "offsetfetch-v1/after-offset-minus-1", "offsetcommit-v1/timestamp-0",
	"offsetcommit-v1/duplicate-partition", "offsetfetch-v1/after-duplicate-partition",
	"!one", "offsetfetch-v2/known", "offsetfetch-v5/known", "offsetfetch-v-minus-1/known", "offsetcommit*", "offsetfetch*",
	"produce-v0/offsets-topic", "fetch-v0/offsets-topic-empty-partition", "joingroup*", "heartbeat*", "framing*",
}

// differences is what broker/testdata/wire-0.8.2.md says: our answer where it is another, and what
// is not replayed here.
type differences struct {
	answers map[string]string
	left    map[string]bool
}

var codeSpan = regexp.MustCompile("`([^`]+)`")

func readDifferences(t *testing.T) differences {
	t.Helper()
	page, err := os.ReadFile("../testdata/wire-0.8.2.md")
	must(t, err)
	d := differences{map[string]string{}, map[string]bool{}}
	for line := range strings.Lines(string(page)) {
		if !strings.HasPrefix(line, "| `") {
			continue
		}
		cells := strings.Split(line, "|")
		name := codeSpan.FindStringSubmatch(cells[1])[1]
		switch answer := codeSpan.FindStringSubmatch(cells[2]); {
		case answer != nil:
			d.answers[name] = answer[1]
		default:
			d.left[name] = true
		}
	}
	return d
}

// unfold writes out what a recording says shortly: (6d*5000) is 5000 times 6d.
func unfold(text string) []byte {
	text = regexp.MustCompile(`\(([0-9a-f]+)\*(\d+)\)`).ReplaceAllStringFunc(text, func(s string) string {
		what, times, _ := strings.Cut(strings.Trim(s, "()"), "*")
		n, _ := strconv.Atoi(times)
		return strings.Repeat(what, n)
	})
	b, err := hex.DecodeString(text)
	if err != nil {
		panic(err)
	}
	return b
}

// Requests are answered as Kafka 0.8.2.2 answered them, byte for byte, but for what
// broker/testdata/wire-0.8.2.md explains.
func TestAnswersAreThoseOf0822(t *testing.T) {
	t.Parallel()
	b, err := os.ReadFile("../testdata/wire-0.8.2.json")
	must(t, err)
	var all []recording
	must(t, json.Unmarshal(b, &all))
	want := readDifferences(t)
	c := recordedCluster(t)
	done := map[string]bool{}
	for _, pattern := range recordedOrder {
		if step, isStep := strings.CutPrefix(pattern, "!"); isStep {
			c.do(step)
			continue
		}
		prefix, isPrefix := strings.CutSuffix(pattern, "*")
		for _, r := range all {
			if done[r.Name] || r.Name != pattern && !(isPrefix && strings.HasPrefix(r.Name, prefix)) {
				continue
			}
			done[r.Name] = true
			if want.left[r.Name] {
				continue
			}
			expected, differs := want.answers[r.Name]
			if !differs {
				expected = r.Response
			}
			got := c.replay(r)
			if got != c.here(r, expected) {
				t.Errorf("%s\n   got %s\n  want %s", r.Name, c.there(r, got), expected)
			} else if differs && got == c.here(r, r.Response) {
				t.Errorf("%s: the page calls it a difference, and there is none", r.Name)
			}
			delete(want.answers, r.Name)
		}
	}
	for _, r := range all {
		if !done[r.Name] {
			t.Errorf("%s was not replayed", r.Name)
		}
		delete(want.left, r.Name)
	}
	for name := range want.answers {
		t.Errorf("the page names %s, which is no recording", name)
	}
	for name := range want.left {
		t.Errorf("the page leaves out %s, which is no recording", name)
	}
}

// recorded is a cluster that is set up as the one that was recorded: topic1 has four
// partitions on brokers 1, 1, 1, 2; the coordinators of even partitions are on broker 1.
type recorded struct {
	t     *testing.T
	st    registry.Store
	d     map[int32]*broker.Daemon
	alone *broker.Daemon // the cluster of one broker that creates no topics
}

// The ports of the recorded brokers.
var recordedPorts = map[int32]string{1: "00004a93", 2: "00004a94"}

const recordedPortAlone = "00004a97"

func recordedCluster(t *testing.T) *recorded {
	outer := daemontest.Start(t, elsewhere(t))
	c := &recorded{t: t, st: openStore(t, outer), d: map[int32]*broker.Daemon{}}
	for id := range int32(2) {
		cfg := config(t)
		cfg.ExplicitRoot = true
		cfg.ID, cfg.Etcd.Endpoints, cfg.NumPartitions = id+1, outer.EtcdEndpoints(), 1
		cfg.OffsetsTopicPartitions = broker.DefaultConfig().OffsetsTopicPartitions // as in the recording
		c.d[id+1] = daemontest.Start(t, cfg)
	}
	cfg := config(t)
	cfg.Root, cfg.Etcd.Endpoints, cfg.AutoCreateTopics, cfg.OffsetsTopicPartitions = "/alone", outer.EtcdEndpoints(), false, 2
	c.alone = daemontest.Start(t, cfg)
	c.create(c.alone, "/alone", "topic1", []int32{1}, []int32{1}, []int32{1}, []int32{1})
	for _, d := range c.d {
		s := dial(t, d)
		wait.For(t, func() string {
			if n := len(s.ask(kmsg.NewPtrMetadataRequest()).(*kmsg.MetadataResponse).Brokers); n != 2 {
				return fmt.Sprintf("%d brokers", n)
			}
			return ""
		})
	}
	return c
}

// create writes a topic with the replicas of each partition, the leader first, and waits
// until a daemon knows it.
func (c *recorded) create(d *broker.Daemon, root registry.Root, name string, replicas ...[]int32) {
	c.t.Helper()
	rec := registry.TopicRecord{Version: 1, Partitions: map[int32][]int32{}, TopicID: uuid.NewString()}
	for i := range replicas {
		rec.Partitions[int32(i)] = replicas[i]
	}
	b, err := registry.Encode(rec)
	must(c.t, err)
	put(c.t, c.st, root.Topic(name), string(b))
	shown(c.t, d, name)
}

// fill produces messages of format 0 to partition 0 of a topic.
func (c *recorded) fill(id int32, topic string, values ...string) {
	c.t.Helper()
	req := kmsg.NewPtrProduceRequest()
	req.Acks, req.TimeoutMillis = -1, int32(patience.Milliseconds())
	t, p := kmsg.NewProduceRequestTopic(), kmsg.NewProduceRequestTopicPartition()
	t.Topic = topic
	for _, value := range values {
		m := kmsg.MessageV0{MessageSize: int32(14 + len(value)), Value: []byte(value)}
		b := m.AppendTo(nil)
		binary.BigEndian.PutUint32(b[12:], crc32.ChecksumIEEE(b[16:]))
		p.Records = append(p.Records, b...)
	}
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	if got := dial(c.t, c.d[id]).ask(req).(*kmsg.ProduceResponse).Topics[0].Partitions[0]; got.ErrorCode != 0 {
		c.t.Fatalf("produce to %s: %+v", topic, got)
	}
}

// do changes the registry between recordings.
func (c *recorded) do(step string) {
	offset := func(value string) { put(c.t, c.st, "/consumers/group1/offsets/topic1/1-1", value) }
	one, two := []int32{1}, []int32{2}
	create := func(name string, replicas ...[]int32) {
		c.create(c.d[1], "", name, replicas...)
		shown(c.t, c.d[2], name)
	}
	switch step {
	case "first":
		create("pay_ments.x", two)
		create("orders", one, two, one, two, one, two)
		create("pay.ments_x", []int32{2, 1}, []int32{1, 2}, []int32{2, 1}, []int32{1, 2})
	case "topics":
		put(c.t, c.st, registry.Root("").TopicConfig("topic1"), `{"version":1,"config":{"max.message.bytes":"1000012"}}`)
		create("topic1", one, one, one, two)
		create("fresh1", two)
	case "replicas":
		c.fill(1, "topic1", "e")
	case "magic":
		c.fill(1, "topic1", "m1", "m2")
	case "twelve":
		c.fill(2, "pay.ments_x", slices.Repeat([]string{"m"}, 12)...)
	case "coordinators":
		for _, d := range c.d {
			if id := coordinated(c.t, d, "group1"); id != 1 {
				c.t.Fatalf("group1 is coordinated by %d", id)
			}
		}
		for id, group := range map[int32]string{1: "group1", 2: "a"} {
			settled(c.t, c.d[id], group)
		}
		settled(c.t, c.d[1], "polygenelubricants") // the group that is not known
	case "abc":
		offset("abc")
	case "six":
		offset("6")
	case "one": // the recordings are of a time when it was 61
		dial(c.t, c.d[1]).commit(1, "group1", at{topic: "topic1", number: 1, offset: 61, metadata: new("ok")})
	}
}

// settled waits until a daemon serves the offsets of a group.
func settled(t testing.TB, d *broker.Daemon, group string) {
	t.Helper()
	s := dial(t, d)
	defer s.nc.Close()
	wait.For(t, func() string {
		if _, code := s.fetch(2, group); code != 0 {
			return fmt.Sprintf("fetch for group %s: error %d", group, code)
		}
		return ""
	})
}

func (c *recorded) daemon(r recording) (d *broker.Daemon, port string) {
	if strings.Contains(r.Name, "no-auto-create") {
		return c.alone, recordedPortAlone
	}
	return c.d[r.Broker], ""
}

// replay sends the bytes over a connection of their own.
func (c *recorded) replay(r recording) string {
	d, _ := c.daemon(r)
	if strings.HasSuffix(r.Name, "one-second-later") {
		coordinated(c.t, d, "group1")
	}
	nc, err := net.Dial("tcp", d.Address())
	must(c.t, err)
	defer nc.Close()
	request := unfold(r.Request)
	if strings.Contains(r.Name, "time-now") { // it was a minute ahead
		binary.BigEndian.PutUint64(request[len(request)-12:], uint64(time.Now().Add(time.Minute).UnixMilli()))
	}
	_, err = nc.Write(request)
	must(c.t, err)
	if r.Response == "no answer" {
		_ = nc.SetReadDeadline(time.Now().Add(time.Second))
		if n, err := nc.Read(make([]byte, 1)); n > 0 || !os.IsTimeout(err) {
			return fmt.Sprintf("%d bytes, %v", n, err)
		}
		return "no answer"
	}
	_ = nc.SetReadDeadline(time.Now().Add(patience))
	if strings.HasSuffix(r.Name, "half-close") {
		must(c.t, nc.(*net.TCPConn).CloseWrite())
	}
	answers := 1
	if strings.HasSuffix(r.Name, "three-requests-in-one-write") {
		answers = 3
	} else if strings.HasSuffix(r.Name, "blocks-the-next") {
		answers = 2
	}
	var all bytes.Buffer
	for range answers {
		var size [4]byte
		if _, err := io.ReadFull(nc, size[:]); err != nil {
			return hex.EncodeToString(all.Bytes()) + "closed"
		}
		all.Write(size[:])
		_, err = io.CopyN(&all, nc, int64(binary.BigEndian.Uint32(size[:])))
		must(c.t, err)
	}
	return hex.EncodeToString(all.Bytes())
}

// here puts the ports of this cluster into an answer; there takes them out.
func (c *recorded) here(r recording, answer string) string {
	if strings.Contains(answer, "(") {
		answer = hex.EncodeToString(unfold(answer))
	}
	return c.ports(r).Replace(answer)
}

func (c *recorded) there(r recording, answer string) string {
	d, alone := c.daemon(r)
	for id, port := range recordedPorts {
		if alone != "" {
			port = alone
		} else {
			d = c.d[id]
		}
		answer = strings.ReplaceAll(answer, host+portHex(d), host+port)
	}
	return answer
}

// host is 127.0.0.1 as all recorded brokers say.
const host = "00093132372e302e302e31"

func (c *recorded) ports(r recording) *strings.Replacer {
	if d, port := c.daemon(r); port != "" {
		return strings.NewReplacer(host+port, host+portHex(d))
	}
	return strings.NewReplacer(host+recordedPorts[1], host+portHex(c.d[1]), host+recordedPorts[2], host+portHex(c.d[2]))
}

func portHex(d *broker.Daemon) string {
	_, port, _ := net.SplitHostPort(d.Address())
	n, _ := strconv.Atoi(port)
	return fmt.Sprintf("%08x", n)
}
