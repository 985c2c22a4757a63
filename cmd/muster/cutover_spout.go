package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/cutover/spout"
	"github.com/muster-io/muster/internal/cutover/survey"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// spoutQuiet is how long after its last commit a spout may well be running. It commits every 2 s
// while it gets records.
const spoutQuiet = 10 * time.Second

func cutoverCopySpoutCommand() *cli.Command {
	return &cli.Command{
		Name: "copy-spout", ArgsUsage: "PATH…", Usage: "copy the offsets of Storm's spouts from ZooKeeper to Muster",
		Description: `PATH is a spout's zkRoot and id, as muster cutover status lists it. Stop the topology first, and start it with
Muster's ZooKeeper port afterwards. The command only reads ZooKeeper, and can be repeated.`,
		Flags: clientFlags(append([]cli.Flag{
			&cli.StringFlag{Name: "zookeeper", Usage: "read the ZooKeeper at `HOST:PORT,…[/CHROOT]`", DefaultText: "the daemons' --zookeeper-from"},
			&cli.BoolFlag{Name: "backwards", Usage: "also replace a larger offset by a smaller one"},
			&cli.BoolFlag{Name: "dry-run", Usage: "only say what would be copied"},
		}, zooKeeperLoginFlags()...)...),
		Action: copySpouts,
	}
}

func copySpouts(c *cli.Context) error {
	if !c.Args().Present() {
		return wrongUse("want the path of a spout; see: muster cutover status")
	}
	var paths []string
	for _, text := range c.Args().Slice() {
		path, err := spout.ParsePath(text)
		if err != nil {
			return wrongUse("%w", err)
		}
		paths = append(paths, path)
	}
	if c.IsSet("zookeeper") {
		if _, _, err := oldzk.ParseAddress(c.String("zookeeper")); err != nil {
			return wrongUse("--zookeeper: %w", err)
		}
	}
	login, err := zooKeeperLogin(c)
	if err != nil {
		return err
	}
	return withLimit(c, longLimit, func(ctx context.Context, cl *client) error {
		spouts, err := cl.readOldSpouts(ctx, c.String("zookeeper"), login, paths)
		if err != nil {
			return err
		}
		options := spout.CopyOptions{Backwards: c.Bool("backwards"), DryRun: c.Bool("dry-run")}
		results := []spout.Copied{}
		var failed error
		for _, s := range spouts {
			copied, err := spout.Copy(ctx, cl.store, cl.root, s, options)
			if failed = errors.Join(failed, err); err != nil {
				continue
			}
			results = append(results, copied)
			if time.Since(s.LastCommit) < spoutQuiet {
				notice(c, "spout %s has just committed to ZooKeeper: if it still runs, stop it and repeat the copy, or records are read twice", safetext.Name(s.Path))
			}
		}
		return errors.Join(failed, show(c, results, func(w io.Writer) { printCopiedSpouts(w, results, options.DryRun) }))
	})
}

// readOldSpouts fails unless all spouts exist, and their offsets are of the logs that the daemons serve.
func (cl *client) readOldSpouts(ctx context.Context, address string, login oldzk.Login, paths []string) (spouts []*spout.Spout, _ error) {
	behind, err := registry.KafkaClusterID(ctx, cl.store, cl.root)
	if err != nil {
		return nil, err
	}
	if behind == "" {
		return nil, errors.New("the daemons have no --kafka, so a spout's old offsets would name other records; without a copy it begins at its startOffsetTime")
	}
	estate, err := cutover.Read(ctx, cl.store, cl.root)
	if err != nil {
		return nil, err
	}
	if address = cmp.Or(address, survey.SourceOf(estate)); address == "" {
		return nil, wrongUse("no daemon has --zookeeper-from; name the ZooKeeper with --zookeeper")
	}
	conn, err := oldzk.Dial(ctx, address, login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Close)() // the library's calls take no context
	// Storm may have a ZooKeeper of its own, without any Kafka.
	if id, err := conn.ClusterID(); err != nil || id != "" && id != behind {
		return nil, fmt.Errorf("ZooKeeper %s: %w", address, cmp.Or(err, conn.CheckKafka(behind)))
	}
	for _, path := range paths {
		s, err := spout.ReadOld(conn, path)
		if err != nil {
			return nil, fmt.Errorf("read ZooKeeper %s: %w", address, err)
		}
		if len(s.Nodes)+len(s.Bad) == 0 {
			return nil, fmt.Errorf("ZooKeeper %s has no offsets of a spout at %s; muster cutover status lists the paths", address, safetext.Name(path))
		}
		spouts = append(spouts, s)
	}
	return spouts, nil
}

