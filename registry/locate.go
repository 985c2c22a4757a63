package registry

import (
	"fmt"
	"strconv"
	"strings"
)

// Kind is the type of a key, as its path shows it.
type Kind int

const (
	KindForeign Kind = iota // outside Muster's parts of the tree
	KindUnknown             // inside them, but not a key that Muster writes
	KindOpaque              // Muster's, with a value that tools do not interpret
	KindClusterID
	KindBroker
	KindTopic
	KindCount
	KindState
	KindTopicConfig
	KindGroupConfig
	KindDeletion
	KindMember
	KindOwner
	KindOffset
	KindTarget
	KindHistory
	KindMigration
	KindStorage
	KindReset
	KindLastReset
	KindSince
	KindProtocol
	KindSuperseded
	KindMixed
	KindJoining
	KindFailing
	KindPaused
	KindLostLog
	KindEpoch
)

// A Location holds what the path of a key says about it. Only the fields that apply to its
// Kind are set.
type Location struct {
	Kind      Kind
	Path      string // relative to the root
	Group     string
	Member    string
	Topic     string
	Broker    int32
	Partition Partition // of an owner, offset or reset key, or (without Home) of a partition state
	// Problem is set if a name or number in the path is malformed. It wraps ErrRecord. The
	// field that could not be parsed is empty or 0.
	Problem error
}

// Parts returns the top-level prefixes of the keys that describe the cluster, its topics and
// its groups. Use them instead of the whole root, because under the root "/" other programs may
// have keys too.
func (r Root) Parts() []string {
	return []string{r.Key("/admin/"), r.Key("/brokers/"), r.Key("/cluster/"), r.Key("/config/"), r.Key("/consumers/"), r.Key("/producer_ids/")}
}

// Locate parses the path of a key.
func (r Root) Locate(key string) Location {
	path, ok := strings.CutPrefix(key, string(r))
	p := Location{Path: path}
	if !ok || !strings.HasPrefix(path, "/") {
		p.Path = key
		return p
	}
	parts := make([]string, 0, 8) // on the stack
	for part := range strings.SplitSeq(path[1:], "/") {
		parts = append(parts, part)
	}
	switch parts[0] {
	case "cluster", "producer_ids":
		p.Kind = KindOpaque
		if key == r.ClusterID() {
			p.Kind = KindClusterID
		}
	case "brokers":
		p.Kind = KindUnknown
		p.brokers(parts[1:])
	case "consumers":
		p.Kind = KindUnknown
		p.consumers(parts[1:])
	case "config", "admin":
		p.Kind = KindUnknown
		p.settings(parts)
	}
	return p.of(key)
}

// locate is like Root.Locate, but returns KindForeign for a key outside the group.
func (g GroupPaths) locate(key string) Location {
	var p Location
	if rest, ok := strings.CutPrefix(key, g.Prefix()); ok {
		p.Kind = KindUnknown
		p.ofGroup(strings.Split(rest, "/"))
	}
	return p.of(key)
}

// of adds the key and ErrRecord to p.Problem, if there is a problem.
func (p Location) of(key string) Location {
	if p.Problem != nil {
		p.Problem = fmt.Errorf("key %s: %w: %w", key, ErrRecord, p.Problem)
	}
	return p
}

func (p *Location) brokers(parts []string) {
	switch {
	case len(parts) == 2 && parts[0] == "ids":
		p.Kind = KindBroker
		p.Broker = p.number(parts[1])
	case len(parts) == 2 && parts[0] == "topics":
		p.Kind = KindTopic
		p.Topic = p.name(parts[1])
	case len(parts) == 3 && parts[0] == "topics":
		p.Kind = KindCount
		p.Topic, p.Broker = p.name(parts[1]), p.number(parts[2])
	case len(parts) == 5 && parts[0] == "topics" && parts[2] == "partitions" && parts[4] == "state":
		p.Kind = KindState
		p.Topic = p.name(parts[1])
		p.Partition = Partition{Topic: p.Topic, Number: p.number(parts[3])}
	}
}

func (p *Location) consumers(parts []string) {
	if len(parts) < 2 {
		return
	}
	p.Group = p.name(parts[0])
	p.ofGroup(parts[1:])
}

func (p *Location) ofGroup(parts []string) {
	row := layoutOfPath(parts)
	if row.Name == "" {
		return
	}
	p.Kind = Kind(row.Kind)
	switch row.Shape {
	case ShapePerMember:
		p.Member = p.name(parts[1])
	case ShapePerPartition:
		p.Topic = p.name(parts[1])
		home, number, err := parsePartitionName(parts[2])
		p.fail(err)
		p.Partition = Partition{Topic: p.Topic, Home: home, Number: number}
	}
}

func (p *Location) settings(parts []string) {
	if len(parts) != 3 {
		return
	}
	switch parts[0] + "/" + parts[1] {
	case "config/topics":
		p.Kind = KindTopicConfig
		p.Topic = p.name(parts[2])
	case "config/groups":
		p.Kind = KindGroupConfig
		p.Group = p.name(parts[2])
	case "admin/delete_topics":
		p.Kind = KindDeletion
		p.Topic = p.name(parts[2])
	}
}

// fail stores err in p.Problem, unless an earlier error is already there.
func (p *Location) fail(err error) {
	if p.Problem == nil {
		p.Problem = err
	}
}

func (p *Location) name(element string) string {
	name, err := UnescapeName(element)
	p.fail(err)
	return name
}

func (p *Location) number(element string) int32 {
	n, err := parseInt31(element)
	p.fail(err)
	return n
}

// parseInt31 parses a decimal from 0 to 2^31-1, without a sign or leading zeros.
func parseInt31(text string) (int32, error) {
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil || n < 0 || strconv.FormatInt(n, 10) != text {
		return 0, fmt.Errorf("%q is not a number from 0 to 2147483647", text)
	}
	return int32(n), nil
}
