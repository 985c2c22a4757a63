//go:build integration

package broker

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// A simulated operator migrates a service and a job. At each step it follows the NEXT column of the
// survey, or slips. It calls the packages that the commands call. No record may be skipped outside the
// exceptions of docs/migrate-guarantees.md, the survey must tell of each wait, verify must fail after each skip
// and for no clean move, and following the advice must end where Muster can be switched off.
func TestCutoverByAnOperator(t *testing.T) {
	t.Parallel()
	for _, seed := range soak.Seeds(t, soak.Rounds(2, 60), 111, 1008, 2058, 4717514020744) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inEstate(t, seed, func(e *estate) {
				if seed%7 < 2 {
					e.raiseRetention()
				}
				e.newAppOf(kind{differentTopics: seed%4 == 1, formerTopic: seed%4 == 2, lookalike: seed%4 == 3}, "service", false)
				job := e.newAppOf(kind{formerTopic: seed%6 == 0, sparkDir: []string{"", "", "offsets"}[seed%3]}, "monthly", true)
				if seed%6 == 1 {
					job.loseOffset()
				}
				if seed%5 == 0 {
					e.setFlag(seed%10 == 0)
					e.newbornApp("newcomer")
				}
				e.takeBackup()
				for i := 0; i < 16 && !e.t.Failed(); i++ {
					if a := e.apps[e.random.IntN(len(e.apps))]; e.random.IntN(3) == 0 {
						a.followNext()
					} else {
						a.slip()
					}
					e.checkStatus()
				}
				e.finishByNext()
			})
		})
	}
}

func (a *app) slip() {
	e := a.e
	at := []string{cutover.ZooKeeper, cutover.Muster, cutover.Muster, cutover.Kafka}[e.random.IntN(4)]
	if at == cutover.Kafka && !a.isHere() && e.random.IntN(3) > 0 { // that ends most checks
		at = cutover.Muster
	}
	if at == cutover.ZooKeeper && a.born { // it never had that address
		at = cutover.Muster
	}
	slips := []func(){
		a.rollBackBadRelease,
		func() { a.deploy(at) },
		func() { a.deploy(at) },
		func() { a.start(at) }, // and the roll gets stuck
		func() { a.start(at); a.stopAt(at) },
		func() { a.stop() },
		func() { a.request(cutover.ActionTake) },
		func() {
			if !a.born {
				a.request(cutover.ActionReturn)
			}
		},
		func() {
			a.migrate([]migrate.Command{migrate.Migrate, migrate.Advance, migrate.Rollback}[e.random.IntN(3)], nil)
		},
		a.reset,
		func() { e.setFlag(!e.flag) },
		e.takeBackup,
		e.restore,
		func() {
			n := e.random.IntN(2)
			e.note("kill %d", n+1)
			e.kill(n)
			time.Sleep(15 * time.Second)
			e.start(n)
		},
		e.pause,
		e.pause,
	}
	slips[e.random.IntN(len(slips))]()
}

// pause lets twice the retention pass. Meanwhile the logs drop what all groups had read before.
func (e *estate) pause() {
	e.note("pause")
	read := map[registry.TopicPartition][]int64{}
	e.mu.Lock()
	for _, a := range e.apps {
		for _, p := range estateLogs {
			read[p] = append(read[p], a.next[p])
			if a.repeatsRun {
				read[p] = append(read[p], 0)
			}
		}
	}
	e.mu.Unlock()
	time.Sleep(2 * retention)
	for p, offsets := range read {
		if keep := slices.Min(offsets) - 2; keep > e.kafka.PartitionInfo(p.Topic, p.Number).LogStartOffset { // the last commits may have failed
			e.must(e.kafka.DeleteRecords(p.Topic, p.Number, keep))
		}
	}
	time.Sleep(6 * time.Second)
}

func (e *estate) options() survey.Options {
	dialer := groupapi.NewDialer(e.store, "")
	dialer.Dial = e.dial
	return survey.Options{Store: e.store, Dialer: dialer, ZooKeeperLogin: oldzk.Through(oldzk.Login{}, e.dial), IdleAfter: 5 * time.Second}
}

