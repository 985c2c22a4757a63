package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
)

// longLimit bounds a command that moves many offsets.
const longLimit = 10 * time.Minute

// withLimit is withTool for a command that takes longer.
func withLimit(c *cli.Context, limit time.Duration, f func(ctx context.Context, cl *client) error) error {
	if err := checkOutput(c); err != nil {
		return err
	}
	return withClient(c, func(ctx context.Context, cl *client) error {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return cl.explainKafka(c, f(ctx, cl))
	})
}

// everySecond returns what prints how far long work is, a line each second at most. It
// must not be called concurrently.
func everySecond(c *cli.Context, format string) func(n int) {
	next := time.Now().Add(time.Second)
	return func(n int) {
		if now := time.Now(); now.After(next) {
			next = now.Add(time.Second)
			fmt.Fprintf(c.App.ErrWriter, format+"\n", n)
		}
	}
}

func groupFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "group", Usage: "only this `GROUP`; may be given more than once"}
}

func kafkaFlag(usage string) cli.Flag {
	return &cli.StringFlag{Name: "kafka", Usage: usage}
}

func moveFlags() []cli.Flag {
	return append(rangeFlags(),
		&cli.BoolFlag{Name: "skip-missing", Usage: "leave out offsets of topics that do not exist there"},
		&cli.BoolFlag{Name: "backwards", Usage: "also replace a larger offset by a smaller one"},
		&cli.BoolFlag{Name: "dry-run", Usage: "check everything, and write nothing"},
	)
}

// rangeFlags say what to do with offsets outside the log.
func rangeFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "out-of-range", Usage: "instead of refusing an offset outside the log, use the earliest, latest or nearest one, or keep it"},
		&cli.BoolFlag{Name: "clamp", Usage: "short for --out-of-range nearest"},
	}
}

func outOfRange(c *cli.Context) (transfer.OutOfRange, error) {
	choice := transfer.OutOfRange(c.String("out-of-range"))
	switch {
	case c.Bool("clamp") && choice != "":
		return "", wrongUse("want one of --clamp and --out-of-range")
	case c.Bool("clamp"):
		return transfer.UseNearest, nil
	case !slices.Contains([]transfer.OutOfRange{"", transfer.UseEarliest, transfer.UseLatest, transfer.UseNearest, transfer.UseAsGiven}, choice):
		return "", wrongUse("--out-of-range %q: want earliest, latest, nearest or keep", choice)
	}
	return choice, nil
}

func rangeHint(err error) error {
	if !errors.Is(err, transfer.ErrOutOfRange) {
		return err
	}
	return fmt.Errorf("%w\nA consumer would skip records. Say where to begin with --out-of-range earliest, latest or nearest; "+
		"use --out-of-range keep if you copy the records before the group starts", err)
}

// readFile reads a file of offsets; - is stdin. Offsets without a group get the given one.
func readFile(c *cli.Context, name, group string) ([]transfer.Line, error) {
	r := c.App.Reader
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, fmt.Errorf("read offsets: %w", err)
		}
		defer f.Close()
		r = f
	} else {
		name = "stdin"
	}
	lines, notes, err := transfer.Parse(r, group)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	for _, note := range notes {
		notice(c, "%s: %s", name, note)
	}
	return lines, nil
}

func offsetsImportCommand() *cli.Command {
	return &cli.Command{
		Name: "import", Usage: "write offsets from a file, a ZooKeeper, a Kafka or a spout of Storm into the stores", ArgsUsage: "[FILE]",
		Flags: clientFlags(slices.Concat([]cli.Flag{
			&cli.StringSliceFlag{Name: "group", Usage: "only this `GROUP`, or the group for a file that names none; may be given more than once"},
			&cli.StringFlag{Name: "file", Usage: "`FILE` to read, - for stdin"},
			&cli.StringFlag{Name: "zookeeper", Usage: "read a ZooKeeper at `HOST:PORT,…[/CHROOT]`"},
			kafkaFlag("read the Kafka cluster at `HOST:PORT,…`"),
			&cli.StringFlag{Name: "spout", Usage: "read what Muster has of the stopped spout at `PATH`, for the Kafka group of --group"},
			&cli.StringFlag{Name: "store", Usage: "registry, topic or both; without this each offset goes where it came from, or else where its group keeps them"},
			&cli.BoolFlag{Name: "create-missing", Usage: "create topics that do not exist"},
			&cli.BoolFlag{Name: "to-earliest", Usage: "start each group at the beginning of its topics, for logs that do not have the source's records"},
		}, kafkaLoginFlags(), zooKeeperLoginFlags(), moveFlags())...),
		Action: importOffsets,
	}
}

