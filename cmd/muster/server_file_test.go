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
		"\ufeff! note\rNode.ID='7'\rbroker.id=8": "{ID:7 ",
		"\xff\xfe" + strings.Join(strings.Split("node.id=7\r\n", ""), "\x00") + "\x00": "{ID:7 ",
		"data-dir=a#b":                         "DataDir:a#b Listen:",
		`data-dir="a #b"`:                      "DataDir:a #b Listen:",
		"data-dir=" + odd:                      "DataDir:" + odd + " Listen:",
		"auto.create.topics.enable=FALSE":      "AutoCreateTopics:false",
		"advertised.listeners=PLAINTEXT://h:1": "Advertise:h:1 ",
		"log.retention.hours=2":                "[retention.ms:7200000]",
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
		var got string
		server := serverCommand()
		server.Action = func(c *cli.Context) error {
			cfg, err := serverConfig(c)
			got = fmt.Sprintf("%+v", cfg)
			return err
		}
		app := cli.App{Commands: []*cli.Command{server}, Writer: io.Discard}
		if err := app.Run([]string{"muster", "server", "--config", file}); err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", content, got, want)
		}
	}
}