func (e *estate) survey() *survey.Result {
	r, err := survey.Run(e.ctx, e.options())
	e.must(err)
	return r
}

func (a *app) status() *survey.Group {
	for _, g := range a.e.survey().Groups {
		if g.Name == a.group {
			return &g
		}
	}
	a.e.t.Fatalf("violation: the survey lacks %s", a.group)
	return nil
}

func (e *estate) checkStatus() {
	time.Sleep(6 * time.Second)
	for _, a := range e.apps {
		e.await("the survey says why "+a.group+" waits", func() bool {
			// Without the flag, it says that ZooKeeper's consumers are unknown.
			if unseen := !e.flag && len(a.pods) == 1 && a.pods[cutover.ZooKeeper] != nil; unseen || len(a.pods) == 0 || a.reads() {
				return true
			}
			g := a.status()
			return g.Has(survey.StillHeld) || (g.NeedsZooKeeper && (g.At == survey.Split || !e.flag))
		})
		e.mu.Lock()
		skipped := len(a.skipped) > 0
		clear(a.skipped)
		e.mu.Unlock()
		if !skipped {
			continue
		}
		if !slices.ContainsFunc(a.verifyMoves(), func(m survey.Move) bool { return m.Fails || m.Accepted }) {
			e.violate("%s has skipped records, and verify passes", a.group)
		}
		if g := a.status(); len(g.BlockedBy) == 0 && !e.accepted {
			e.violate("%s has skipped records, and the survey shows no obstacle at %s", a.group, g.At)
		}
	}
}

// followNext reports whether there was a step to take.
func (a *app) followNext() bool {
	g := a.status()
	next := strings.TrimSuffix(*cmp.Or(g.Next, new("")), " "+a.group)
	a.e.note("%s is at %s with %v; next: %s", a.group, g.At, g.BlockedBy, next)
	if rest, ok := strings.CutPrefix(next, "stop all, then "); ok {
		a.stop()
		next = rest
	}
	if text, ok := strings.CutPrefix(next, "wait: a reader counts until "); ok {
		until, err := time.Parse(time.RFC3339, text)
		a.e.must(err)
		time.Sleep(time.Until(until))
		return true
	}
	if strings.HasPrefix(next, "muster offsets reset --topic") && strings.HasSuffix(next, "--to-earliest --execute") {
		a.resetBy(transfer.Reset{Aim: transfer.ToEarliest, Only: selectionsIn(next)})
		return true
	}
	switch next {
	case "":
		return false
	case "wait: it moves by itself":
	case "start at Muster", "roll to Muster", "finish the roll to Muster", "finish the roll back to Muster", "check auto.offset.reset":
		a.deploy(cutover.Muster)
	case "roll to Kafka", "finish the roll to Kafka", "start at Kafka", "stop the consumers at Muster, or those at Kafka":
		a.deploy(cutover.Kafka)
	case "stop the consumers at Kafka":
		a.stopAt(cutover.Kafka)
	case kafkagroup.BothAddresses:
		a.stop()
		a.brokers = "127.0.0.1:1"
		a.deploy(cutover.Muster)
	case cutover.MoveTogether:
		to := cutover.Muster
		if a.pods[cutover.Kafka] != nil {
			to = cutover.Kafka
		}
		a.stop()
		a.only = ""
		a.deploy(to)
	case "muster offsets release":
		a.release()
	case "stop the consumers in ZooKeeper, unless you are rolling back", "stop the consumers in ZooKeeper, or muster cutover return", "stop the reader in ZooKeeper":
		a.stopAt(cutover.ZooKeeper)
	case "restart the daemons with --zookeeper-from":
		a.e.setFlag(true)
	case "muster cutover take", "stop the reader, then muster cutover take":
		a.stopAt(cutover.ZooKeeper)
		a.request(cutover.ActionTake)
	case "muster offsets migrate":
		a.migrate(migrate.Migrate, nil)
	case "muster offsets migrate --force ahead":
		a.migrate(migrate.Migrate, migrate.Force{migrate.ByAhead: true})
	case "muster cutover recommit":
		a.e.note("recommit: %v", cutover.AskCopier(a.e.ctx, a.e.store, "", time.Minute, cutover.ActionRecommit, a.group))
	case "muster cutover verify":
		a.followVerify()
	case "find who commits to Kafka": // it was the group itself
		a.deploy(cutover.Muster)
		a.migrate(migrate.Migrate, migrate.Force{migrate.ByAhead: true})
	default:
		a.e.t.Fatalf("violation: the operator cannot follow %q: %v", next, g.BlockedBy)
	}
	return true
}

