package keys

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/registry"
)

// The clients of ZooKeeper members. None names itself, so the form of a registration decides.
const (
	ClientJVM        = "kafka-0.8"
	ClientNode       = "kafka-node"
	ClientPykafka    = "pykafka"
	ClientWvanbergen = "wvanbergen"
	ClientPoseidon   = "poseidon"
	ClientElodina    = "go_kafka_client"
	ClientUnknown    = "unknown"
)

// ElodinaDir is the child of a group's node in which the members of go_kafka_client wait for each other.
const ElodinaDir = "api"

// HasJVMName reports whether a member's id could be the JVM consumer's. go_kafka_client registers just as
// that does, so in a group with ElodinaDir only the id tells them apart.
func HasJVMName(group, id string) bool { return strings.HasPrefix(id, group+"_") }

// kafkaNode matches kafka-node's list of topics, which it calls a white list. The JVM
// consumer writes no blank after a colon.
var kafkaNode = regexp.MustCompile(`^\{"version":1,"subscription":\{"[^"]+": 1[,}].*"pattern":"white_list"`)

// ParseZooKeeperMember returns a ZooKeeper member's registration in Muster's form, and its
// client. The subscription is empty if the registration does not state it.
func ParseZooKeeperMember(kv registry.KV) (rec registry.ConsumerRecord, client string) {
	rec, err := registry.ParseConsumer(kv)
	if err == nil && kafkaNode.Match(kv.Value) {
		rec.Pattern = registry.PatternStatic
		return rec, ClientNode
	}
	if err == nil {
		// The JVM does not register exclude.internal.topics. Naming such a topic implies it.
		for text := range rec.Subscription {
			if rec.Pattern == registry.PatternWhiteList && (registry.InternalTopic(text) || text == registry.ShareStateTopic) {
				rec.ExcludeInternalTopics = new(false)
			}
		}
		return rec, ClientJVM
	}
	if rec, ok := parseWvanbergen(kv.Value); ok {
		return rec, ClientWvanbergen
	}
	rec = registry.ConsumerRecord{Version: 1, Pattern: registry.PatternStatic, Subscription: map[string]int32{}}
	switch text := string(kv.Value); {
	case text == "{}":
		return rec, ClientPoseidon
	case registry.ValidateTopicName(text) == nil:
		rec.Subscription[text] = 1
		return rec, ClientPykafka
	}
	return rec, ClientUnknown
}

// parseWvanbergen reads a registration whose timestamp is a number of seconds.
func parseWvanbergen(value []byte) (registry.ConsumerRecord, bool) {
	var v struct {
		registry.ConsumerRecord
		Seconds uint32 `json:"timestamp"`
	}
	if json.Unmarshal(value, &v) != nil {
		return registry.ConsumerRecord{}, false
	}
	v.Timestamp = strconv.FormatInt(int64(v.Seconds)*1000, 10)
	rec, err := registry.ParseConsumer(WithRecord(registry.KV{}, v.ConsumerRecord))
	return rec, err == nil
}

// WithRecord returns a registration key with rec as its value.
func WithRecord(kv registry.KV, rec registry.ConsumerRecord) registry.KV {
	kv.Value, _ = registry.Encode(rec) // it holds only text and numbers
	return kv
}

func (g *Group) addZooKeeperMember(id string, kv registry.KV) {
	rec, client := ParseZooKeeperMember(kv)
	var session ZooKeeperSessionRecord
	if json.Unmarshal(g.Sessions[kv.Lease].Value, &session) == nil {
		rec.Host = session.Host
	}
	if g.Clients == nil {
		g.Clients = map[string]string{}
	}
	g.Members[id], g.Clients[id] = Key[registry.ConsumerRecord]{KV: kv, Record: rec}, client
}

// Registering reports whether a ZooKeeper member has yet to fill in its registration, as
// kafka-node does in a second request.
func (g *Group) Registering(id string) bool {
	m := g.Members[id]
	return g.Clients[id] != "" && len(m.Value) == 0 && !slices.ContainsFunc(g.Owners, func(o Key[string]) bool { return o.Lease == m.Lease })
}

// Incompatible names two members whose clients divide partitions by different rules, or
// returns "". Muster's members and stand-ins follow the rule of the JVM consumer.
func (g *Group) Incompatible() string {
	if len(g.Clients) == 0 {
		return ""
	}
	var first, firstRule string
	for _, id := range slices.Sorted(maps.Keys(g.Members)) {
		client, rule := g.Clients[id], g.Clients[id]
		if g.Members[id].Record.StandIn != nil {
			client, rule = "Kafka client", ClientJVM
		} else if client == "" {
			client, rule = "Muster", ClientJVM
		}
		switch m, name := g.Members[id], fmt.Sprintf("%s (%s)", id, client); {
		case m.Err != nil || m.Lease == 0 || g.Registering(id):
		case first == "":
			first, firstRule = name, rule
		case rule != firstRule:
			return first + " and " + name + " assign partitions by different rules"
		}
	}
	return ""
}
