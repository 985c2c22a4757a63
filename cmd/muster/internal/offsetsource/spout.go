package offsetsource

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-zookeeper/zk"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/cutover/spout"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// ReadSpout reads the source of an import from --spout.
func ReadSpout(ctx context.Context, c *cli.Context, cl *connect.Client, group string) (from Source, err error) {
	path, _ := spout.ParsePath(c.String("spout")) // checkSpoutImport has checked it
	s, err := spout.ReadMuster(ctx, cl.Store, cl.Root, path)
	switch {
	case err != nil:
		return from, err
	case len(s.Bad) > 0:
		return from, fmt.Errorf("%w; correct or delete that node", s.Bad[0])
	case len(s.Nodes) == 0:
		return from, fmt.Errorf("spout %s has no offsets at Muster; if they are in the old ZooKeeper, run %s first", safetext.Name(s.Path), spout.CopyCommand(path, ""))
	}
	line := func(p groupapi.Partition, offset int64) transfer.Line {
		return transfer.Line{Group: group, Topic: p.Topic, Partition: p.Number, Offset: offset, Store: registry.StorageTopic, Source: "spout " + safetext.Name(s.Path)}
	}
	committed := map[groupapi.Partition]bool{}
	for _, n := range s.Nodes {
		p := groupapi.Partition{Topic: n.Topic, Number: n.Partition}
		committed[p] = true
		from.Lines = append(from.Lines, line(p, n.Offset))
	}
	from.SameLogs = true
	starts, err := startsOfOthers(ctx, c, cl, s.Topics(), committed)
	var names []string
	for p, start := range starts {
		from.Lines = append(from.Lines, line(p, start))
		names = append(names, fmt.Sprintf("%s/%d", p.Topic, p.Number))
	}
	if slices.Sort(names); len(names) > 0 {
		output.Notice(c, "the spout has committed nothing for %s: the group begins at the start of the log there, as a spout does", safetext.List(names, MaxNotes))
	}
	return from, err
}

// startsOfOthers returns the log starts of the topics' partitions that are not committed. Without an
// offset, Kafka's consumers would begin at the end, and skip what the spout has not read.
func startsOfOthers(ctx context.Context, c *cli.Context, cl *connect.Client, topics []string, committed map[groupapi.Partition]bool) (starts map[groupapi.Partition]int64, err error) {
	var others []groupapi.Partition
	for _, topic := range topics {
		kv, _, err := registry.GetKey(ctx, cl.Store, cl.Root.Topic(topic))
		if err != nil {
			return nil, err
		}
		if kv == nil { // the import refuses or skips the topic
			continue
		}
		_, record, _, err := cl.Root.ParseTopic(*kv)
		if err != nil {
			return nil, err
		}
		for number := range int32(len(record.Partitions)) {
			if p := (groupapi.Partition{Topic: topic, Number: number}); !committed[p] && record.Gone == "" {
				others = append(others, p)
			}
		}
	}
	if len(others) == 0 {
		return nil, nil
	}
	err = cl.OpenStores(ctx, transfer.Which{}, false, func(s connect.Stores) error {
		if starts = s.Logs(c).Logs(ctx, others, groupapi.Earliest); len(starts) < len(others) {
			return errors.New("the spout has no offset for some partitions, and the start of their logs is unknown")
		}
		return nil
	})
	return starts, err
}

// searchSpouts looks at the ZooKeeper of an import for what is not a group. groups is empty for all.
func searchSpouts(ctx context.Context, address string, login oldzk.Login, groups []string) (spout.Found, error) {
	conn, err := oldzk.Dial(ctx, address, login)
	if err != nil {
		return spout.Found{}, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Close)()
	if len(groups) == 0 {
		if groups, err = conn.Children("/consumers"); err != nil && !errors.Is(err, zk.ErrNoNode) {
			return spout.Found{}, err
		}
	}
	return spout.Search(conn, groups)
}

// noticeLeftBehind names what an import of all groups does not copy.
func noticeLeftBehind(ctx context.Context, c *cli.Context, login oldzk.Login) {
	found, err := searchSpouts(ctx, c.String("zookeeper"), login, nil)
	if err != nil {
		output.Notice(c, "whether ZooKeeper has offsets of Storm's spouts is unknown: %v", err)
		return
	}
	for _, s := range found.Spouts[:min(len(found.Spouts), MaxNotes)] {
		output.Notice(c, "not imported: the offsets of Storm's spout %s; copy them with %s", safetext.Name(s.Path), spout.CopyCommand(s.Path, c.String("zookeeper")))
	}
	if more := len(found.Spouts) - MaxNotes; more > 0 {
		output.Notice(c, "not imported: the offsets of %s; muster cutover status lists all", safetext.Count(more, "more spout"))
	}
	for _, text := range found.Gaps {
		output.Notice(c, "%s", text)
	}
	if len(found.Others) > 0 {
		output.Notice(c, "%s", spout.OthersText(found.Others))
	}
}

// describeAsSpout returns advice if a group without offsets is a spout's id, or else "".
func describeAsSpout(ctx context.Context, address string, login oldzk.Login, group string) string {
	found, _ := searchSpouts(ctx, address, login, []string{group}) // the import has failed anyway
	for _, s := range found.Spouts {
		if strings.HasSuffix(s.Path, "/"+group) {
			return "that is the id of a spout of Storm; copy its offsets with " + spout.CopyCommand(s.Path, address)
		}
	}
	return ""
}