// moveOf reads what all moves share.
func moveOf(c *cli.Context) (transfer.Import, error) {
	choice, err := outOfRange(c)
	in := transfer.Import{OutOfRange: choice, Backwards: c.Bool("backwards"), DryRun: c.Bool("dry-run")}
	switch {
	case c.Bool("skip-missing"):
		in.Missing = transfer.MissingSkipped
	case c.Bool("create-missing"):
		in.Missing = transfer.MissingCreated
	}
	return in, err
}

func importOffsets(c *cli.Context) error {
	into, err := which(c)
	if err != nil {
		return err
	}
	in, err := moveOf(c)
	if err != nil {
		return err
	}
	sources := c.Args().Len()
	for _, name := range []string{"file", "zookeeper", "kafka", "spout"} {
		if c.IsSet(name) {
			sources++
		}
	}
	if sources != 1 {
		return wrongUse("want one of a file (- for stdin), --zookeeper, --kafka and --spout")
	}
	if c.IsSet("spout") {
		if err := checkSpoutImport(c); err != nil {
			return err
		}
	}
	if c.Bool("skip-missing") && c.Bool("create-missing") {
		return wrongUse("want one of --skip-missing and --create-missing")
	}
	in.ToEarliest = c.Bool("to-earliest")
	if in.ToEarliest && in.OutOfRange != "" && in.OutOfRange != transfer.UseEarliest {
		return wrongUse("want one of --to-earliest and --out-of-range or --clamp")
	}
	if c.IsSet("zookeeper") {
		if _, _, err := transfer.ParseZooKeeper(c.String("zookeeper")); err != nil {
			return wrongUse("--zookeeper: %w", err)
		}
	}
	in.Into = into
	return withLimit(c, longLimit, func(ctx context.Context, cl *client) error { return cl.runImport(ctx, c, in) })
}

// runImport completes in with the source, and writes it.
func (cl *client) runImport(ctx context.Context, c *cli.Context, in transfer.Import) error {
	from, err := cl.readSource(ctx, c)
	if err != nil {
		return err
	}
	cl.warn(from.bad)
	if len(from.lines) == 0 {
		notice(c, "the source has no offsets")
	}
	names := map[string]bool{}
	for _, l := range from.lines {
		names[l.Group] = true
	}
	if err := cl.refuseShare(ctx, shareNoImport, slices.Collect(maps.Keys(names))...); err != nil {
		return err
	}
	routed := in.Into == (transfer.Which{})
	if routed {
		if err := cl.routeLines(ctx, c, from.lines); err != nil {
			return err
		}
	}
	in.Lines, in.Partitions, in.CreateInKafka = from.lines, from.partitions, cl.topicCreator(c)
	topicToo := in.Into.Topic || routed && slices.ContainsFunc(in.Lines, func(l transfer.Line) bool { return l.Store == "topic" })
	return cl.openStores(ctx, transfer.Which{Registry: true, Topic: topicToo}, topicToo && !in.DryRun, func(s stores) error {
		in.Logs, in.Progress = s.logs(c), everySecond(c, "%d offsets written")
		if in.Hidden, err = s.hiddenTopics(ctx, from); err != nil {
			return err
		}
		result, err := s.Import(ctx, in)
		if err == nil && c.IsSet("zookeeper") && !in.DryRun {
			err = s.createGroupDirectories(ctx, result)
		}
		if err != nil {
			return hinted(err)
		}
		if len(c.StringSlice("group")) != 1 && !wantsData(c) {
			noticeWrittenGroups(c, result, in.DryRun)
		}
		err = showImported(c, result, in.DryRun, from.sameLogs)
		if len(from.bad) > 0 && err == nil {
			err = fmt.Errorf("skipped %s of the source without an offset", safetext.Count(len(from.bad), "node"))
		}
		if len(from.running) > 0 && !in.ToEarliest {
			return endWithRunning(c, from.running, err)
		}
		return err
	})
}

// endWithRunning makes the last line of an import say that it must be repeated. It keeps the exit status.
func endWithRunning(c *cli.Context, groups []string, err error) error {
	where := "ZooKeeper"
	if c.IsSet("kafka") {
		where = "Kafka"
	}
	text := fmt.Sprintf("consumers of group %s still run at this %s: stop them and repeat the import before you start them at Muster, or records are read twice",
		safetext.List(groups, maxImportNotes), where)
	switch {
	case err != nil:
		return fmt.Errorf("%w; %s", err, text)
	case wantsData(c):
		notice(c, "%s", text)
	default:
		say(c.App.Writer, "%s", text)
	}
	return nil
}

