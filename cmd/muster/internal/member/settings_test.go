package member

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/rebalance/consumer"
)

// settings082 are all of the high-level consumer of Kafka 0.8.2.
const settings082 = `group.id consumer.id zookeeper.connect zookeeper.session.timeout.ms zookeeper.connection.timeout.ms zookeeper.sync.time.ms
	auto.commit.enable auto.commit.interval.ms rebalance.max.retries rebalance.backoff.ms auto.offset.reset consumer.timeout.ms client.id
	exclude.internal.topics partition.assignment.strategy offsets.storage dual.commit.enabled offsets.channel.backoff.ms
	offsets.channel.socket.timeout.ms offsets.commit.max.retries fetch.message.max.bytes num.consumer.fetchers fetch.min.bytes
	fetch.wait.max.ms socket.timeout.ms socket.receive.buffer.bytes queued.max.message.chunks refresh.leader.backoff.ms`

// The page on settings has every consumer setting of 0.8.2, and says of each whether it is
// taken as muster consume does.
func TestSettingsPage(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/settings.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## Consumer settings\n")
	section, _, _ = strings.Cut(section, "\n## ")
	taken, refused, ok := strings.Cut(section, "\nRefused,")
	if !ok {
		t.Fatal("no such section")
	}
	names := func(text string) []string {
		var list []string
		for line := range strings.Lines(text) {
			if strings.HasPrefix(line, "| `") {
				cell, _, _ := strings.Cut(line[1:], "|")
				for _, m := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(cell, -1) {
					list = append(list, m[1])
				}
			}
		}
		slices.Sort(list)
		return list
	}
	if got, want := names(taken), slices.Sorted(maps.Keys(consumerSetting)); !slices.Equal(got, want) {
		t.Errorf("taken are\n%v\nthe page says\n%v", want, got)
	}
	for _, name := range names(refused) {
		if consumerSetting[name] != nil {
			t.Errorf("%s is taken, and the page says that it is refused", name)
		}
	}
	all := append(names(taken), names(refused)...)
	for _, name := range strings.Fields(settings082) {
		if !slices.Contains(all, name) {
			t.Errorf("%s is not on the page", name)
		}
	}
}

// What Kafka's settings mean here.
func TestConsumerSettings(t *testing.T) {
	var cfg consumer.Config
	s := Settings{Config: &cfg, Streams: 1}
	err := s.Apply([]string{"rebalance.backoff.ms=500", "queued.max.message.chunks=3", "num.streams=4", "exclude.internal.topics=false",
		"partition.assignment.strategy=roundrobin, range", "auto.commit.enable=true", "auto.offset.reset=smallest", "consumer.id=x"})
	if err != nil || cfg.ComplaintPause != 2*time.Second || cfg.MaxBufferedBytes != 3<<20 || s.Streams != 4 || !cfg.IncludeInternal ||
		len(cfg.Strategies) != 2 || cfg.ManualCommit || cfg.Reset != consumer.Smallest || cfg.ID != "x" {
		t.Errorf("%+v, %d streams: %v", cfg, s.Streams, err)
	}
}

func TestConsumerSettingSynonyms(t *testing.T) {
	var cfg consumer.Config
	s := Settings{Config: &cfg}
	err := s.Apply([]string{"auto.offset.reset=Earliest", "Enable.Auto.Commit = FALSE", "session.timeout.ms=45000", "max.partition.fetch.bytes=9",
		"offsets.storage=Kafka", "consumer.id=Node", "max.decompressed.batch.bytes=7",
		"partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor,RoundRobin"})
	if err != nil || cfg.Reset != consumer.Smallest || !cfg.ManualCommit || cfg.SessionTimeout != 45*time.Second || cfg.FetchBytes != 9 ||
		cfg.ID != "Node" || cfg.MaxBatchBytes != 7 || strings.Join(cfg.Strategies, " ") != "sticky roundrobin" {
		t.Errorf("%+v: %v", cfg, err)
	}
	for name, want := range map[string]string{"group.id": "--group", "client.id": "--id", "bootstrap.servers": "--etcd-endpoints"} {
		if err := s.Apply([]string{name + "=x"}); err == nil || !strings.Contains(err.Error(), "use "+want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
