package main

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// mainServerFlags are the flags that most people need. Only muster recover has the first.
var mainServerFlags = []string{
	"backup", "config", "broker-id", "data-dir", "listen", "advertise", "http", "kafka",
	"zookeeper-listen", "zookeeper-allow", "zookeeper-from", "etcd-external", "log-level",
}

// serverSections sorts the other flags. A flag is in the section with its longest prefix.
var serverSections = []struct {
	title    string
	prefixes []string
}{
	{"node", []string{""}},
	{"etcd", []string{"etcd-", "registry-root"}},
	{"upstream Kafka", []string{"kafka"}},
	{"login to the old ZooKeeper", []string{"zookeeper-auth-", "zookeeper-tls", "zookeeper-cacert", "zookeeper-cert", "zookeeper-key"}},
	{"listeners and security", []string{"listener", "listen-allow", "tls-", "http-tls", "http-login", "acls", "connections-", "insecure"}},
	{"topics", []string{"auto-create-", "num-partitions", "segment-", "topic-", "log-retention-"}},
	{"offsets", []string{"offset"}},
	{"transactions", []string{"transaction"}},
	{"all Kafka groups", []string{"group-disconnect-", "group-max-memory-", "group-consumer-heartbeat-hold-"}},
	{"classic groups", []string{"group-"}},
	{"consumer-protocol groups", []string{"group-consumer-"}},
	{"share groups", []string{"group-share-", "errors-"}},
}

// A flagSection is a heading of the help, with its flags.
type flagSection struct {
	title string
	flags []cli.Flag
}

// splitFlags returns the flags that the help of c lists first, and the others in sections. Only
// commands that take the daemon's settings have sections.
func splitFlags(c *cli.Command) (first []cli.Flag, rest []flagSection) {
	if isMenu(c) || findFlag(c, "broker-id") == nil {
		return c.VisibleFlags(), nil
	}
	for _, s := range serverSections {
		rest = append(rest, flagSection{title: s.title})
	}
	for _, f := range c.VisibleFlags() {
		if name := f.Names()[0]; slices.Contains(mainServerFlags, name) {
			first = append(first, f)
		} else {
			s := &rest[serverSectionOf(name)]
			s.flags = append(s.flags, f)
		}
	}
	return first, rest
}

// serverSectionOf returns an index of serverSections.
func serverSectionOf(flag string) (section int) {
	longest := 0
	for i, s := range serverSections {
		for _, prefix := range s.prefixes {
			if len(prefix) > longest && strings.HasPrefix(flag, prefix) {
				section, longest = i, len(prefix)
			}
		}
	}
	return section
}