// runningInKafka returns the groups of lines that have members there. A Kafka before 0.9 does not tell.
func runningInKafka(ctx context.Context, c *cli.Context, kafka *groupapi.Client, lines []transfer.Line) (running []string) {
	for i, l := range lines {
		if i > 0 && lines[i-1].Group == l.Group {
			continue
		}
		switch g, err := kafka.Describe(ctx, l.Group); {
		case errors.Is(err, errors.ErrUnsupported):
			return nil
		case err != nil:
			notice(c, "cannot tell whether consumers still run at this Kafka: %v", err)
			return running
		case g.State != groupapi.StateEmpty && g.State != groupapi.StateDead && g.HeldBy == "":
			running = append(running, l.Group)
		}
	}
	return running
}

// noticeWrittenGroups names the groups, because a misspelt name in the source makes a new one.
func noticeWrittenGroups(c *cli.Context, result []transfer.Imported, dry bool) {
	groups, verb := map[string]int{}, "wrote"
	for _, r := range result {
		if r.Action == transfer.Written {
			groups[r.Group]++
		}
	}
	if dry {
		verb = "would write"
	}
	if len(groups) > 0 {
		notice(c, "%s offsets of %s: %s", verb, safetext.Count(len(groups), "group"), countsByGroup(groups))
	}
}

// routeLines chooses the store of lines that name none.
func (cl *client) routeLines(ctx context.Context, c *cli.Context, lines []transfer.Line) error {
	return cl.readStores(ctx, transfer.Which{Registry: true, Topic: true}, func(s stores) error {
		notes, err := s.Route(ctx, lines)
		for _, note := range notes {
			notice(c, "%s", note)
		}
		return err
	})
}

// source is what an import has read.
type source struct {
	lines      []transfer.Line
	partitions map[string]int32
	bad        []error  // what was left out
	running    []string // the groups whose consumers still commit to the source
	sameLogs   bool     // the offsets are those of the Kafka behind the daemons
}

func (cl *client) readSource(ctx context.Context, c *cli.Context) (from source, err error) {
	groups := c.StringSlice("group")
	switch {
	case c.IsSet("spout"):
		return cl.readSpout(ctx, c, groups[0])
	case c.IsSet("zookeeper"):
		return cl.readZooKeeper(ctx, c, groups)
	case c.IsSet("kafka"):
		err = withKafka(c, func(kafka *groupapi.Client) (err error) {
			from.lines, from.partitions, err = transfer.FromKafka(ctx, kafka, groups...)
			from.running = runningInKafka(ctx, c, kafka, from.lines)
			return err
		})
		return from, err
	}
	name, only := cmp.Or(c.String("file"), c.Args().First()), ""
	if len(groups) == 1 {
		only = groups[0]
	}
	from.lines, err = readFile(c, name, only)
	if err == nil && len(groups) > 0 {
		from.lines, err = onlyGroups(c, name, from.lines, groups)
	}
	return from, err
}

// onlyGroups returns the lines of the groups, and counts the others for the user.
func onlyGroups(c *cli.Context, file string, lines []transfer.Line, groups []string) (kept []transfer.Line, err error) {
	others := map[string]int{}
	for _, l := range lines {
		if slices.Contains(groups, l.Group) {
			kept = append(kept, l)
		} else {
			others[l.Group]++
		}
	}
	switch {
	case len(lines) == 0:
		return nil, fmt.Errorf("%s: it has no line of group %s", file, strings.Join(groups, ", "))
	case len(kept) == 0:
		return nil, fmt.Errorf("%s: it has no line of group %s, only of %s", file, strings.Join(groups, ", "), countsByGroup(others))
	case len(others) > 0:
		notice(c, "%s: ignored %s of other groups: %s", file, safetext.Count(len(lines)-len(kept), "offset"), countsByGroup(others))
	}
	return kept, nil
}

// shownGroups is how many groups a message about a file or an import names.
const shownGroups = 20

// countsByGroup returns "billing (4), shop (2)".
func countsByGroup(counts map[string]int) string {
	var list []string
	for _, group := range slices.Sorted(maps.Keys(counts)) {
		list = append(list, fmt.Sprintf("%s (%d)", safetext.Name(group), counts[group]))
	}
	return safetext.List(list, shownGroups)
}

// showImported prints the result of an import. With sameLogs, the groups have read the records before their offsets.
func showImported(c *cli.Context, result []transfer.Imported, dry, sameLogs bool) error {
	if result == nil {
		result = []transfer.Imported{}
	}
	return show(c, result, func(w io.Writer) { printImported(w, result, dry, sameLogs) })
}

// maxImportNotes is how many offsets outside the log are named.
const maxImportNotes = 10

