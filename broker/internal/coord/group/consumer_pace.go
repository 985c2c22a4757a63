package group

import (
	"cmp"
	"hash/crc32"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// A member learns of a change only in the response to a heartbeat. This file shortens that wait:
// it chooses each member's next interval, and holds heartbeats until there is news.

const (
	// intervalPerMember limits a moving group to about 1,000 heartbeats a second.
	intervalPerMember = time.Millisecond
	// stallDivisor lengthens the short interval to that fraction of the time without progress.
	stallDivisor = 8
	// spreadFrom is the size from which a group's heartbeats are spread over the interval.
	spreadFrom = 10
	// librdkafkaInterval is the shortest that does not make a busy disk cost connections.
	librdkafkaInterval = 500 * time.Millisecond

	// maxHold is below the 10 s for which franz-go waits for a response.
	maxHold = 8 * time.Second
	// holdMargin is the time that a response gets to reach a client before its interval ends.
	holdMargin = 200 * time.Millisecond
	// holdPeriod is the longest interval of a client that holds must stay within. Each of its
	// commits ends a hold, and it hears nothing for the rest of the interval.
	holdPeriod = time.Second
	// holdPause is the interval between holds if there is no rebalance heartbeat interval.
	holdPause = 100 * time.Millisecond
)

// software is a client library. The libraries treat the heartbeat interval differently.
type software uint8

const (
	otherSoftware software = iota
	// franzGo waits for the interval after each response, and cannot get news meanwhile.
	franzGo
	// java counts the interval from the request, and spins if the response takes longer.
	java
	// librdkafka counts like java, and reconnects if the response takes longer.
	librdkafka
)

func softwareOf(client Client) software {
	switch name := client.Software; {
	case strings.HasPrefix(name, "kgo "):
		return franzGo
	case strings.HasPrefix(name, "apache-kafka-java "):
		return java
	case strings.HasPrefix(name, "confluent-kafka"), strings.Contains(name, "rdkafka"):
		return librdkafka
	}
	return otherSoftware
}

func (s software) countsFromRequest() bool { return s == java || s == librdkafka }

// timesOutAtInterval includes unknown clients, which may be librdkafka under another name.
func (s software) timesOutAtInterval() bool { return s == librdkafka || s == otherSoftware }

// pace is the timing of a member's heartbeats. It is not in the log.
type pace struct {
	software software
	hurried  bool          // it was last told the interval of a moving group
	woken    bool          // it is in consumerGroup.woken
	gathers  bool          // the held heartbeat is its join
	interval time.Duration // that it was last told
	held     *Call
	holdEnds instant
	ackDue   instant // for the report of its latest partitions; never once it has come
}

// nextInterval chooses the interval that a member is told now.
func (s *step) nextInterval(mb *consumer) time.Duration {
	c, cfg, long := s.g.consumer, &s.cfg.Consumer, s.settings().HeartbeatInterval
	if s.isMixed() || s.env.MayMix != nil && s.env.MayMix(s.g.name) {
		long = min(long, mixedInterval)
	}
	short := s.shortInterval(len(c.members))
	if mb.software == librdkafka {
		short = max(short, librdkafkaInterval)
	}
	if mb.distant { // its heartbeats time out after one interval
		short = max(short, 2*mb.roundTrip)
	}
	holds := cfg.HeartbeatHold > 0 && mb.bearsHolds(s.now)
	if holds && mb.software.countsFromRequest() {
		long = min(long, max(holdPeriod, short))
	}
	wasHurried := mb.hurried
	mb.interval, mb.hurried = long, false
	switch {
	case short >= long:
	case holds && mb.software == franzGo && mb.state != grouprecord.Unrevoked:
		mb.interval = short // it is to spend its time in holds
	case cfg.RebalanceHeartbeatInterval == 0:
	case s.g.consumerState().moving() || c.unresolved():
		mb.interval, mb.hurried = min(max(short, s.stallInterval()), long), true
	case wasHurried && len(c.members) >= spreadFrom:
		// A rebalance has put the members in step. Spread out, one of them hears of the next soon.
		mb.interval = short + time.Duration(float64(long-short)*float64(crc32.ChecksumIEEE([]byte(mb.id)))/(1<<32))
	}
	return mb.interval
}

// shortInterval is that of a moving group with so many members.
func (m *Machine) shortInterval(members int) time.Duration {
	return max(cmp.Or(m.cfg.Consumer.RebalanceHeartbeatInterval, holdPause), time.Duration(members)*intervalPerMember)
}

func (s *step) stallInterval() time.Duration {
	return time.Duration(s.now-s.g.targeted().progress) / stallDivisor
}

// hold parks a heartbeat that has no news, and reports whether it did.
func (s *step) hold(mb *consumer, call *Call) bool {
	limit := s.cfg.Consumer.HeartbeatHold
	if mb.software != franzGo { // an unknown client may be librdkafka under another name
		limit = min(limit, mb.interval-holdMargin)
	}
	// The session must outlast the hold and the interval after it.
	set := s.settings()
	limit = mb.vary(min(limit, maxHold, set.HeartbeatInterval, (set.SessionTimeout-set.HeartbeatInterval)/2))
	// A member cannot report that it has given partitions back while a heartbeat is under way.
	if limit <= 0 || !mb.bearsHolds(s.now) || mb.state == grouprecord.Unrevoked {
		return false
	}
	mb.held, mb.holdEnds = call, s.after(limit)
	s.g.consumer.holds++
	return true
}

// holdNewcomer parks the join of a librdkafka member until the others have given its partitions
// back, and reports whether it did. It would ask again only after librdkafkaInterval.
func (s *step) holdNewcomer(mb *consumer, call *Call) bool {
	c := s.g.consumer
	if mb.software != librdkafka || c.holds == 0 || mb.state != grouprecord.Unreleased || len(mb.assigned) > 0 {
		return false
	}
	mb.interval = librdkafkaInterval
	mb.gathers = s.hold(mb, call)
	return mb.gathers
}

// takeHeld returns a member's held heartbeat, or nil, and leaves the answer to the caller.
func (c *consumerGroup) takeHeld(mb *consumer) *Call {
	call := mb.held
	if call != nil {
		mb.held, mb.gathers = nil, false
		c.holds--
	}
	return call
}

// endHold answers a member's held heartbeat, if it has one.
func (s *step) endHold(mb *consumer) {
	if call := s.g.consumer.takeHeld(mb); call != nil {
		s.respond(mb, call)
	}
}

// refuseHeld answers the held heartbeat of a member that is removed.
func (s *step) refuseHeld(mb *consumer) {
	if call := s.g.consumer.takeHeld(mb); call != nil {
		s.answer(call, HeartbeatError(refusal(kerr.UnknownMemberID, "member %q was removed from the group", mb.id)))
	}
}

// EndHold answers the heartbeat h if it is being held.
func (m *Machine) EndHold(h *ConsumerHeartbeat, end HoldEnd, now time.Time) Output {
	s := m.begin(h.group, now)
	if s.g != nil && s.g.consumer != nil {
		if mb := s.g.consumer.member(h.member); mb != nil && mb.held == h.call {
			mb.noteEnd(end, s.now)
			s.endHold(mb)
		}
	}
	return s.finish()
}

// wake has wakeHeld look for news for a member, if its heartbeat is held.
func (c *consumerGroup) wake(mb *consumer) {
	if mb.held != nil && !mb.woken {
		mb.woken, c.woken = true, append(c.woken, mb)
	}
}

// wakeHeld answers the held heartbeats that have news.
func (s *step) wakeHeld() {
	c := s.g.consumer
	var news []*consumer
	for _, mb := range c.woken { // this releases no partitions, and so wakes nobody else
		mb.woken = false
		if mb.held == nil {
			continue
		}
		epoch, resend := mb.epoch, mb.resend
		mb.resend = false
		s.reconcile(mb, epoch, nil)
		waits := mb.gathers && mb.state == grouprecord.Unreleased && epoch == c.targetEpoch
		if !waits && (mb.gathers || mb.resend || mb.epoch != epoch) {
			news = append(news, mb)
		}
		mb.resend = mb.resend || resend
	}
	c.woken = nil
	for _, mb := range news { // afterwards, because the intervals depend on all of them
		s.endHold(mb)
	}
}