func printCopiedSpouts(w io.Writer, results []spout.Copied, dry bool) {
	written := "written"
	if dry {
		written = "would be written"
	}
	for _, r := range results {
		name := safetext.Name(r.Spout)
		say(w, "spout %s: %s %s, %d unchanged, %d kept", name, safetext.Count(r.Written, "offset"), written, r.Unchanged, r.Kept)
		if r.Kept > 0 {
			say(w, "spout %s may have skipped up to %s, if it has started without these offsets; to read them, repeat this with --backwards", name, safetext.Count(r.Ahead, "record"))
		}
		if r.To != r.Spout {
			say(w, "spout %s cannot have that path at Muster: set its zkRoot so that its offsets are at %s", name, safetext.Name(r.To))
		}
	}
}

func printSpouts(w io.Writer, spouts []survey.Spout, now time.Time) {
	if len(spouts) == 0 {
		return
	}
	row(w, "SPOUT", "AT", "TOPOLOGY", "TOPICS", "PARTITIONS", "LAST-COMMIT", "NEXT")
	for _, s := range spouts {
		row(w, cell(s.Path), s.At, cell(s.Topology), safetext.List(s.Topics, shownHosts+1), s.Partitions, age(&s.LastCommit, now), or(s.Next, "-"))
	}
	fmt.Fprintln(w)
}

// checkSpoutImport checks the flags that go with the --spout of an import.
func checkSpoutImport(c *cli.Context) error {
	if _, err := spout.ParsePath(c.String("spout")); err != nil {
		return wrongUse("--spout: %w", err)
	}
	groups := c.StringSlice("group")
	if len(groups) != 1 {
		return wrongUse("--spout needs one --group, which goes on where the spout has stopped")
	}
	if err := registry.ValidateGroupName(groups[0]); err != nil {
		return wrongUse("%w", err)
	}
	return nil
}

// readSpout reads the source of an import from --spout.
func (cl *client) readSpout(ctx context.Context, c *cli.Context, group string) (from source, err error) {
	path, _ := spout.ParsePath(c.String("spout")) // checkSpoutImport has checked it
	s, err := spout.ReadMuster(ctx, cl.store, cl.root, path)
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
		from.lines = append(from.lines, line(p, n.Offset))
	}
	from.sameLogs = true
	starts, err := cl.startsOfOthers(ctx, c, s.Topics(), committed)
	var names []string
	for p, start := range starts {
		from.lines = append(from.lines, line(p, start))
		names = append(names, fmt.Sprintf("%s/%d", p.Topic, p.Number))
	}
	if slices.Sort(names); len(names) > 0 {
		notice(c, "the spout has committed nothing for %s: the group begins at the start of the log there, as a spout does", safetext.List(names, maxImportNotes))
	}
	return from, err
}

// startsOfOthers returns the log starts of the topics' partitions that are not committed. Without an
// offset, Kafka's consumers would begin at the end, and skip what the spout has not read.
func (cl *client) startsOfOthers(ctx context.Context, c *cli.Context, topics []string, committed map[groupapi.Partition]bool) (starts map[groupapi.Partition]int64, err error) {
	var others []groupapi.Partition
	for _, topic := range topics {
		kv, _, err := registry.GetKey(ctx, cl.store, cl.root.Topic(topic))
		if err != nil {
			return nil, err
		}
		if kv == nil { // the import refuses or skips the topic
			continue
		}
		_, record, _, err := cl.root.ParseTopic(*kv)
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
	err = cl.openStores(ctx, transfer.Which{}, false, func(s stores) error {
		if starts = s.logs(c).Logs(ctx, others, groupapi.Earliest); len(starts) < len(others) {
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
		notice(c, "whether ZooKeeper has offsets of Storm's spouts is unknown: %v", err)
		return
	}
	for _, s := range found.Spouts[:min(len(found.Spouts), maxImportNotes)] {
		notice(c, "not imported: the offsets of Storm's spout %s; copy them with %s", safetext.Name(s.Path), spout.CopyCommand(s.Path, c.String("zookeeper")))
	}
	if more := len(found.Spouts) - maxImportNotes; more > 0 {
		notice(c, "not imported: the offsets of %s; muster cutover status lists all", safetext.Count(more, "more spout"))
	}
	for _, text := range found.Gaps {
		notice(c, "%s", text)
	}
	if len(found.Others) > 0 {
		notice(c, "%s", spout.OthersText(found.Others))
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
