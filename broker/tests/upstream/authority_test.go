//go:build integration

package tests

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// outcomes has a row for each kind of user, running or stopped, and a column for each operation. Each user
// has committed offset 5. A cell is "no" if the operation is refused or waits, so that the offset stays.
// Otherwise it is the offset at which the user would start next, or "-" for none.
const outcomes = `
user                reset undo import rewind delete group DeleteGroups OffsetDelete migrate advance rollback release take return stray join admin node rmr look
old-member/running  no    no   5      no     no     no    no           no           no      no      no       no      no   5      5     no   no    no   no  5
old-member/stopped  no    no   5      no     no     no    no           no           no      no      no       no      5    5      5     5    2     2    -   5
old-job/running     no    no   5      no     no     no    no           no           no      no      no       no      5    5      5     5    2     2    -   5
old-job/stopped     no    no   5      no     no     no    no           no           no      no      no       no      5    5      5     5    2     2    -   5
port-member/running no    no   no     no     no     no    no           no           5       5       5        no      5    no     no    no   no    no   no  5
port-member/stopped 2     2    8      2      -      -     -            -            5       5       5        5       5    5      5     5    2     2    -   5
port-job/running    no    no   8      no     no     no    no           no           5       5       5        no      5    no     no    no   no    2    no  5
port-job/stopped    2     2    8      2      -      -     -            -            5       5       5        5       5    5      5     5    2     2    -   5
old-spark/running   no    no   5      no     no     no    no           no           no      no      no       no      5    5      5     5    2     2    -   5
old-spark/stopped   no    no   5      no     no     no    no           no           no      no      no       no      5    5      5     5    2     2    -   5
port-spark/running  no    no   8      no     no     no    no           no           5       5       5        no      5    no     no    no   no    2    no  5
port-spark/stopped  2     2    8      2      -      -     -            -            5       5       5        5       5    5      5     5    2     2    -   5
old-topics/running  no    no   5      no     no     no    no           no           no      no      no       no      no   5      5     no   no    no   no  5
old-topics/stopped  no    no   5      no     no     no    no           no           no      no      no       no      5    5      5     5    2     2    -   5
port-topics/running no    no   no     no     no     no    no           no           5       5       5        no      5    no     no    no   no    no   no  5
port-topics/stopped 2     2    8      2      -      -     -            -            5       5       5        5       5    5      5     5    2     2    -   5
lookalike/running   no    no   no     no     no     no    no           no           5       5       5        no      5    no     no    no   no    no   no  5
lookalike/stopped   2     2    8      2      -      -     -            -            5       5       5        5       5    5      5     5    2     2    -   5
two-hosts/running   no    no   no     no     no     no    no           no           no      no      no       no      5    no     no    no   no    no   no  5
two-hosts/stopped   2     2    8      2      no     5     -            -            5       5       5        5       5    5      5     5    2     no   no  5
consumer/running    2     2    no     no     no     no    no           no           5       5       5        no      5    no     no    no   no    no   no  5
consumer/stopped    2     2    8      2      -      -     -            -            5       5       5        5       5    5      5     5    2     2    -   5
worker/running      no    no   no     no     no     no    no           no           5       5       5        no      5    no     no    no   no    no   no  5
worker/stopped      2     2    8      2      -      -     -            -            5       5       5        5       5    5      5     5    2     2    -   5
manual/running      no    no   8      no     no     no    no           no           5       5       5        no      5    no     no    5    no    2    no  5
manual/stopped      2     2    8      2      -      -     -            -            5       5       5        5       5    5      5     5    2     2    -   5
version-0/running   no    no   8      no     no     no    no           no           5       5       5        no      5    no     no    5    no    2    no  5
version-0/stopped   2     2    8      2      -      -     -            -            5       5       5        5       5    5      5     5    2     2    -   5
version-2/running   no    no   8      no     no     no    no           no           5       5       5        no      5    no     no    5    no    no   no  5
version-2/stopped   2     2    8      2      -      -     -            -            5       5       5        5       5    5      5     5    2     no   no  5
classic/running     no    no   no     no     no     no    no           no           5       5       5        no      5    no     no    5    no    no   no  5
classic/stopped     2     2    8      2      -      -     -            -            5       5       5        5       5    no     no    5    2     no   no  5
kip-848/running     no    no   no     no     no     no    no           no           5       5       5        no      5    no     no    5    no    no   no  5
kip-848/stopped     2     2    8      2      -      -     -            -            5       5       5        5       5    no     no    5    2     no   no  5
at-kafka/running    no    no   no     no     no     no    no           no           no      no      no       5       5    5      5     no   no    no   no  5
at-kafka/stopped    2     2    8      2      no     no    -            -            no      no      no       5       5    5      5     5    2     no   no  5
`

