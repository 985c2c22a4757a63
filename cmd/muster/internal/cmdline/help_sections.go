package cmdline

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v3"
)

// mainServerFlags are the flags that most people need. Only muster server has the first, and only muster recover the next three.
var mainServerFlags = []string{
	"check", "backup", "access-from-backup", "wait", "config", "broker-id", "data-dir", "listen", "advertise", "http", "kafka",
	"zookeeper-listen", "zookeeper-allow", "zookeeper-from", "etcd-external", "log-level",
}

// ServerSections sorts the other flags. A flag is in the section with its longest prefix.
var ServerSections = []struct {
	Title    string
	prefixes []string
}{
	{"node", []string{""}},
	{"etcd", []string{"etcd-", "registry-root"}},
	{"backups", []string{"backup-"}},
	{"upstream Kafka", []string{"kafka"}},
	{"login to the old ZooKeeper", []string{"zookeeper-auth-", "zookeeper-tls", "zookeeper-cacert", "zookeeper-cert", "zookeeper-key"}},
	{"listeners and security", []string{"listener", "listen-allow", "tls-", "http-tls", "http-login", "http-public-metrics", "acls", "connections-", "insecure"}},
	{"topics", []string{"auto-create-", "num-partitions", "segment-", "topic-", "log-retention-"}},
	{"offsets", []string{"offset"}},
	{"transactions", []string{"transaction"}},
	{"all Kafka groups", []string{"group-disconnect-", "group-max-memory-", "group-consumer-heartbeat-hold-"}},
	{"classic groups", []string{"group-"}},
	{"consumer-protocol groups", []string{"group-consumer-"}},
	{"share groups", []string{"group-share-", "errors-"}},
}

// A FlagSection is a heading of the help, with its flags.
type FlagSection struct {
	Title string
	Flags []cli.Flag
}

// SplitFlags returns the flags that the help of c lists first, and the others in sections. Only
// commands that take the daemon's settings have sections.
func SplitFlags(c *cli.Command) (first []cli.Flag, rest []FlagSection) {
	if IsMenu(c) || FindFlag(c, "broker-id") == nil {
		return c.VisibleFlags(), nil
	}
	for _, s := range ServerSections {
		rest = append(rest, FlagSection{Title: s.Title})
	}
	for _, f := range c.VisibleFlags() {
		if name := f.Names()[0]; slices.Contains(mainServerFlags, name) {
			first = append(first, f)
		} else {
			s := &rest[serverSectionOf(name)]
			s.Flags = append(s.Flags, f)
		}
	}
	return first, rest
}

// serverSectionOf returns an index of ServerSections.
func serverSectionOf(flag string) (section int) {
	longest := 0
	for i, s := range ServerSections {
		for _, prefix := range s.prefixes {
			if len(prefix) > longest && strings.HasPrefix(flag, prefix) {
				section, longest = i, len(prefix)
			}
		}
	}
	return section
}
