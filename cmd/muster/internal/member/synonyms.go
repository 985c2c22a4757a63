package member

import (
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/consumer"
)

// consumerSynonyms maps the names of current Kafka clients to those of 0.8.2.
var consumerSynonyms = map[string]string{
	"enable.auto.commit":        "auto.commit.enable",
	"session.timeout.ms":        "zookeeper.session.timeout.ms",
	"max.partition.fetch.bytes": "fetch.message.max.bytes",
}

// ResetPolicy accepts the values of Kafka 0.8.2, of current Kafka and of librdkafka.
func ResetPolicy(value string) consumer.Reset {
	switch strings.ToLower(value) {
	case "smallest", "earliest", "beginning":
		return consumer.Smallest
	case "largest", "latest", "end":
		return consumer.Largest
	}
	return consumer.Reset(value) // Validate refuses it
}

// IsolationLevel ignores case, as librdkafka does. Validate refuses an unknown level.
func IsolationLevel(value string) consumer.Isolation {
	return consumer.Isolation(strings.ToLower(value))
}

// StrategyNames splits a list of strategies. It also accepts Kafka's assignor classes.
func StrategyNames(text string) (names []string) {
	for _, name := range list(text) {
		short := strings.TrimSuffix(strings.TrimPrefix(strings.ToLower(name), "org.apache.kafka.clients.consumer."), "assignor")
		switch {
		case short == "cooperativesticky" || short == "cooperative-sticky":
			name = rebalance.StrategySticky
		case rebalance.Known(short):
			name = short
		}
		names = append(names, name)
	}
	return names
}

// refuseConsumerSetting says what to use instead. It leaves out the value, which may be a
// password.
func refuseConsumerSetting(name string) error {
	is := func(prefixes ...string) bool {
		return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(name, p) })
	}
	var advice string
	switch {
	case is("group.id"):
		advice = "use --group"
	case is("client.id", "group.instance.id"):
		advice = "use --id to name the member; the client id is the group's name"
	case is("bootstrap.servers", "metadata.broker.list", "zookeeper.connect", "zookeeper.sync"):
		advice = "Muster finds the brokers in etcd; use --etcd-endpoints"
	case is("consumer.timeout.ms", "enable.partition.eof"):
		advice = "use -e to exit at the end of the logs, or --timeout"
	case is("max.poll.records"):
		advice = "records are delivered one at a time; use -c N to exit after N"
	case is("heartbeat.interval.ms", "max.poll.interval.ms"):
		advice = "membership depends only on session.timeout.ms"
	case is("key.deserializer", "value.deserializer"):
		advice = "use --format or -o json"
	case is("security.protocol", "ssl.", "sasl."):
		advice = "brokers are reached in plain text; for etcd, use --etcd-cacert and --etcd-user"
	case is("fetch.min.", "fetch.max.", "fetch.wait.", "num.consumer.fetchers", "socket.", "refresh.leader.", "request.timeout.ms"):
		advice = "Muster manages its fetches; max.partition.fetch.bytes sets their size"
	default:
		known := slices.AppendSeq(slices.Collect(maps.Keys(consumerSetting)), maps.Keys(consumerSynonyms))
		slices.Sort(known)
		return cmdline.WrongUse("--set %s: unknown setting; known are %s", name, strings.Join(known, ", "))
	}
	return cmdline.WrongUse("--set %s: not a setting here: %s", name, advice)
}