// Every operation meets every kind of user, at a daemon between an old ZooKeeper and a Kafka. Afterwards
// a user that runs commits again, and that must count too.
func TestOperationsAgainstUsers(t *testing.T) {
	t.Parallel()
	table := map[string]string{}
	lines := strings.Split(strings.TrimSpace(outcomes), "\n")
	for _, line := range lines[1:] {
		cells := strings.Fields(line)
		for i, cell := range cells {
			table[cells[0]+"/"+strings.Fields(lines[0])[i]] = cell
		}
	}
	ops := strings.Fields(lines[0])[1:]
	if len(ops) != len(operations) {
		t.Fatal("the table needs a column for each operation")
	}
	e := startEstate(t)
	var work sync.WaitGroup
	slots := make(chan struct{}, 24) // most cells wait
	if testing.Short() {
		slots = make(chan struct{}, 12) // the race detector leaves too little CPU for more migrations
	}

	for kind := range userKinds {
		for _, state := range []string{"running", "stopped"} {
			// Refusals change no offset, so they share a group. Those of clients come last: they take an idle one.
			runs := map[string][]string{}
			for _, op := range ops {
				switch table[kind+"/"+state+"/"+op] {
				case "":
					t.Errorf("the table has no cell for %s and a user %s/%s", op, kind, state)
				case "no":
					runs["refusals"] = append(runs["refusals"], op)
				default:
					runs[op] = []string{op}
				}
			}
			for name, ops := range runs {
				slots <- struct{}{}
				work.Go(func() {
					defer func() { <-slots }()
					t.Run(kind+"/"+state+"/"+name, func(t *testing.T) {
						s := e.scene(t, kind+"."+state+"."+name)
						s.runs = state == "running"
						s.play(userKinds[kind](s), ops, table[kind+"/"+state+"/"+ops[0]])
					})
				})
			}
		}
	}
	work.Wait()
}

func TestOldOffsetInKafkaIsNoSecondAddress(t *testing.T) {
	t.Parallel()
	s := startEstate(t).scene(t, "poseidon")
	s.commitAtKafka(holdsMember{}, 2)
	c := s.connect(s.daemon.ZooKeeperAddress())
	s.create(c, s.dir+"/ids/m", "{}", zk.FlagEphemeral)
	wait.Until(s, "the claim", func() bool { return tryCreate(c, s.dir+"/owners/t/0", "m", zk.FlagEphemeral) == nil })
	s.create(c, s.node, "5", 0)
	s.must(s.migrate(migrate.Migrate))
}

func (s *scene) play(u user, ops []string, want string) {
	s.must(u.commit(5))
	s.awaitOptionalHold()
	if !s.runs {
		u.stop()
	} else if u.seen != nil {
		wait.Within(s, 2*time.Minute, func() string { s.must(u.commit(5)); return u.seen() })
	}
	s.refuses = want == "no"
	offset, err := strconv.ParseInt(want, 10, 64)
	if err != nil {
		offset = map[string]int64{"no": 5, "-": -1}[want]
	}
	for _, op := range ops {
		var err error
		wait.For(s, func() string { // a daemon that stands still asks its clients to try again
			if err = operations[op](s); !s.refuses && err != nil && passes(err) {
				return op + ": " + err.Error()
			}
			return ""
		})
		if got := u.next(); got != offset || (err != nil) != s.refuses {
			s.Fatalf("%s: got offset %d and error %v, want %s", op, got, err, want)
		}
		if s.runs && u.seen != nil {
			_ = u.commit(5) // it stays at work
		}
	}
	if !s.runs || s.visited { // the visit has ended the generation of Kafka members
		return
	}
	if u.unseen && s.side().Here() { // see TestLaterCommitsAreCopied
		return
	}
	s.must(u.commit(9))
	s.want("the offset after a later commit", u.next(), int64(9))
	if ops[0] == "advance" && !s.refuses {
		s.want("that offset in Kafka", s.inKafka("t").Offset, int64(9))
	}
}

