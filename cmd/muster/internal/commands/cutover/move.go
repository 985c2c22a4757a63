package cutover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/cutover/sides"
	"github.com/muster-io/muster/internal/cutover/survey"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

const (
	// OpenRequests is how many moves a command has asked for at a time. One transaction reads them all.
	OpenRequests = registry.MaxTxnOps / 4
	requestPoll  = 50 * time.Millisecond
)

func moveTimeoutFlag() cli.Flag {
	return &cli.DurationFlag{Name: "timeout", Value: 2 * time.Minute, Usage: "give up when no group has moved for this long"}
}

func cutoverTakeCommand() *cli.Command {
	return &cli.Command{
		Name: "take", ArgsUsage: "[GROUP…]", Usage: "move groups from ZooKeeper to Muster now, with their offsets",
		Description: `A group moves by itself when its last consumer has left ZooKeeper and one runs at Muster. This command is for
idle groups, and for a group that stays split: its consumers in ZooKeeper then commit and get no more partitions.
For a group that Muster has, it copies the offsets that were committed to ZooKeeper since.`,
		Flags: connect.Flags(append([]cli.Flag{
			&cli.BoolFlag{Name: "all-idle", Usage: "move all groups in ZooKeeper that muster cutover status counts as idle"},
			idleAfterFlag(),
			&cli.BoolFlag{Name: "dry-run", Usage: "only name the groups"},
			moveTimeoutFlag(),
		}, settings.ZooKeeperLoginFlags()...)...),
		Action: takeGroups,
	}
}

func cutoverReturnCommand() *cli.Command {
	return &cli.Command{
		Name: "return", ArgsUsage: "GROUP", Usage: "move a group from Muster back to ZooKeeper, with its offsets",
		Description: "A group returns by itself when its last member has left Muster and a consumer runs in ZooKeeper. This command does not wait for that consumer.",
		Flags:       connect.Flags(moveTimeoutFlag()),
		Action:      returnGroup,
	}
}

func takeGroups(c *cli.Context) error {
	o, err := surveyOptions(c)
	if err != nil {
		return err
	}
	if c.Bool("all-idle") == (len(o.Groups) > 0) {
		return cmdline.WrongUse("want either the groups' names or --all-idle; see: muster cutover status")
	}
	return withCutover(c, func(ctx context.Context, cl *connect.Client, estate cutover.Estate) error {
		unknown := func(name string) bool { return estate.Records[name].Version == 0 && !sides.Of(estate, name).Reported() }
		if len(o.Groups) > 0 && !slices.ContainsFunc(o.Groups, unknown) { // this host need not reach ZooKeeper
			return moveGroups(ctx, c, cl, cutover.ActionTake, o.Groups)
		}
		// The survey also refuses a misspelled name, for which the daemons would write to ZooKeeper.
		r, err := surveyCluster(ctx, c, cl, o)
		if err != nil {
			return err
		}
		var names []string
		for _, g := range r.Groups {
			if len(o.Groups) > 0 || g.Idle && g.At == survey.AtZooKeeper {
				names = append(names, g.Name)
			}
		}
		if len(names) == 0 && !output.WantsData(c) {
			output.Notice(c, "no group in ZooKeeper is idle")
		}
		return moveGroups(ctx, c, cl, cutover.ActionTake, names)
	})
}

func returnGroup(c *cli.Context) error {
	name, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	return withCutover(c, func(ctx context.Context, cl *connect.Client, estate cutover.Estate) error {
		if _, known := estate.Records[name]; !known { // the name may be misspelled
			return fmt.Errorf("group %s is not at Muster, so there is nothing to return; see: muster cutover status", safetext.Name(name))
		}
		return moveGroups(ctx, c, cl, cutover.ActionReturn, []string{name})
	})
}

