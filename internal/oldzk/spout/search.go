package spout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/oldzk"
)

const (
	// MaxSearched bounds the nodes that a search lists, apart from the groups.
	MaxSearched = 10_000
	// maxNamed is how many paths a message has.
	maxNamed = 10
)

var (
	// ofKafka matches the directories that only Kafka and its consumers write to, in any chroot.
	ofKafka = regexp.MustCompile(`^/zookeeper$|/(brokers/(ids|topics|seqid)|consumers/[^/]+/(ids|owners|offsets)|config/(topics|clients|users|brokers|ips|changes)|kafka-acl[\w-]*)$`)
	// topOfKafka matches the names that Kafka and ZooKeeper have at the top.
	topOfKafka = regexp.MustCompile(`^(admin|brokers|cluster|config|consumers|controller(_epoch)?|delegation_token|feature|isr_change_notification|kafka-acl[\w-]*` +
		`|latest_producer_id_block|log_dir_event_notification|migration|zookeeper)$`)
)

// Found is what a ZooKeeper has besides Kafka and its groups.
type Found struct {
	Spouts []*Spout // sorted by path
	// Others has the nodes at the top of ZooKeeper and of the chroot that lead to no spout, sorted.
	Others []string
	// Gaps says where a spout may have been missed.
	Gaps []string
}

// IsGroupDir reports whether a child of a group's node is one that consumers create.
func IsGroupDir(name string) bool { return name == "ids" || name == "owners" || name == "offsets" }

// A place is a node to look at.
type place struct {
	path     string
	siblings int
}

// Search looks for spouts in all of ZooKeeper, level by level. Of the chroot's groups, which may be
// very many, it looks only at those that the caller names.
func Search(conn *oldzk.Conn, groups []string) (Found, error) {
	return searchTree(conn.Unrooted(), conn.Path(""), groups)
}

func searchTree(tree oldzk.Reader, chroot string, groups []string) (Found, error) {
	s := search{conn: tree, chroot: chroot}
	level := []place{{path: ""}}
	for _, group := range groups {
		level = append(level, place{path: chroot + "/consumers/" + group})
	}
	var skipped []string
	for budget := MaxSearched + len(groups); len(level) > 0; budget -= min(budget, s.visited) {
		if len(level) > budget { // another system's huge directory must not crowd out the small ones
			slices.SortStableFunc(level, func(a, b place) int { return cmp.Compare(a.siblings, b.siblings) })
			for _, p := range level[budget:] {
				skipped = append(skipped, safetext.Name(cmp.Or(p.path[:strings.LastIndexByte(p.path, '/')], "/")))
			}
			level = level[:budget]
		}
		var err error
		if level, err = s.visit(level); err != nil {
			return Found{}, err
		}
	}
	if slices.Sort(skipped); len(skipped) > 0 {
		s.Gaps = append(s.Gaps, fmt.Sprintf("the search for Storm's spouts ended after %d nodes, before all of %s", MaxSearched, safetext.List(slices.Compact(skipped), maxNamed)))
	}
	if slices.Sort(s.denied); len(s.denied) > 0 {
		s.Gaps = append(s.Gaps, "ZooKeeper denies the search for Storm's spouts below "+safetext.List(s.denied, maxNamed))
	}
	slices.SortFunc(s.Spouts, func(a, b *Spout) int { return cmp.Compare(a.Path, b.Path) })
	s.Others = slices.DeleteFunc(s.Others, func(top string) bool {
		leadsTo := func(path string) bool { return strings.HasPrefix(path+"/", top+"/") }
		return leadsTo(s.chroot) || slices.ContainsFunc(s.Spouts, func(spout *Spout) bool { return leadsTo(spout.Path) })
	})
	slices.Sort(s.Others)
	return s.Found, nil
}

type search struct {
	Found
	conn    oldzk.Reader
	chroot  string
	denied  []string
	visited int // in the last level
}

// visit reads a level, and returns the next one.
func (s *search) visit(level []place) (next []place, _ error) {
	type result struct {
		names  []string
		spout  *Spout
		denied bool
	}
	results := make([]result, len(level))
	if err := oldzk.Each(len(level), func(i int) (err error) {
		r := &results[i]
		if r.names, err = s.conn.Children(cmp.Or(level[i].path, "/")); err == nil && level[i].path != "" {
			r.spout, err = readNodes(s.conn, level[i].path, r.names)
		}
		if r.denied = errors.Is(err, zk.ErrNoAuth); r.denied || errors.Is(err, zk.ErrNoNode) {
			return nil
		}
		return err
	}); err != nil {
		return nil, err
	}
	s.visited = len(level)
	for i, r := range results {
		dir := level[i].path
		if r.denied {
			s.denied = append(s.denied, safetext.Name(cmp.Or(dir, "/")))
		}
		if r.spout != nil && len(r.spout.Nodes) > 0 {
			s.Spouts = append(s.Spouts, r.spout)
		}
		for _, name := range r.names {
			path := dir + "/" + name
			if (dir == "" || dir == s.chroot) && !topOfKafka.MatchString(name) {
				s.Others = append(s.Others, path)
			}
			if path != s.chroot+"/consumers" && !ofKafka.MatchString(path) && !IsNodeName(name) {
				next = append(next, place{path, len(r.names)})
			}
		}
	}
	return next, nil
}

// OthersText names the Others, or is empty.
func OthersText(others []string) string {
	if len(others) == 0 {
		return ""
	}
	names := make([]string, len(others))
	for i, path := range others {
		names[i] = safetext.Name(path)
	}
	return "ZooKeeper also has " + safetext.List(names, maxNamed) + ", which Muster does not move"
}

// CopyCommand returns the command that copies a spout. zooKeeper is empty for that of the daemons.
func CopyCommand(path, zooKeeper string) string {
	command := "muster cutover copy-spout " + safetext.ShellWord(path)
	if zooKeeper != "" {
		command += " --zookeeper " + safetext.ShellWord(zooKeeper)
	}
	return command
}

// SearchAt looks at the ZooKeeper of an import for what is not a group. groups is empty for all.
func SearchAt(ctx context.Context, address string, login oldzk.Login, groups []string) (Found, error) {
	conn, err := oldzk.Dial(ctx, address, login)
	if err != nil {
		return Found{}, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Close)()
	if len(groups) == 0 {
		if groups, err = oldzk.List(conn, "/consumers"); err != nil {
			return Found{}, err
		}
	}
	return Search(conn, groups)
}