// awaitOptionalHold waits for the hold that a taken group gets while it has members in the registry, and only
// copies in Kafka. If that hold began later, an operation would seem to have locked the group.
func (s *scene) awaitOptionalHold() {
	members, _, err := registry.List(s.Context(), s.store, s.paths.IDs(), 0)
	s.must(err)
	if len(members) == 0 || !s.side().Here() {
		return
	}
	committed, err := s.tool.Fetch(s.Context(), s.group)
	s.must(err)
	if len(committed[s.group]) == 0 {
		wait.Within(s, 2*time.Minute, func() string {
			if s.hold().Held {
				return ""
			}
			return fmt.Sprint("the group is not held; the copy: ", cutover.AwaitCopies(s.Context(), s.store, "", s.group))
		})
	}
}

func passes(err error) bool {
	return kerr.IsRetriable(err) || strings.Contains(err.Error(), "have not answered")
}

var operations = map[string]func(*scene) error{
	"reset": func(s *scene) error {
		plan, _, err := s.stores().PlanReset(s.Context(), transfer.Reset{Group: s.group, Aim: transfer.ToOffset(2), Only: firstPartition}, s.tool)
		return s.execute(plan, err)
	},
	"undo": func(s *scene) error {
		_, err := s.store.Txn(s.Context(), registry.Txn{Then: []registry.Op{registry.Put(s.paths.LastReset(),
			[]byte(`{"version":1,"timestamp":"1","by":"ops","registry":{"t":{"0-0":2}},"topic":{"t":{"0-0":2}}}`), 0)}})
		s.must(err)
		plan, _, err := s.stores().PlanUndo(s.Context(), s.group, s.tool, transfer.UseAsGiven)
		return s.execute(plan, err)
	},
	"import": func(s *scene) error { return s.importOffset(8, false) },
	"rewind": func(s *scene) error { return s.importOffset(2, true) },
	"delete": func(s *scene) error {
		_, err := s.stores().Delete(s.Context(), transfer.Deletion{Group: s.group, From: transfer.Which{Registry: true, Topic: true}, Only: firstPartition})
		return err
	},
	"group": func(s *scene) error {
		_, err := groups.Delete(s.Context(), s.store, "", s.group, s.tool)
		return err
	},
	"DeleteGroups": func(s *scene) error {
		return kerr.ErrorForCode(s.once(asAdmin, &kmsg.DeleteGroupsRequest{Groups: []string{s.group}}).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode)
	},
	"OffsetDelete": func(s *scene) error {
		resp := s.once(asAdmin, &kmsg.OffsetDeleteRequest{Group: s.group,
			Topics: []kmsg.OffsetDeleteRequestTopic{{Topic: "t", Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{}}}}}).(*kmsg.OffsetDeleteResponse)
		if resp.ErrorCode != 0 {
			return kerr.ErrorForCode(resp.ErrorCode)
		}
		return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	},
	"rmr":      func(s *scene) error { return s.withShell(func(c *zk.Conn) error { return c.Delete(s.node, -1) }) },
	"migrate":  func(s *scene) error { return s.migrate(migrate.Migrate) },
	"advance":  func(s *scene) error { return s.migrate(migrate.Migrate, migrate.Advance) },
	"rollback": func(s *scene) error { return s.migrate(migrate.Migrate, migrate.Rollback) },
	"release": func(s *scene) error {
		o := migrate.Options{Force: migrate.Force{migrate.ByPhase: true, migrate.ByBehind: true}, Timeout: upstreamtest.Patience}
		_, err := s.migrator().Release(s.Context(), s.group, o)
		return err
	},
	"take":   func(s *scene) error { return s.request(cutover.ActionTake) },
	"return": func(s *scene) error { return s.request(cutover.ActionReturn) },
	// A consumer starts in the old ZooKeeper, and gets the group or waits.
	"stray": func(s *scene) error {
		stray := s.connect(s.oldAddress)
		s.create(stray, oldChroot+s.dir+"/ids/stray", jvmMember, zk.FlagEphemeral)
		wait.Until(s, "the coordinator has seen the stray", func() bool {
			side := s.side()
			return side.Record.State == cutover.There || s.refuses && side.Report.Members > 0
		})
		if !s.side().Here() {
			return nil
		}
		s.must(stray.Delete(oldChroot+s.dir+"/ids/stray", -1))
		wait.Until(s, "the stray is forgotten", func() bool { return s.side().Report.Members == 0 })
		return errors.New("the stray waits")
	},
	// A Kafka client joins, and leaves again.
	"join": func(s *scene) error {
		resp := s.heartbeat("visitor", 0)
		if resp.ErrorCode == kerr.CoordinatorLoadInProgress.Code && s.hold().Held { // the first try only takes the hold
			resp = s.heartbeat("visitor", 0)
		}
		if resp.ErrorCode == 0 {
			s.heartbeat("visitor", -1)
			s.visited = true
		}
		return kerr.ErrorForCode(resp.ErrorCode)
	},
	// kafka-consumer-groups describes the group, and commits.
	"admin": func(s *scene) error {
		held := s.hold().Held
		s.once(asAdmin, &kmsg.DescribeGroupsRequest{Groups: []string{s.group}})
		err := kerr.ErrorForCode(s.commit(asAdmin, holdsMember{}, "t", 2))
		if s.hold().Held && !held {
			s.Error("the reset has locked the group")
		}
		return err
	},
	// ImportZkOffsets sets the node, as a job's first commit does.
	"node": func(s *scene) error {
		return s.withShell(func(c *zk.Conn) error { _, err := c.Set(s.node, s.encode(2), -1); return err })
	},
	"look": func(s *scene) error {
		state, held := s.side().Record.State, s.hold().Held
		atPort := s.readNode()
		s.want("the offset in version 2", s.fetch(2, "t"), int64(5))
		s.fetch(1, "t")
		if atPort >= 0 {
			s.want("the offset in version 0", s.fetch(0, "t"), atPort)
		}
		s.want("the side after a look", s.side().Record.State, state)
		if s.hold().Held && !held {
			s.Error("a look has locked the group")
		}
		return nil
	},
}

