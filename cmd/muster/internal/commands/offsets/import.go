package offsets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/offsetsource"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/oldzk/spout"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

func groupFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "group", Usage: "only this `GROUP`; may be given more than once"}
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

func outOfRange(c *cli.Command) (transfer.OutOfRange, error) {
	choice := transfer.OutOfRange(c.String("out-of-range"))
	switch {
	case c.Bool("clamp") && choice != "":
		return "", cmdline.WrongUse("want one of --clamp and --out-of-range")
	case c.Bool("clamp"):
		return transfer.UseNearest, nil
	case !slices.Contains([]transfer.OutOfRange{"", transfer.UseEarliest, transfer.UseLatest, transfer.UseNearest, transfer.UseAsGiven}, choice):
		return "", cmdline.WrongUse("--out-of-range %q: want earliest, latest, nearest or keep", choice)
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

// withFile calls read with the content of a file; - is stdin. It adds the file's name to the error.
func withFile(ctx context.Context, c *cli.Command, name string, read func(r io.Reader, name string, isBackup bool) error) error {
	f, err := cmdline.OpenInput(ctx, c, name)
	if err != nil {
		return fmt.Errorf("read offsets: %w", err)
	}
	defer f.Close()
	if name == "-" {
		name = "stdin"
	}
	isBackup, r, err := offsetsource.IsBackup(f)
	if err == nil {
		err = read(r, name, isBackup)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// readFile reads a file of offsets; - is stdin. Offsets without a group get the given one.
func readFile(ctx context.Context, c *cli.Command, name, group string) (lines []transfer.Line, err error) {
	err = withFile(ctx, c, name, func(r io.Reader, name string, isBackup bool) (err error) {
		if isBackup {
			return errors.New("it is a backup of the registry, which only muster offsets import reads")
		}
		lines, err = parseFile(c, r, name, group)
		return err
	})
	return lines, err
}

func parseFile(c *cli.Command, r io.Reader, name, group string) ([]transfer.Line, error) {
	lines, notes, err := transfer.Parse(r, group)
	for _, note := range notes {
		output.Notice(c, "%s: %s", name, note)
	}
	return lines, err
}

func offsetsImportCommand() *cli.Command {
	return &cli.Command{
		Name: "import", Usage: "write offsets from a file, a backup, a ZooKeeper, a Kafka or a spout of Storm into the stores", ArgsUsage: "[FILE]",
		Flags: connect.Flags(slices.Concat([]cli.Flag{
			&cli.StringSliceFlag{Name: "group", Usage: "only this `GROUP`, or the group for a file that names none; may be given more than once"},
			&cli.StringFlag{Name: "file", Usage: "`FILE` to read, - for stdin"},
			&cli.StringFlag{Name: "zookeeper", Usage: "read a ZooKeeper at `HOST:PORT,…[/CHROOT]`"},
			settings.KafkaFlag("read the Kafka cluster at `HOST:PORT,…`"),
			&cli.StringFlag{Name: "spout", Usage: "read what Muster has of the stopped spout at `PATH`, for the Kafka group of --group"},
			&cli.StringFlag{Name: "store", Usage: "registry, topic or both; without this each offset goes where it came from, or else where its group keeps them"},
			&cli.BoolFlag{Name: "create-missing", Usage: "create topics that do not exist"},
			&cli.BoolFlag{Name: "to-earliest", Usage: "start each group at the beginning of its topics, for logs that do not have the source's records"},
			&cli.BoolFlag{Name: "by-time", Usage: "with --kafka, find each group's place by the timestamps of the records, for mirrored logs whose offsets differ"},
		}, settings.KafkaLoginFlags(), settings.ZooKeeperLoginFlags(), moveFlags())...),
		Action: importOffsets,
	}
}

// moveOf reads what all moves share.
func moveOf(c *cli.Command) (transfer.Import, error) {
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

func importOffsets(ctx context.Context, c *cli.Command) error {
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
		return cmdline.WrongUse("want one of a file (- for stdin), --zookeeper, --kafka and --spout")
	}
	if c.IsSet("spout") {
		if err := checkSpoutImport(c); err != nil {
			return err
		}
	}
	if c.Bool("skip-missing") && c.Bool("create-missing") {
		return cmdline.WrongUse("want one of --skip-missing and --create-missing")
	}
	in.ToEarliest = c.Bool("to-earliest")
	if in.ToEarliest && in.OutOfRange != "" && in.OutOfRange != transfer.UseEarliest {
		return cmdline.WrongUse("want one of --to-earliest and --out-of-range or --clamp")
	}
	if c.Bool("by-time") && (!c.IsSet("kafka") || in.ToEarliest) {
		return cmdline.WrongUse("--by-time needs --kafka, and cannot go with --to-earliest")
	}
	if c.IsSet("zookeeper") {
		if _, _, err := transfer.ParseZooKeeper(c.String("zookeeper")); err != nil {
			return cmdline.WrongUse("--zookeeper: %w", err)
		}
	}
	in.Into = into
	return connect.WithLimit(ctx, c, connect.LongLimit, func(ctx context.Context, cl *connect.Client) error { return runImport(ctx, c, cl, in) })
}

// runImport completes in with the source, and writes it.
func runImport(ctx context.Context, c *cli.Command, cl *connect.Client, in transfer.Import) error {
	from, err := readSource(ctx, c, cl)
	if err != nil {
		return err
	}
	cl.Warn(from.Bad)
	if len(from.Lines)+len(from.Bad) == 0 {
		output.Notice(c, "the source has no offsets")
	}
	names := map[string]bool{}
	for _, l := range from.Lines {
		names[l.Group] = true
	}
	for _, group := range c.StringSlice("group") {
		if len(names) > 0 && !names[group] {
			output.Notice(c, "--group %s matches no offset of the source", safetext.Name(group))
		}
	}
	if err := cl.RefuseShare(ctx, c, connect.ShareNoImport, slices.Collect(maps.Keys(names))...); err != nil {
		return err
	}
	routed := in.Into == (transfer.Which{})
	if routed {
		if err := routeLines(ctx, c, cl, from.Lines); err != nil {
			return err
		}
	}
	in.Lines, in.Partitions, in.CreateInKafka = from.Lines, from.Partitions, topicadmin.Creator(cl)
	topicToo := in.Into.Topic || routed && slices.ContainsFunc(in.Lines, func(l transfer.Line) bool { return l.Store == "topic" })
	return cl.OpenStores(ctx, transfer.Which{Registry: true, Topic: topicToo}, topicToo && !in.DryRun, func(s connect.Stores) error {
		in.Logs, in.Progress = s.Logs(c), output.EverySecond(c, "%d offsets written")
		if in.Hidden, err = offsetsource.HiddenTopics(ctx, s, from); err != nil {
			return err
		}
		if c.Bool("by-time") {
			if in.Lines, err = from.PlaceByTime(ctx, s); err != nil {
				return err
			}
		}
		unset := 0
		in.Unset = func(group string, partitions []string) {
			if unset++; unset <= shownGroups {
				output.Notice(c, "%s", unsetText(group, partitions))
			}
		}
		result, err := s.Import(ctx, in)
		if unset > shownGroups {
			output.Notice(c, "%d groups in all lack offsets of some partitions", unset)
		}
		if unset > 0 {
			output.Notice(c, "%s", unsetEffect)
		}
		if err == nil && c.IsSet("zookeeper") && !in.DryRun {
			err = offsetsource.CreateGroupDirectories(ctx, s, from, result)
		}
		if err != nil {
			mayBeCheckpoints := in.Missing == transfer.MissingCreated && !from.KnowsLogs
			if mayBeCheckpoints && errors.Is(err, transfer.ErrOutOfRange) {
				return fmt.Errorf("%w\nIf these are the checkpoints of workers, first create their topic with muster topics create --no-log", hinted(err))
			}
			return hinted(err)
		}
		if in.ToEarliest {
			noticeCheckpoints(c, result)
		}
		if !in.DryRun {
			var names []string
			for _, r := range result {
				names = append(names, r.Group)
			}
			cl.AwaitCopies(ctx, c, slices.Compact(names)...)
		}
		if len(c.StringSlice("group")) != 1 && !output.WantsData(c) {
			noticeWrittenGroups(c, result, in.DryRun)
		}
		err = showImported(c, result, in.DryRun, from.SameLogs || c.Bool("by-time"))
		if len(from.Bad) > 0 && err == nil {
			err = fmt.Errorf("skipped %s of the source without an offset", safetext.Count(len(from.Bad), "node"))
		}
		if len(from.Running) > 0 && !in.ToEarliest {
			return endWithRunning(c, from.Running, err)
		}
		return err
	})
}

// noticeCheckpoints names the topics that have no beginning for --to-earliest.
func noticeCheckpoints(c *cli.Command, result []transfer.Imported) {
	topics := map[string]bool{}
	for _, r := range result {
		if r.NoLog && r.Action != transfer.Skipped {
			topics[r.Topic] = true
		}
	}
	if len(topics) > 0 {
		output.Notice(c, "--to-earliest does not change the checkpoints of %s: without a log, they are imported as they are",
			safetext.List(slices.Sorted(maps.Keys(topics)), offsetsource.MaxNotes))
	}
}

// endWithRunning makes the last line of an import say that it must be repeated. It keeps the exit status.
func endWithRunning(c *cli.Command, groups []string, err error) error {
	where := "ZooKeeper"
	if c.IsSet("kafka") {
		where = "Kafka"
	}
	text := fmt.Sprintf("consumers of group %s still run at this %s: stop them and repeat the import before you start them at Muster, or records are read twice",
		safetext.List(groups, offsetsource.MaxNotes), where)
	switch {
	case err != nil:
		return fmt.Errorf("%w; %s", err, text)
	case output.WantsData(c):
		output.Notice(c, "%s", text)
	default:
		output.Say(c.Writer, "%s", text)
	}
	return nil
}

// runningInKafka returns the groups of lines that have members there. A Kafka before 0.9 does not tell.
func runningInKafka(ctx context.Context, c *cli.Command, kafka *groupapi.Client, lines []transfer.Line) (running []string) {
	for i, l := range lines {
		if i > 0 && lines[i-1].Group == l.Group {
			continue
		}
		switch g, err := kafka.Describe(ctx, l.Group); {
		case errors.Is(err, errors.ErrUnsupported):
			return nil
		case err != nil:
			output.Notice(c, "cannot tell whether consumers still run at this Kafka: %v", err)
			return running
		case g.State != groupapi.StateEmpty && g.State != groupapi.StateDead && g.HeldBy == "":
			running = append(running, l.Group)
		}
	}
	return running
}

// noticeWrittenGroups names the groups, because a misspelt name in the source makes a new one.
func noticeWrittenGroups(c *cli.Command, result []transfer.Imported, dry bool) {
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
		output.Notice(c, "%s offsets of %s: %s", verb, safetext.Count(len(groups), "group"), countsByGroup(groups))
	}
}

// routeLines chooses the store of lines that name none.
func routeLines(ctx context.Context, c *cli.Command, cl *connect.Client, lines []transfer.Line) error {
	return cl.ReadStores(ctx, transfer.Which{Registry: true, Topic: true}, func(s connect.Stores) error {
		notes, err := s.Route(ctx, lines)
		for _, note := range notes {
			output.Notice(c, "%s", note)
		}
		return err
	})
}

func readSource(ctx context.Context, c *cli.Command, cl *connect.Client) (from offsetsource.Source, err error) {
	groups := c.StringSlice("group")
	switch {
	case c.IsSet("spout"):
		return offsetsource.ReadSpout(ctx, c, cl, groups[0])
	case c.IsSet("zookeeper"):
		return offsetsource.ReadZooKeeper(ctx, c, cl, groups)
	case c.IsSet("kafka"):
		err = settings.WithKafka(c, func(kafka *groupapi.Client) (err error) {
			from.Lines, from.Partitions, err = transfer.FromKafka(ctx, kafka, groups...)
			from.KnowsLogs = true
			from.Running = runningInKafka(ctx, c, kafka, from.Lines)
			if err == nil && c.Bool("by-time") {
				err = from.ReadTimes(ctx, kafka)
			}
			return err
		})
		return from, err
	}
	name, only := cmp.Or(c.String("file"), c.Args().First()), ""
	if len(groups) == 1 {
		only = groups[0]
	}
	isBackup := false
	err = withFile(ctx, c, name, func(r io.Reader, name string, backup bool) (err error) {
		isBackup = backup
		switch {
		case !isBackup:
			from.Lines, err = parseFile(c, r, name, only)
		case len(groups) == 0:
			err = cmdline.WrongUse("it is a backup of the registry; name the group to bring back with --group")
		default:
			from, err = offsetsource.ReadBackup(ctx, c, cl, r, groups)
		}
		return err
	})
	if err == nil && len(groups) > 0 && !isBackup {
		from.Lines, err = onlyGroups(c, name, from.Lines, groups)
	}
	return from, err
}

// onlyGroups returns the lines of the groups, and counts the others for the user.
func onlyGroups(c *cli.Command, file string, lines []transfer.Line, groups []string) (kept []transfer.Line, err error) {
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
		output.Notice(c, "%s: ignored %s of other groups: %s", file, safetext.Count(len(lines)-len(kept), "offset"), countsByGroup(others))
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

// showImported prints the result of an import. With SameLogs, the groups have read the records before their offsets.
func showImported(c *cli.Command, result []transfer.Imported, dry, sameLogs bool) error {
	if result == nil {
		result = []transfer.Imported{}
	}
	return output.Show(c, result, func(w io.Writer) { printImported(w, result, dry, sameLogs) })
}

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
			if outside <= offsetsource.MaxNotes {
				output.Say(w, "%s: %s", r.Line, r.Note)
			}
		}
		n[r.Action]++
		switch r.Action {
		case transfer.Kept:
			output.Say(w, "group %s %s in the %s kept (%s)", safetext.Name(r.Group), safetext.Partition(r.Topic, r.Partition), r.Into, r.Why)
		case transfer.Skipped:
			skipped[r.Why]++
		default:
			if r.Why != "" {
				hidden[r.Why]++
			}
		}
	}
	for _, why := range slices.Sorted(maps.Keys(skipped)) {
		output.Say(w, "%s skipped: %s", safetext.Count(skipped[why], "offset"), why)
	}
	for _, why := range slices.Sorted(maps.Keys(hidden)) {
		output.Say(w, "%s not skipped, but no consumer gets the records yet: %s", safetext.Count(hidden[why], "offset"), why)
	}
	printKept(w, result)
	if outside > offsetsource.MaxNotes {
		output.Say(w, "%d offsets in all are outside of the log; -o json lists them", outside)
	}
	if unchecked > 0 {
		output.Say(w, "%s could not be compared with the log; check with muster offsets lag before the group starts", safetext.Count(unchecked, "offset"))
	}
	printCreated(w, result, dry)
	if !sameLogs {
		printSkips(w, result)
	}
	written := "written"
	if dry {
		written = "would be written"
	}
	output.Say(w, "%s %s, %d unchanged, %d kept, %d skipped", safetext.Count(n[transfer.Written], "offset"), written, n[transfer.Unchanged],
		n[transfer.Kept], n[transfer.Skipped])
}

// printKept says how far each group is ahead of the source. Consumers that have started before the
// import may have begun at the end of the log, and then have never read the records in between. result is sorted.
func printKept(w io.Writer, result []transfer.Imported) {
	ahead := map[registry.TopicPartition]int64{}
	for i, r := range result {
		if p := (registry.TopicPartition{Topic: r.Topic, Number: r.Partition}); r.Action == transfer.Kept && r.Before != nil && !r.NoLog {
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
		output.Say(w, "group %s may have skipped up to %s, if it has started without these offsets; to read them, repeat this with --backwards",
			safetext.Name(r.Group), safetext.Count(int(sum), "record"))
	}
}

// printCreated lists the topics that an import creates.
func printCreated(w io.Writer, result []transfer.Imported, dry bool) {
	topics, created := map[string]string{}, "created"
	for _, r := range result {
		if r.CreatedPartitions > 0 {
			topics[r.Topic] = safetext.Count(int(r.CreatedPartitions), "partition")
			if r.NoLog {
				topics[r.Topic] += " and no log"
			}
		}
	}
	if dry {
		created = "would be created"
	}
	for _, topic := range slices.Sorted(maps.Keys(topics)) {
		output.Say(w, "topic %s %s with %s", topic, created, topics[topic])
	}
}

// printSkips says how many records each group skips in each topic. Only the user knows whether it
// has read them elsewhere. result is sorted.
func printSkips(w io.Writer, result []transfer.Imported) {
	skips, advice, remark := map[int32]int64{}, "", ""
	for i, r := range result {
		skips[r.Partition] = max(skips[r.Partition], r.Skips) // it may have a line for each store
		if r.OtherTopic {
			remark = ", which has another id than the source's topic"
		}
		if i+1 < len(result) && result[i+1].Group == r.Group && result[i+1].Topic == r.Topic {
			continue
		}
		var sum int64
		for _, n := range skips {
			sum += n
		}
		clear(skips)
		if sum > 0 {
			output.Say(w, "group %s skips %s of %s%s", safetext.Name(r.Group), safetext.Count(int(sum), "record"), r.Topic, remark)
			advice = "if these are not the records that were read at the source, import with --to-earliest --backwards; for a mirror of the source, with --kafka --by-time --backwards"
		}
		remark = ""
	}
	if advice != "" && result[0].Into != "kafka" {
		output.Say(w, "%s", advice)
	}
}

// hinted says what may be done about a refusal.
func hinted(err error) error {
	if errors.Is(err, transfer.ErrRefused) && !errors.Is(err, transfer.ErrOutOfRange) {
		return fmt.Errorf("%w (for missing topics, see --skip-missing and --create-missing)", err)
	}
	return rangeHint(err)
}

// checkSpoutImport checks the flags that go with the --spout of an import.
func checkSpoutImport(c *cli.Command) error {
	if _, err := spout.ParsePath(c.String("spout")); err != nil {
		return cmdline.WrongUse("--spout: %w", err)
	}
	groups := c.StringSlice("group")
	if len(groups) != 1 {
		return cmdline.WrongUse("--spout needs one --group, which goes on where the spout has stopped")
	}
	if err := registry.ValidateGroupName(groups[0]); err != nil {
		return cmdline.WrongUse("%w", err)
	}
	return nil
}