// printImported shows what was kept partition by partition, and what was skipped by
// the reason, which is mostly that of a whole topic.
func printImported(w io.Writer, result []transfer.Imported, dry, sameLogs bool) {
	n, skipped := map[transfer.Action]int{}, map[string]int{}
	hidden := map[string]int{}
	outside, unchecked := 0, 0
	for _, r := range result {
		if r.Unchecked {
			unchecked++
		}
		if r.Note != "" {
			outside++
			if outside <= maxImportNotes {
				say(w, "%s: %s", r.Line, r.Note)
			}
		}
		n[r.Action]++
		switch r.Action {
		case transfer.Kept:
			say(w, "group %s %s/%d in the %s kept (%s)", safetext.Name(r.Group), r.Topic, r.Partition, r.Into, r.Why)
		case transfer.Skipped:
			skipped[r.Why]++
		default:
			if r.Why != "" {
				hidden[r.Why]++
			}
		}
	}
	for _, why := range slices.Sorted(maps.Keys(skipped)) {
		say(w, "%s skipped: %s", safetext.Count(skipped[why], "offset"), why)
	}
	for _, why := range slices.Sorted(maps.Keys(hidden)) {
		say(w, "%s not skipped, but no consumer gets the records yet: %s", safetext.Count(hidden[why], "offset"), why)
	}
	printKept(w, result)
	if outside > maxImportNotes {
		say(w, "%d offsets in all are outside of the log; -o json lists them", outside)
	}
	if unchecked > 0 {
		say(w, "%s could not be compared with the log; check with muster offsets lag before the group starts", safetext.Count(unchecked, "offset"))
	}
	printCreated(w, result, dry)
	if !sameLogs {
		printSkips(w, result)
	}
	written := "written"
	if dry {
		written = "would be written"
	}
	say(w, "%s %s, %d unchanged, %d kept, %d skipped", safetext.Count(n[transfer.Written], "offset"), written, n[transfer.Unchanged],
		n[transfer.Kept], n[transfer.Skipped])
}

// printKept says how far each group is ahead of the source. Consumers that have started before the
// import began at the end of the log, and have never read the records in between. result is sorted.
func printKept(w io.Writer, result []transfer.Imported) {
	ahead := map[groupapi.Partition]int64{}
	for i, r := range result {
		if p := (groupapi.Partition{Topic: r.Topic, Number: r.Partition}); r.Action == transfer.Kept && r.Before != nil {
			ahead[p] = max(ahead[p], *r.Before-r.Offset) // it may have a line for each store
		}
		if len(ahead) == 0 || i+1 < len(result) && result[i+1].Group == r.Group {
			continue
		}
		var sum int64
		for _, n := range ahead {
			sum += n
		}
		clear(ahead)
		say(w, "group %s may have skipped up to %s, if it has started without these offsets; to read them, repeat this with --backwards",
			safetext.Name(r.Group), safetext.Count(int(sum), "record"))
	}
}

// printCreated lists the topics that an import creates.
func printCreated(w io.Writer, result []transfer.Imported, dry bool) {
	topics, created := map[string]int32{}, "created"
	for _, r := range result {
		if r.CreatedPartitions > 0 {
			topics[r.Topic] = r.CreatedPartitions
		}
	}
	if dry {
		created = "would be created"
	}
	for _, topic := range slices.Sorted(maps.Keys(topics)) {
		say(w, "topic %s %s with %s", topic, created, safetext.Count(int(topics[topic]), "partition"))
	}
}

// printSkips says how many records each group skips in each topic. Only the user knows whether it
// has read them elsewhere. result is sorted.
func printSkips(w io.Writer, result []transfer.Imported) {
	skips, advice := map[int32]int64{}, ""
	for i, r := range result {
		skips[r.Partition] = max(skips[r.Partition], r.Skips) // it may have a line for each store
		if i+1 < len(result) && result[i+1].Group == r.Group && result[i+1].Topic == r.Topic {
			continue
		}
		var sum int64
		for _, n := range skips {
			sum += n
		}
		clear(skips)
		if sum > 0 {
			say(w, "group %s skips %s of %s", safetext.Name(r.Group), safetext.Count(int(sum), "record"), r.Topic)
			advice = "if these are not the records that were read at the source, import with --to-earliest --backwards"
		}
	}
	if advice != "" && result[0].Into != "kafka" {
		say(w, "%s", advice)
	}
}

// hinted says what may be done about a refusal.
func hinted(err error) error {
	if errors.Is(err, transfer.ErrRefused) && !errors.Is(err, transfer.ErrOutOfRange) {
		return fmt.Errorf("%w (for missing topics, see --skip-missing and --create-missing)", err)
	}
	return rangeHint(err)
}
