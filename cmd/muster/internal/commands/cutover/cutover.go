// Package cutover implements muster cutover.
package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/eachgroup"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/oldzk"
)

const (
	surveyLimit = 10 * time.Minute
	// shownHosts is how many hosts of a side the table names without -o wide.
	shownHosts = 2
	// shownAlike is how many obstacles of one kind are explained without -o wide.
	shownAlike = 5
)

// Command returns muster cutover.
func Command() *cli.Command {
	return &cli.Command{
		Name:  "cutover",
		Usage: "survey and move groups on their way from ZooKeeper through Muster to Kafka",
		Description: "An ordinary migration needs only status, take, ignore, verify and finish. Storm also needs copy-spout.\n" +
			"The repairs are return, accept and recommit.",
		Commands: []*cli.Command{
			cutoverStatusCommand(), cutoverTakeCommand(), ignoreCommand(), verifyCommand(), finishCommand(),
			cutoverCopySpoutCommand(),
			cutoverReturnCommand(), acceptCommand(), recommitCommand(),
		},
	}
}

func idleAfterFlag() cli.Flag {
	return &cli.DurationFlag{Name: "idle-after", Value: survey.DefaultIdleAfter, Usage: "a group without members is idle this long after its last commit"}
}

func cutoverStatusCommand() *cli.Command {
	flags := []cli.Flag{
		&cli.StringFlag{Name: "zookeeper", Usage: "read the ZooKeeper at `HOST:PORT,…[/CHROOT]`, and no registry unless --etcd-endpoints or a profile is given"},
		settings.KafkaFlag("with --zookeeper: ask the Kafka at `HOST:PORT,…`, of any version, and no registry"),
		&cli.BoolFlag{Name: "all", Usage: "also list the idle groups that have no obstacle"},
		idleAfterFlag(),
		eachgroup.MatchFlag(),
	}
	return &cli.Command{
		Name: "status", ArgsUsage: "[GROUP…]",
		Usage: "show where each group is, what blocks it and its next step; the exit status is 1 while a group needs ZooKeeper",
		Description: `It only reads. Before any daemon runs, name ZooKeeper and Kafka, and log in to Kafka as the daemons will.
Later it finds both through the daemons.`,
		Flags:  connect.TableFlags(slices.Concat(flags, settings.KafkaLoginFlags(), settings.ZooKeeperLoginFlags())...),
		Action: showCutover,
	}
}

func surveyOptions(c *cli.Command) (o survey.Options, err error) {
	if o.Groups, err = cmdline.GroupArguments(c); err != nil {
		return o, err
	}
	if o.IdleAfter = c.Duration("idle-after"); o.IdleAfter < 0 {
		return o, cmdline.WrongUse("--idle-after %s: want 0 or more", o.IdleAfter)
	}
	if o.ZooKeeper = c.String("zookeeper"); c.IsSet("zookeeper") {
		if _, _, err := oldzk.ParseAddress(o.ZooKeeper); err != nil {
			return o, cmdline.WrongUse("--zookeeper: %w", err)
		}
	}
	if o.ZooKeeperLogin, err = settings.ZooKeeperLogin(c); err != nil {
		return o, err
	}
	if !c.IsSet("kafka") {
		return o, nil
	}
	if o.ZooKeeper == "" {
		return o, cmdline.WrongUse("--kafka needs --zookeeper; once daemons run, leave out both")
	}
	o.Kafka = strings.Split(c.String("kafka"), ",")
	if o.Dialer, err = settings.KafkaDialer(c); err != nil {
		return o, cmdline.WrongUse("%w", err)
	}
	o.Before010 = !o.Dialer.UsesSASL() // as in settings.WithKafka
	return o, nil
}