// selectionsIn returns the values of --topic in a command.
func selectionsIn(command string) (list []transfer.Selection) {
	for word := range strings.FieldsSeq(command) {
		if topic, numbers, found := strings.Cut(word, ":"); found {
			s := transfer.Selection{Topic: topic}
			for _, digit := range strings.ReplaceAll(numbers, ",", "") {
				s.Numbers = append(s.Numbers, digit-'0')
			}
			list = append(list, s)
		}
	}
	return list
}

// request returns the refusal of a take or a return.
func (a *app) request(action string) string { return a.send(cutover.Request{Action: action}) }

func (a *app) send(r cutover.Request) string {
	e, moves := a.e, []cutover.Move{{Group: a.group}}
	if !e.flag {
		return cutover.NoFlag
	}
	e.must(r.Send(e.ctx, e.store, "", moves, 2*time.Minute, new(atomic.Int64)))
	refusal := *cmp.Or(moves[0].Error, new(""))
	e.note("%s %s: %s, %v", r.Action, a.group, refusal, cutover.AwaitCopies(e.ctx, e.store, "", a.group))
	return refusal
}

func (e *estate) withTool(f func(*groupapi.Client)) {
	tool, err := groupapi.Open(e.options().Dialer, "127.0.0.1:1")
	e.must(err)
	defer tool.Close()
	f(tool)
}

func (a *app) migrate(c migrate.Command, force migrate.Force) {
	a.e.withMigrator(func(m *migrate.Migrator) {
		_, err := m.Run(a.e.ctx, a.group, c, migrate.Options{Force: force, Timeout: 30 * time.Second})
		a.e.note("%v %s: %v", c, a.group, err)
	})
}

func (a *app) release() {
	a.e.withMigrator(func(m *migrate.Migrator) {
		_, err := m.Release(a.e.ctx, a.group, migrate.Options{Timeout: 30 * time.Second})
		a.e.note("release %s: %v", a.group, err)
	})
}

func (e *estate) withMigrator(f func(*migrate.Migrator)) {
	topic, err := migrate.NewCoordinatorWith(e.options().Dialer, "127.0.0.1:1")
	e.must(err)
	defer topic.Close()
	e.withTool(func(tool *groupapi.Client) {
		f(&migrate.Migrator{Store: e.store, Topic: topic, Holder: tool, Logs: tool})
	})
}

// reset stops the group, and has it read all that the logs have.
func (a *app) reset() { a.resetBy(transfer.Reset{Aim: transfer.ToEarliest}) }

func (a *app) resetBy(reset transfer.Reset) {
	e := a.e
	reset.Group = a.group
	a.stop()
	e.withTool(func(tool *groupapi.Client) {
		stores := transfer.Stores{Registry: e.store, Topic: tool}
		plan, _, err := stores.PlanReset(e.ctx, reset, tool)
		if err == nil {
			err = stores.Execute(e.ctx, plan, transfer.Execution{Now: time.Now(), Wait: time.Second})
		}
		if err == nil {
			e.must(cutover.AwaitCopies(e.ctx, e.store, "", a.group))
			e.mu.Lock()
			a.restored = false
			for _, r := range plan.Rows {
				a.next[registry.TopicPartition{Topic: r.Topic, Number: r.Partition}] = *cmp.Or(r.InTopic.After, r.Registry.After)
			}
			e.mu.Unlock()
		}
		e.note("reset %s: %v", a.group, err)
	})
}
