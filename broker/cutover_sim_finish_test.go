//go:build integration

package broker

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/registry"
)

// This file has the end of a simulated cut-over: verify, accept, finish, and the life after Muster.

func (a *app) verifyMoves() []survey.Move {
	o := a.e.options()
	o.Groups = []string{a.group}
	r, err := survey.RunFresh(a.e.ctx, o)
	a.e.must(err)
	for _, m := range r.Groups[0].Moves {
		a.e.note("verify %s: %s; fails: %v", a.group, m.Summary(), m.Fails)
	}
	return r.Groups[0].Moves
}

func (a *app) verifyFails() bool {
	return slices.ContainsFunc(a.verifyMoves(), func(m survey.Move) bool { return m.Fails })
}

func (e *estate) accept(group, finding string, items ...string) error {
	o := e.options()
	if group != "" {
		o.Groups = []string{group}
	}
	_, err := survey.Accept(e.ctx, o, survey.Decision{Finding: finding, Items: items, By: "operator"})
	e.note("accept %s %s %v: %v", group, finding, items, err)
	e.accepted = e.accepted || finding != cutover.FormerTopic
	return err
}

// followVerify ends the first finding of verify as that command advises. A group whose consumers have always
// had their offsets must need no more than the operator's word about its former topic.
func (a *app) followVerify() {
	e, moves := a.e, a.verifyMoves()
	i := slices.IndexFunc(moves, func(m survey.Move) bool { return m.Fails })
	if i < 0 {
		return
	}
	if slices.ContainsFunc(moves[i].Ranges, func(r cutover.Range) bool { return r.Topic == formerLog.Topic }) {
		e.must(e.accept(a.group, cutover.FormerTopic, formerLog.Topic))
		return
	}
	if !a.mayHaveLost() {
		e.violate("%s has lost nothing, and verify fails: %s", a.group, moves[i].Summary())
	}
	words := strings.Fields(survey.AcceptCommand(a.group, moves[i], true))
	e.must(e.accept(a.group, words[slices.Index(words, "--finding")+1]))
}

// mayHaveLost reports whether a consumer has ever started without its offset, or the registry has lost what shows that it had one.
func (a *app) mayHaveLost() bool {
	a.e.mu.Lock()
	defer a.e.mu.Unlock()
	return a.unprotected || a.offsetless || a.overtaken || a.uncopied || a.e.restored || slices.ContainsFunc(estateLogs, func(p registry.TopicPartition) bool { return a.expired[p] })
}

func (e *estate) finish() *survey.Ending {
	if e.acceptsRetention && !e.longRetention.Load() {
		e.must(e.accept("", cutover.ShortRetention))
	}
	ending, err := survey.Finish(e.ctx, e.options(), nil)
	e.must(err)
	e.note("finish: %v", ending.Reasons)
	return ending
}

// cureRetention takes one of the cures that a reason of finish names, if the reason is about Kafka's retention.
func (e *estate) cureRetention(reason string) {
	switch choice := e.random.IntN(5); {
	case !strings.Contains(reason, "offsets.retention.minutes"), e.longRetention.Load():
	case choice == 0:
		e.must(e.accept("", cutover.ShortRetention))
	case choice <= 3 && strings.Contains(reason, "recommit --expire"):
		for _, a := range e.apps {
			if strings.Contains(reason, a.group) {
				a.expire()
			}
		}
	default:
		e.raiseRetention()
	}
}

// expire is muster cutover recommit --expire.
func (a *app) expire() {
	a.stop()
	a.e.mu.Lock()
	a.expires = true
	a.e.mu.Unlock()
	a.e.note("recommit --expire %s: %v", a.group, cutover.AskCopier(a.e.ctx, a.e.store, "", time.Minute, cutover.ActionExpire, a.group))
}