// withCutover is connect.WithClient for a command that needs a daemon with --zookeeper-from.
func withCutover(c *cli.Context, f func(context.Context, *connect.Client, cutover.Estate) error) error {
	if err := output.Check(c); err != nil {
		return err
	}
	if c.Duration("timeout") <= 0 {
		return cmdline.WrongUse("--timeout %s: want more than 0", c.Duration("timeout"))
	}
	return connect.WithClient(c, func(ctx context.Context, cl *connect.Client) error {
		limited, cancel := context.WithTimeout(ctx, connect.CallLimit)
		defer cancel()
		estate, err := cutover.Read(limited, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		if !estate.Active() {
			return errors.New("no daemon has --zookeeper-from, so none moves groups; restart the daemons with it")
		}
		return f(ctx, cl, estate)
	})
}

// MovedGroup is the result for one group.
type MovedGroup struct {
	Group string `json:"group"`
	Moved bool   `json:"moved"`
	// State is that of the group after its move; nil if it has not moved.
	State *cutover.State `json:"state"`
	Error *string        `json:"error"`
}

func moveGroups(ctx context.Context, c *cli.Context, cl *connect.Client, action string, names []string) error {
	m := &mover{Client: cl, paths: cutover.In(cl.Root), action: action, timeout: c.Duration("timeout"), results: make([]MovedGroup, len(names))}
	for i, name := range names {
		m.results[i].Group = name
	}
	var err error
	if !c.Bool("dry-run") {
		stop := output.ShowProgress(ctx, c, func() string {
			return fmt.Sprintf("waiting for the daemons: %d of %s done", m.done.Load(), safetext.Count(len(names), "group"))
		})
		err = m.run(ctx)
		stop()
	}
	var refusals []error
	for _, r := range m.results {
		if r.Error != nil {
			refusals = append(refusals, fmt.Errorf("group %s has not moved: %s", safetext.Name(r.Group), *r.Error))
		}
	}
	printErr := output.Show(c, m.results, func(w io.Writer) {
		for _, r := range m.results {
			switch name := safetext.Name(r.Group); {
			case c.Bool("dry-run"):
				output.Say(w, "group %s would move to Muster (dry run, nothing was changed)", name)
			case r.Moved && *r.State == cutover.Here:
				output.Say(w, "group %s is at Muster", name)
			case r.Moved && *r.State == cutover.There:
				output.Say(w, "group %s is in ZooKeeper", name)
			case r.Moved:
				output.Say(w, "group %s has moved, and its consumers are moving it back", name)
			}
		}
	})
	return errors.Join(append(refusals, err, printErr)...)
}

// A mover asks the coordinator to move groups, and waits for its answers. Its requests end with its session.
type mover struct {
	*connect.Client
	paths   cutover.Paths
	action  string
	timeout time.Duration
	results []MovedGroup
	done    atomic.Int64

	session *registry.Session
	open    []*MovedGroup
}

func (m *mover) run(ctx context.Context) (err error) {
	opening, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	if m.session, err = registry.OpenSession(opening, m.Store, registry.SessionOptions{TTL: 2 * connect.CallLimit}); err != nil {
		return err
	}
	defer func() {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), connect.CallLimit)
		defer cancel()
		_ = m.session.Close(closing) // otherwise the lease expires
	}()
	for asked, deadline := 0, time.Now().Add(m.timeout); asked < len(m.results) || len(m.open) > 0; {
		before, more := m.done.Load(), min(OpenRequests-len(m.open), len(m.results)-asked)
		if err := m.ask(ctx, m.results[asked:asked+more]); err != nil {
			return fmt.Errorf("ask the daemons for the move: %w", err)
		}
		asked += more
		pause.Sleep(ctx, requestPoll) // the next call reports the end of ctx
		if err := m.collect(ctx); err != nil {
			return m.giveUp(err.Error())
		}
		if m.done.Load() > before {
			deadline = time.Now().Add(m.timeout)
		} else if time.Now().After(deadline) {
			return m.giveUp(m.explainWait(ctx))
		}
	}
	return nil
}

func (m *mover) ask(ctx context.Context, list []MovedGroup) error {
	if len(list) == 0 {
		return nil
	}
	value, err := registry.Encode(cutover.Request{Version: 1, Action: m.action})
	if err != nil {
		return err
	}
	var txn registry.Txn
	for _, g := range list {
		key := m.paths.Request(g.Group)
		txn.Then = append(txn.Then, registry.Nested(registry.Txn{If: []registry.Cond{registry.Absent(key)}, Then: []registry.Op{registry.Put(key, value, m.session.Lease())}}))
	}
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	res, err := m.Store.Txn(ctx, txn)
	for i, item := range res.Items {
		if item.Txn.Succeeded {
			m.open = append(m.open, &list[i])
		} else {
			list[i].Error = new("another command is moving it")
			m.done.Add(1)
		}
	}
	return err
}

// collect removes the requests from m.open that the coordinator has answered.
func (m *mover) collect(ctx context.Context) error {
	var reads, deletions registry.Txn
	for _, g := range m.open {
		reads.Then = append(reads.Then, registry.Op{Kind: registry.OpGet, Key: m.paths.Request(g.Group)}, registry.Op{Kind: registry.OpGet, Key: m.paths.Record(g.Group)})
	}
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	res, err := m.Store.Txn(ctx, reads)
	if err != nil {
		return err
	}
	if !m.session.Alive() { // a request that has expired would pass for one that is done
		return cmp.Or(m.session.Err(), errors.New("the session with etcd has ended"))
	}
	for i, g := range m.open {
		request, record := firstKey(res.Items[2*i].KVs), firstKey(res.Items[2*i+1].KVs)
		var answer cutover.Request
		if request.Lease != m.session.Lease() {
			rec, _ := cutover.ParseRecord(record) // the coordinator has just written it
			g.Moved, g.State = true, &rec.State
		} else if json.Unmarshal(request.Value, &answer) == nil && answer.Refused != "" {
			g.Error = &answer.Refused
			deletions.Then = append(deletions.Then, registry.Delete(request.Key))
		}
	}
	open := len(m.open)
	m.open = slices.DeleteFunc(m.open, func(g *MovedGroup) bool { return g.Moved || g.Error != nil })
	m.done.Add(int64(open - len(m.open)))
	if len(deletions.Then) > 0 {
		_, _ = m.Store.Txn(ctx, deletions) // otherwise they end with the session
	}
	return nil
}

func firstKey(kvs []registry.KV) registry.KV {
	if len(kvs) == 0 {
		return registry.KV{}
	}
	return kvs[0]
}

func (m *mover) explainWait(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	why := "no answer within " + m.timeout.String()
	if g, _ := sides.Read(ctx, m.Store, m.Root, m.open[0].Group); g != nil { // the cause is only an addition
		why += ": " + g.Summary()
		if g.Here() && g.Outage != "" {
			why += "; " + g.Outage
		}
	}
	return why
}

// giveUp returns the error for the groups that have no answer.
func (m *mover) giveUp(why string) error {
	var names []string
	for _, g := range m.results {
		if !g.Moved && g.Error == nil {
			names = append(names, safetext.Name(g.Group))
		}
	}
	return fmt.Errorf("%s may not have moved: %s; a move that has begun goes on; see: muster cutover status", safetext.List(names, 5), why)
}