func showCutover(ctx context.Context, c *cli.Command) error {
	if err := output.Check(c, output.CSV); err != nil {
		return err
	}
	choice, err := eachgroup.Choose(c, cmdline.GroupArguments)
	if err != nil {
		return err
	}
	o, err := surveyOptions(c)
	if err != nil {
		return err
	}
	o.Match, o.AskMaxSession = choice.Patterns, true
	var r *survey.Result
	if len(o.Kafka) > 0 || o.ZooKeeper != "" && !c.IsSet("etcd-endpoints") {
		r, err = runSurvey(ctx, c, o)
	} else {
		err = connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) (err error) {
			r, err = surveyCluster(ctx, c, cl, o)
			return err
		})
	}
	if errors.Is(err, survey.ErrNoGroup) {
		return errors.Join(err, choice.Hint(func(name string) bool { return strings.Contains(err.Error(), name) }))
	}
	if err != nil {
		return err
	}
	if err := checkMatches(choice, r); err != nil {
		return err
	}
	err = output.Show(c, r, func(w io.Writer) {
		if c.String("output") == output.CSV {
			printEstateCSV(w, r)
			for _, s := range r.Spouts {
				output.Notice(c, "spout %s of Storm is at %s; next: %s", safetext.Name(s.Path), s.At, output.Or(s.Next, "nothing"))
			}
			printRemarks(c.ErrWriter, r.Notes())
		} else {
			named := len(o.Groups) > 0
			printEstate(w, r, estateStyle{all: c.Bool("all") || named || choice.ByPattern(), wide: c.String("output") == output.Wide || named})
		}
	})
	if !r.Released() {
		err = errors.Join(err, errors.New(r.Verdict))
	}
	return err
}

// checkMatches fails if a pattern matches no group of the survey.
func checkMatches(choice eachgroup.Choice, r *survey.Result) error {
	names := make([]string, len(r.Groups))
	for i, g := range r.Groups {
		names[i] = g.Name
	}
	unmatched := choice.Unmatched(names)
	if unmatched == "" {
		return nil
	}
	text := "no group matches " + unmatched
	if len(r.Unknown) > 0 {
		text = "found no group that matches " + unmatched + ", but the survey is incomplete: " + strings.Join(r.Unknown, "; ")
	}
	if r.Ignored > 0 {
		text += "; not counted: " + safetext.Count(r.Ignored, "ignored group") + "; for the patterns, see: muster cutover ignore; to see an ignored group, name it without --match"
	}
	return errors.New(text)
}

func surveyCluster(ctx context.Context, c *cli.Command, cl *connect.Client, o survey.Options) (*survey.Result, error) {
	o.Store, o.Root, o.Dialer = cl.Store, cl.Root, cl.Dialer
	return runSurvey(ctx, c, o)
}

func runSurvey(ctx context.Context, c *cli.Command, o survey.Options) (*survey.Result, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, surveyLimit, fmt.Errorf("the survey has not ended within %s; name fewer groups", surveyLimit))
	defer cancel()
	o.Progress, o.Commands = &survey.Progress{}, profile.Commands(c)
	defer output.ShowProgress(ctx, c, o.Progress.String)()
	return survey.Run(ctx, o)
}

type estateStyle struct {
	all  bool // idle groups too
	wide bool // all hosts
}