// finishByNext also switches Muster off, and starts all groups at Kafka much later.
func (e *estate) finishByNext() {
	for round := 0; !e.t.Failed(); round++ {
		ending := e.finish()
		if ending.Finished {
			break
		}
		if round == 10 {
			e.t.Fatalf("violation: following NEXT does not end: %v", ending.Reasons)
		}
		if strings.Contains(fmt.Sprint(ending.Reasons), cutover.OldClientFinding) {
			_, err := survey.AcceptClients(e.ctx, e.store, "", nil, survey.Decision{Finding: cutover.OldClientFinding, By: "operator"})
			e.must(err)
		}
		if len(ending.Reasons) == 1 || round > 2 {
			for _, reason := range ending.Reasons {
				e.cureRetention(reason)
			}
		}
		for _, a := range e.apps {
			a.followNext()
			e.checkStatus()
		}
	}
	if e.t.Failed() {
		return
	}
	e.killAll()
	if !e.accepted {
		e.liveWithoutMuster()
	}
	e.pause()
	for _, a := range e.apps {
		a.job = false
		a.deploy(cutover.Kafka)
		e.await(a.group+" reads at Kafka", a.reads)
	}
}

// liveWithoutMuster rests, resets and restarts the groups at Kafka, for less than a year.
func (e *estate) liveWithoutMuster() {
	e.mu.Lock()
	e.afterMuster = true
	e.mu.Unlock()
	for range 4 {
		for _, a := range e.apps {
			a.stop()
			e.await("the last hold has ended", func() bool { g := e.kafka.GroupInfo(a.group); return g == nil || len(g.Members) == 0 })
		}
		e.rest([]time.Duration{retention / 2, time.Hour, 30 * day, 90 * day}[e.random.IntN(4)])
		for _, a := range e.apps {
			if e.random.IntN(2) == 0 {
				a.rewindAtKafka()
			}
		}
		time.Sleep(10 * time.Second) // Kafka's next sweep comes
		for _, a := range e.apps {
			if e.random.IntN(3) > 0 {
				a.deploy(cutover.Kafka)
			}
		}
	}
}

// rest lets time pass for Kafka's offsets alone.
func (e *estate) rest(d time.Duration) {
	e.note("rest for %s", d)
	e.mu.Lock()
	e.rests = append(e.rests, rest{time.Now(), d})
	e.mu.Unlock()
	time.Sleep(6 * time.Second)
}

// rewindAtKafka sets the stopped group back to the starts of the logs, as Kafka's own tool does.
func (a *app) rewindAtKafka() {
	e := a.e
	e.note("%s is rewound at Kafka", a.group)
	for _, p := range estateLogs {
		start := e.kafka.PartitionInfo(p.Topic, p.Number).LogStartOffset
		resp, err := e.direct.Request(e.ctx, kafkaCommit(a.group, "", -1, p, start))
		e.must(err)
		e.want("the error of a reset at Kafka", resp.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode, int16(0))
		e.mu.Lock()
		a.next[p] = start
		a.expired[p] = a.expired[p] && !e.afterMuster
		e.mu.Unlock()
	}
}

// rollBackBadRelease runs the group at Kafka, rewinds it there, and starts it at Muster at once.
func (a *app) rollBackBadRelease() {
	if !a.isHere() {
		return
	}
	a.deploy(cutover.Kafka)
	a.stop()
	if g := a.e.kafka.GroupInfo(a.group); g != nil && len(g.Members) == 0 && a.status().At == survey.AtKafka {
		a.rewindAtKafka()
		a.deploy(cutover.Muster)
	}
}

func (e *estate) wantFinish(finished bool, says string) *survey.Ending {
	e.t.Helper()
	ending := e.finish()
	if text := fmt.Sprint(ending.Reasons, ending.Warnings, ending.Unseen); ending.Finished != finished || !strings.Contains(text, says) {
		e.t.Fatalf("violation: finish says %v: %s; want %v and %q", ending.Finished, text, finished, says)
	}
	return ending
}
