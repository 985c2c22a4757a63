package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

func TestConfigFileAsPeopleWriteIt(t *testing.T) {
	dir := t.TempDir()
	file, odd := filepath.Join(dir, "muster.conf"), filepath.Join(dir, "disk #2")
	if err := os.Mkdir(odd, 0o700); err != nil {
		t.Fatal(err)
	}
	for content, want := range map[string]string{
		"broker-id=7 # node a":                   "{ID:7 ",
		`broker-id = "7" # the "first"`:          "{ID:7 ",
		"\ufeff! note\rNode.ID='7'\rbroker.id=8": "{ID:8 ",
		"\xff\xfe" + strings.Join(strings.Split("node.id=7\r\n", ""), "\x00") + "\x00": "{ID:7 ",
		"data-dir=a#b":                         "DataDir:a#b Listen:",
		`data-dir="a #b"`:                      "DataDir:a #b Listen:",
		"data-dir=" + odd:                      "DataDir:" + odd + " Listen:",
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
		"broker-id: 7":        "want name=value",
	} {
		write(t, file, content)
		if got, _ := configFromFile(file); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", content, got, want)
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
	server := serverCommand()
	server.Action = func(c *cli.Context) error {
		cfg, err := serverConfig(c)
		got = fmt.Sprintf("%+v", cfg)
		return err
	}
	var stderr strings.Builder
	app := cli.App{Commands: []*cli.Command{server}, Writer: io.Discard, ErrWriter: &stderr}
	if err := app.Run(append([]string{"muster", "server", "--config", file}, flags...)); err != nil {
		got = err.Error()
	}
	return got, stderr.String()
}