func printEstate(w io.Writer, r *survey.Result, style estateStyle) {
	shown := slices.DeleteFunc(slices.Clone(r.Groups), func(g survey.Group) bool { return g.Idle && len(g.BlockedBy) == 0 && !style.all })
	now := time.Now()
	if len(shown) > 0 {
		output.Row(w, "GROUP", "AT", "ZOOKEEPER", "MUSTER", "KAFKA", "CLIENT", "PHASE", "LAST-COMMIT", "LAG", "BLOCKED-BY", "NEXT")
	}
	for _, g := range shown {
		output.Row(w, output.Cell(g.Name), g.At, SideText(g.ZooKeeper, style.wide), SideText(g.Muster, style.wide), SideText(g.Kafka, style.wide),
			strings.Join(g.Clients, ","), output.Or(g.Phase, "-"), output.Age(g.LastCommit, now), output.Or(g.Lag, "-"), ObstacleKinds(g), output.Or(g.Next, "-"))
	}
	if len(shown) > 0 {
		fmt.Fprintln(w)
	}
	printSpouts(w, r.Spouts, now)
	kinds := map[string]int{}
	for _, g := range shown {
		for _, o := range g.BlockedBy {
			kinds[o.Kind]++
			if kinds[o.Kind] <= shownAlike || style.wide {
				output.Say(w, "%s: %s: %s; %s", safetext.Name(g.Name), o.Kind, o.What, o.Do)
			}
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		if more := kinds[kind] - shownAlike; more > 0 && !style.wide {
			output.Say(w, "%s: and %s; -o wide explains all", kind, safetext.Count(more, "more group"))
		}
	}
	if len(kinds) > 0 {
		fmt.Fprintln(w)
	}
	output.Say(w, "%s", totalsText(r))
	if folded := len(r.Groups) - len(shown); folded > 0 {
		output.Say(w, "not shown: %s; --all lists them", safetext.Count(folded, "idle group"))
	}
	printRemarks(w, slices.Concat(r.Reminders(), r.Notes()))
	if r.Released() { // otherwise it is the command's error
		output.Say(w, "%s", r.Verdict)
	}
}

func printRemarks(w io.Writer, list []survey.Remark) {
	for _, r := range list {
		if r.Label != "" {
			r.Text = r.Label + ": " + r.Text
		}
		output.Say(w, "%s", r.Text)
	}
}

// SideText returns "3(web1,web2,+1)" for three members on three hosts.
func SideText(s survey.Side, allHosts bool) output.Cell {
	switch {
	case s.Unregistered && *s.Members == 0:
		return "unregistered"
	case s.Members == nil:
		return "?"
	case *s.Members == 0:
		return "-"
	}
	hosts := s.Hosts
	if !allHosts && len(hosts) > shownHosts+1 {
		hosts = append(slices.Clone(hosts[:shownHosts]), fmt.Sprint("+", len(hosts)-shownHosts))
	}
	return output.Cell(fmt.Sprintf("%d(%s)", *s.Members, strings.Join(hosts, ",")))
}

func ObstacleKinds(g survey.Group) string {
	kinds := make([]string, len(g.BlockedBy))
	for i, o := range g.BlockedBy {
		kinds[i] = o.Kind
	}
	return strings.Join(kinds, ",")
}

func totalsText(r *survey.Result) string {
	part := func(count survey.Count, where string) string {
		var details []string
		if count.Idle > 0 {
			details = append(details, fmt.Sprint(count.Idle, " idle"))
		}
		if count.Blocked > 0 {
			details = append(details, fmt.Sprint(count.Blocked, " blocked"))
		}
		if details != nil {
			where += " (" + strings.Join(details, ", ") + ")"
		}
		return fmt.Sprint(count.Groups, " ", where)
	}
	t := r.Totals
	return fmt.Sprintf("%s: %s, %s, %s, %s", safetext.Count(len(r.Groups), "group"),
		part(t.ZooKeeper, "in ZooKeeper"), part(t.Split, "split"), part(t.Muster, "at Muster"), part(t.Kafka, "at Kafka"))
}

// printEstateCSV has all groups, and one value in each cell.
func printEstateCSV(w io.Writer, r *survey.Result) {
	output.Row(w, "GROUP", "AT", "IDLE", "NEEDS-ZOOKEEPER", "ZOOKEEPER-MEMBERS", "ZOOKEEPER-HOSTS", "MUSTER-MEMBERS", "MUSTER-HOSTS", "KAFKA-MEMBERS", "KAFKA-HOSTS",
		"CLIENT", "PHASE", "LAST-COMMIT", "LAG", "BLOCKED-BY", "NEXT")
	for _, g := range r.Groups {
		cells := []any{output.Cell(g.Name), g.At, g.Idle, g.NeedsZooKeeper}
		for _, s := range []survey.Side{g.ZooKeeper, g.Muster, g.Kafka} {
			cells = append(cells, output.Or(s.Members, "unknown"), strings.Join(s.Hosts, ","))
		}
		var lastCommit string
		if g.LastCommit != nil {
			lastCommit = g.LastCommit.UTC().Format(time.RFC3339)
		}
		output.Row(w, append(cells, strings.Join(g.Clients, ","), output.Or(g.Phase, "-"), cmp.Or(lastCommit, "-"), output.Or(g.Lag, "-"), ObstacleKinds(g), output.Or(g.Next, "-"))...)
	}
}