// asAdmin is a version of requests that no user sends, so they have their own connection.
const asAdmin = 7

var firstPartition = []transfer.Selection{{Topic: "t", Numbers: []int32{0}}}

func (s *scene) stores() transfer.Stores { return transfer.Stores{Registry: s.store, Topic: s.tool} }

func (s *scene) execute(plan *transfer.Plan, err error) error {
	if err != nil {
		return err
	}
	err = s.stores().Execute(s.Context(), plan, transfer.Execution{Now: time.Now(), Wait: wait.Patience})
	if outcome := plan.Rows[0].Outcome; outcome != nil && *outcome == transfer.OutcomeUnanswered {
		s.Error("the reset has waited for an owner that cannot apply it")
	}
	return err
}

func (s *scene) importOffset(offset int64, backwards bool) error {
	lines := []transfer.Line{{Group: s.group, Topic: "t", Offset: offset}}
	_, err := s.stores().Route(s.Context(), lines)
	s.must(err)
	_, err = s.stores().Import(s.Context(), transfer.Import{Lines: lines, Backwards: backwards})
	return err
}

func (s *scene) migrator() *migrate.Migrator {
	topic, err := migrate.NewCoordinator(s.daemon.Address())
	s.must(err)
	s.Cleanup(topic.Close)
	return &migrate.Migrator{Store: s.store, Topic: topic, Holder: s.tool}
}

func (s *scene) migrate(commands ...migrate.Command) error {
	for _, c := range commands {
		res, err := s.migrator().Run(s.Context(), s.group, c, migrate.Options{Timeout: upstreamtest.Patience})
		if err != nil {
			return err
		}
		if s.has(s.paths.IDs()) && res.Phase != registry.StorageRegistry && !s.hold().Held {
			s.Error("the command has returned before the hold exists")
		}
	}
	return nil
}

func (s *scene) request(action string) error {
	moves := []cutover.Move{{Group: s.group}}
	s.must(cutover.Request{Action: action}.Send(s.Context(), s.store, "", moves, upstreamtest.Patience, new(atomic.Int64)))
	if moves[0].Error != nil {
		return errors.New(*moves[0].Error)
	}
	return nil
}
