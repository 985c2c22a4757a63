package configfile

import (
	"maps"
	"regexp"
	"slices"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/internal/base/settingsfile"
	"github.com/muster-io/muster/registry"
)

// kafkaAdvice says what to do about Kafka's settings, by their names with dashes. The first match counts.
var kafkaAdvice = []struct {
	names  *regexp.Regexp
	advice string
}{
	// No synonym, or a copied file would make Muster write among Kafka's logs.
	{regexp.MustCompile(`^log-dirs?$`), "use data-dir, with a directory that is not Kafka's"},
	{regexp.MustCompile(`^(zookeeper-connect|clientport)$`), "Muster needs no ZooKeeper; to serve ZooKeeper's clients, use zookeeper-listen=HOST:PORT; to move groups out of one, zookeeper-from"},
	{regexp.MustCompile(`^(port|host-name)$`), "use listen=HOST:PORT"},
	{regexp.MustCompile(`^advertised-(port|host-name)$`), "use advertise=HOST:PORT"},
	{regexp.MustCompile(`^(zookeeper-.*-ms|process-roles|controller-.*|inter-broker-.*)$`), "remove it; the daemons coordinate through etcd"},
	{regexp.MustCompile(`^listener-security-protocol-map$`), "remove it; listener=NAME=PROTOCOL://HOST:PORT names the protocol"},
	{regexp.MustCompile(`^(listener-name-|ssl-|sasl-|security-|authorizer-|super-users$)`), "use listener, tls-cert, tls-key and acls, and muster users"},
	{regexp.MustCompile(`^transaction-state-log-`), "remove it; transactions share the offsets topic"},
	{regexp.MustCompile(`^transaction-(.*-cleanup-interval-ms|.*-enable)$`), "remove it; it tunes only Kafka"},
	{regexp.MustCompile(`^share-coordinator-`), "remove it; each daemon stores the share state of its own partitions"},
	{regexp.MustCompile(`^(share-fetch-|group-share-(assignor|initialize-|.*-class-name$))`), "remove it; it tunes only Kafka"},
	{regexp.MustCompile(`^errors-deadletterqueue-auto-create-`), "remove it, and create the topic with errors.deadletterqueue.group.enable=true"},
	{regexp.MustCompile(`^(share-|errors-deadletterqueue-(topic-name|copy-record-enable)$)`), "it is a setting of one group: use kafka-configs --entity-type groups"},
	{regexp.MustCompile(`replication-factor$|^replica-|^num-replica-`), "remove it; Muster's own logs have one replica"},
	{regexp.MustCompile(`^log-cleaner-enable$`), "remove it; a topic's cleanup.policy decides"},
	{regexp.MustCompile(`^delete-topic-enable$`), "remove it; topics can always be deleted"},
	{regexp.MustCompile(`^(num-.*threads.*|socket-.*|queued-.*|background-threads)$`), "remove it; it tunes only Kafka"},
}

// settingAdvice suggests a replacement for an unknown name.
func settingAdvice(name string, names map[string]Setting) string {
	if name == settingsfile.Name(registry.SettingStore) {
		return ": it is a setting of one topic: use muster topics alter " + registry.OffsetsTopic + " --config " + registry.SettingStore + "=VALUE"
	}
	for s := range registry.TopicSettings() {
		if settingsfile.Name(s.Name) == name {
			return ": use topic-config=" + s.Name + "=VALUE"
		}
	}
	for _, a := range kafkaAdvice {
		if a.names.MatchString(name) {
			return ": " + a.advice
		}
	}
	return cmdline.DidYouMean("", cmdline.ClosestNames(name, slices.Sorted(maps.Keys(names))))
}
