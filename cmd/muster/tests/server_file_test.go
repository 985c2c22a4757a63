//go:build integration

package tests

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/urfave/cli/v3"

	servercmd "github.com/muster-io/muster/cmd/muster/internal/commands/server"
)

func TestConfigFileAsPeopleWriteIt(t *testing.T) {
	dir := t.TempDir()
	file, odd, spaced, slashed := filepath.Join(dir, "muster.conf"), filepath.Join(dir, "disk #2"), filepath.Join(dir, "disk # 2"), filepath.Join(dir, `a\ b`)
	for _, used := range []string{odd, spaced, slashed} {
		if err := os.Mkdir(used, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for content, want := range map[string]string{
		"broker-id=7 # node a":                   "{ID:7 ",
		`broker-id = "7" # the "first"`:          "{ID:7 ",
		"\ufeff! note\rNode.ID='7'\rbroker.id=8": "{ID:8 ",
		"\xff\xfe" + strings.Join(strings.Split("node.id=7\r\n", ""), "\x00") + "\x00": "{ID:7 ",
		"data-dir=a#b":                         "DataDir:a#b Listen:",
		`data-dir="a #b"`:                      "DataDir:a #b Listen:",
		"data-dir=" + odd:                      `"#2" may be a comment or the end of the path: put the path in quotes`,
		"data-dir=a #2":                        "put the path in quotes",
		"data-dir=a # 2":                       "DataDir:a Listen:",
		"data-dir=a #mine":                     "DataDir:a Listen:",
		"backup-dir=a #1 nightly":              "put the path in quotes",
		"backup-dir=" + spaced:                 "exists, but the line does not mean it",
		"data-dir=" + spaced:                   "exists, but the line does not mean it",
		`data-dir="` + spaced + `"`:            "DataDir:" + spaced + " Listen:",
		"auto.create.topics.enable=FALSE":      "AutoCreateTopics:false",
		"advertised.listeners=PLAINTEXT://h:1": "Advertise:h:1 ",
		"log.retention.hours=2":                "[retention.ms:7200000]",
		"log.preallocate=true":                 "[preallocate:true]",
		"unclean.leader.election.enable=false": "[unclean.leader.election.enable:false]",
		"log.retention.hours=-1":               "[retention.ms:-1]",
		"log.retention.hours=2\nlog.retention.ms=5\nlog.retention.minutes=1": "[retention.ms:5]",

		"zookeeper.listen=[::1]:2181":                     "ZooKeeperListen:[::1]:2181 ZooKeeperAllow:[] ",
		"zookeeper.allow=10.1.2.3/16 , 10.2.0.7,":         "Allow:[10.1.0.0/16 10.2.0.7/32]",
		"zookeeper-allow=fd00::/64 [fd01::1]":             "Allow:[fd00::/64 fd01::1/128]",
		"zookeeper-allow=::ffff:10.1.0.0/112":             "Allow:[10.1.0.0/16]",
		"zookeeper-allow=::/0\nzookeeper-allow=0.0.0.0/0": "Allow:[::/0 0.0.0.0/0]",
		"zookeeper-allow=10.0.0.0/33":                     `"10.0.0.0/33": want an IP address or a network`,
		"zookeeper-allow=10.2.0.7,node1":                  `"node1": want an IP address`,
		"zookeeper-allow=[fd00::1]:2181":                  "want an IP address",
		"zookeeper.connect=zk:2181":                       "use zookeeper-listen",

		"\nnode.id=seven":     `line 2: node.id="seven": want a whole number`,
		"insecure=maybe":      `line 1: insecure="maybe": want true or false`,
		"session-timeout=6":   "want a duration",
		"log.retention.ms=1h": `line 1: log.retention.ms="1h": `,
		"listeners=SSL://h:1": "want a single PLAINTEXT",
		"brokr.id=1":          "did you mean broker-id?",
		"retention.ms=1":      "use topic-config=retention.ms=VALUE",
		"log.dirs=/kafka":     "use data-dir",
		"broker-id=-1":        `line 1: broker-id="-1": --broker-id -1: want 0 to`,

		"broker.id: 7":                                       "{ID:7 ",
		"\fbroker.id\t7":                                     "{ID:7 ",
		"broker.id : 1\\\r\n  2\\":                           "{ID:12 ",
		"bro\\\n ker\\.id=\\u0037":                           "{ID:7 ",
		"# a\\\nbroker.id=7":                                 "{ID:7 ",
		`listeners=PLAINTEXT\://h\:1`:                        "Listen:h:1 ",
		`data-dir=C\:\\a\ \#\u00e9\ud83d\ude00`:              `DataDir:C:\a #é😀 Listen:`,
		"data-dir=/var/\\\n  lib":                            "DataDir:/var/lib Listen:",
		`kafka-topics=a\\..*`:                                `KafkaTopics:a\..* `,
		"topic-config=segment.ms=7,\\\n  retention.ms=5\nx=": "line 3: unknown",
		"topic-config=segment.ms=7,\\\n  retention.ms=5":     "[retention.ms:5 segment.ms:7]",
		`listen=h\u12`:                                       `line 1: listen: \u needs four`,

		// These backslashes are not Java's.
		`data-dir=C:\temp\new`:           `DataDir:C:\temp\new Listen:`,
		`data-dir=\\host\users`:          `DataDir:\\host\users Listen:`,
		`data-dir="a\\b"`:                `DataDir:a\\b Listen:`,
		"data-dir=" + slashed:            "exists, but the line does not mean it",
		"data-dir=D:\\\nbroker-id=7":     `{ID:7 DataDir:D:\ Listen:`,
		"broker-id=7 # D:\\\ndata-dir=a": "{ID:7 DataDir:a Listen:",
		`kafka-topics=a\.\d+`:            `KafkaTopics:a\.\d+ `,
		`etcd-user=CORP\nancy`:           `User:CORP\nancy `,
	} {
		write(t, file, content)
		if got, _ := configFromFile(file); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", content, got, want)
		}
	}
}

// One start names every line of Kafka's stock files that must go, here marked with a minus.
func TestStockFilesOfKafka(t *testing.T) {
	const common = `-num.network.threads=3 -num.io.threads=8 -socket.send.buffer.bytes=102400 -socket.receive.buffer.bytes=102400
		-socket.request.max.bytes=104857600 -log.dirs=/tmp/kafka-logs num.partitions=1 -num.recovery.threads.per.data.dir=1
		log.retention.hours=168 log.segment.bytes=1073741824 log.retention.check.interval.ms=300000 `
	const internalTopics = `-offsets.topic.replication.factor=1 -transaction.state.log.replication.factor=1 -transaction.state.log.min.isr=1 `
	file := filepath.Join(t.TempDir(), "server.properties")
	for version, settings := range map[string]string{
		"0.8.2": common + `broker.id=0 -port=9092 -log.cleaner.enable=false -zookeeper.connect=localhost:2181 -zookeeper.connection.timeout.ms=6000`,
		"2.8":   common + internalTopics + `broker.id=0 -zookeeper.connect=localhost:2181 -zookeeper.connection.timeout.ms=18000 group.initial.rebalance.delay.ms=0`,
		"4": common + internalTopics + `-process.roles=broker,controller node.id=1 -controller.quorum.bootstrap.servers=localhost:9093
			-listeners=PLAINTEXT://:9092,CONTROLLER://:9093 -inter.broker.listener.name=PLAINTEXT
			-advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093 -controller.listener.names=CONTROLLER
			-listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
			-share.coordinator.state.topic.replication.factor=1 -share.coordinator.state.topic.min.isr=1`,
	} {
		var stock, edited string
		var want []string
		for i, setting := range strings.Fields(settings) {
			setting, refused := strings.CutPrefix(setting, "-")
			stock += "# note\n" + setting + "\n"
			if name, _, _ := strings.Cut(setting, "="); refused {
				want = append(want, fmt.Sprintf(`line %d: (unknown setting "%s"|%[2]s=".*"): .+`, 2*i+2, name))
			} else {
				edited += setting + "\n"
			}
		}
		write(t, file, stock)
		if got, _ := configFromFile(file); !regexp.MustCompile(`cannot use:\n` + strings.Join(want, `\n`) + `$`).MatchString(got) {
			t.Errorf("%s: got %s, want %q", version, got, want)
		}
		write(t, file, edited)
		if got, _ := configFromFile(file); !strings.HasPrefix(got, "{ID:") {
			t.Errorf("%s without those lines: %s", version, got)
		}
	}
}

// Each of these daemons is refused before it listens.
func TestConfigFileAddressesAndNames(t *testing.T) {
	file := filepath.Join(t.TempDir(), "muster.conf")
	for content, want := range map[string]string{
		"listeners=PLAINTEXT://:1": "--listen 0.0.0.0:1 is a wildcard: say with --advertise",
		"zookeeper-listen=:1":      "--zookeeper-listen 0.0.0.0:1 is not a loopback address",
		"etcd-name=a=b":            `--etcd-name "a=b"`,
		"listeners=PLAINTEXT://:1\nadvertised.listeners=PLAINTEXT://h:1\netcd-name=a,b": `--etcd-name "a,b": want the name of this member alone`,
	} {
		write(t, file, content)
		if status, _, stderr := call(t, "server", "--config", file, "--data-dir", t.TempDir()); status != 1 || !strings.Contains(stderr, want) {
			t.Errorf("%q: status %d, %q, want %q", content, status, stderr, want)
		}
	}
}

// The start scripts of Kafka's images append to the stock file.
func TestLastLineOfConfigFileWins(t *testing.T) {
	file := filepath.Join(t.TempDir(), "muster.conf")
	for _, c := range []struct{ lines, flags, want, warning string }{
		{"log.retention.hours=168 log.retention.hours=8760", "", "[retention.ms:31536000000]", "setting=log.retention.hours line=1 overridden_by_line=2"},
		{"log.retention.ms=5 log.retention.hours=1", "", "[retention.ms:5]", "setting=log.retention.hours line=2 overridden_by_line=1"},
		{"log.retention.ms=5 log.retention.hours=1 log.retention.ms=6", "", "[retention.ms:6]", "line=1 overridden_by_line=3"},
		{"log.retention.hours=1 topic-config=retention.ms=5", "", "[retention.ms:5]", ""},
		{"topic-config=retention.ms=5 log.retention.hours=1", "", "[retention.ms:3600000]", ""},
		{"topic-config=retention.ms=5 topic-config=retention.ms=6", "", "[retention.ms:6]", ""},
		{"broker.id=0 node.id=3", "", "{ID:3 ", "setting=broker.id line=1"},
		{"broker.id=3 broker.id=3", "", "{ID:3 ", ""},
		{"broker.id=1 broker.id=2", "--broker-id=5", "{ID:5 ", ""},
		{"offsets.retention.minutes=1 offsets.retention.minutes=2", "", "OffsetsRetention:2m0s", "line=1"},
		{"listeners=SSL://h:1 listeners=PLAINTEXT://h:2", "", "Listen:h:2 ", "line=1"},
		{"segment-bytes=2000000 log.segment.bytes=3000000", "", "SegmentBytes:0 TopicConfig:map[segment.bytes:3000000]", "line=1"},
		{"log.segment.bytes=3000000 segment-bytes=2000000", "", "SegmentBytes:2000000 TopicConfig:map[]", "line=1"},
		{"log.segment.bytes=3000000", "--segment-bytes=2000000", "SegmentBytes:2000000 TopicConfig:map[]", ""},
		{"log.retention.hours=1 log.roll.ms=9", "--topic-config=segment.ms=7", "[retention.ms:3600000 segment.ms:7]", ""},
		{"zookeeper-allow=::/0", "--zookeeper-allow=10.0.0.1", "Allow:[10.0.0.1/32]", ""},
		{"data-dir=a data-dir=a", "", "DataDir:a ", ""},
		{"data-dir=a data-dir=b", "", `line 2: data-dir="b": line 1 names another directory`, ""},
	} {
		write(t, file, strings.ReplaceAll(c.lines, " ", "\n"))
		got, log := configFromFile(file, strings.Fields(c.flags)...)
		if !strings.Contains(got, c.want) || !strings.Contains(log, c.warning) || c.warning == "" && log != "" {
			t.Errorf("%s %s: got %s and the log %q, want %s and %q", c.lines, c.flags, got, log, c.want, c.warning)
		}
	}
}

// configFromFile returns the daemon's configuration or the error, and what was logged.
func configFromFile(file string, flags ...string) (got, log string) {
	server := servercmd.Command()
	server.Action = func(_ context.Context, c *cli.Command) error {
		cfg, err := servercmd.Config(c)
		got = fmt.Sprintf("%+v", cfg)
		return err
	}
	var stderr strings.Builder
	app := cli.Command{Commands: []*cli.Command{server}, Writer: io.Discard, ErrWriter: &stderr}
	if err := app.Run(context.Background(), append([]string{"muster", "server", "--config", file}, flags...)); err != nil {
		got = err.Error()
	}
	return got, stderr.String()
}
