package group

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A classic member hears of a rebalance only in the response to a heartbeat, so the coordinator
// holds that response. The driver keeps the time, and the machine only wakes it. A stable group
// therefore needs no step and no timer for its holds.

const (
	// beatMargin is the expected jitter of a classic member's heartbeats.
	beatMargin = 100 * time.Millisecond
	// streamsProtocol is the assignor of Kafka Streams.
	streamsProtocol = "stream"
)

// Library is a client library whose classic members may be held. It is zero for all others.
type Library struct{ software }

// LibraryOf takes a client's name and version in ApiVersions.
func LibraryOf(name string) Library {
	client := softwareOf(Client{Software: name})
	// Before 3.5, Java's cooperative assignor takes the partitions of a member that has missed a sync.
	if _, version, _ := strings.Cut(name, " "); client == java && !isJava35OrLater(version) {
		return Library{}
	}
	return Library{client}
}

// isJava35OrLater is false for a version that cannot be read, such as the "unknown" of a shaded jar.
func isJava35OrLater(version string) bool {
	first, rest, _ := strings.Cut(version, ".")
	second, _, _ := strings.Cut(rest, ".")
	major, _ := strconv.Atoi(first)
	minor, _ := strconv.Atoi(second)
	if strings.Contains(version, "-ccs") || strings.Contains(version, "-ce") {
		major -= 4 // Confluent's 7.5 is Apache's 3.5
	}
	if major == 3 {
		return minor >= 5
	}
	return major > 3
}

// Beat is a Heartbeat request that may be held.
type Beat struct {
	Request *kmsg.HeartbeatRequest
	Conn    Conn
	Library Library // zero if it must not be held
	Handle  any     // for the driver

	// Hold is set by Machine.Beat. If it is positive, the driver waits for at most that time, or
	// until an Output has the beat in Woken, and then calls EndBeat.
	Hold time.Duration

	noted, ended bool
}

// Beat is like Heartbeat. It also learns the member's interval and connection, and may hold the response.
func (m *Machine) Beat(b *Beat, now time.Time) error {
	err := m.Heartbeat(b.Request, now)
	if b.noted || err != nil && err != kerr.RebalanceInProgress {
		return err
	}
	b.noted = true
	g, at := m.groups[b.Request.Group], m.instant(now)
	c, limit := g.classicContact(b)
	if c.conn == b.Conn.ID && c.generation == b.Request.Generation && c.counted != never {
		gap := time.Duration(at - c.counted)
		c.gaps, c.period = [2]time.Duration{gap, c.gaps[0]}, max(c.period, gap)
	}
	c.generation = b.Request.Generation
	m.noteHeartbeat(c, b.Conn, b.Library.software, at)
	g.takeBeat(c) // the client no longer waits for it
	if err == nil && c.bearsHolds(at) {
		// The interval may follow the hold, and both together use at most half of the timeouts.
		b.Hold = c.vary(min(c.holdFor(b.Library.software), limit/2-c.gaps[0], m.cfg.Consumer.HeartbeatHold, maxHold))
	}
	if b.Hold > 0 {
		c.beat = b
		g.beats++
	}
	return err
}

// classicContact returns the contact of the member that has sent b, and the shorter of its
// timeouts, or zero if it must not be held.
func (g *group) classicContact(b *Beat) (c *contact, timeout time.Duration) {
	// Java waits for open requests when it closes. Only LeaveGroup is sure to end the hold then.
	stays := b.Request.InstanceID != nil || g.protocol == streamsProtocol
	if g.consumer != nil {
		mb := g.consumer.member(b.Request.MemberID)
		c, timeout = &mb.contact, millis(min(mb.classic.SessionTimeoutMs, mb.rebalanceMs))
	} else {
		mb := g.member(b.Request.MemberID)
		if mb.contact == nil {
			mb.contact = &contact{}
		}
		c, timeout = mb.contact, millis(min(mb.sessionMs, mb.rebalanceMs))
		if c.generation != b.Request.Generation {
			c.givesBack = g.holding(mb).mustGiveBack() // franz-go cannot join during a heartbeat
		}
	}
	if c.givesBack || g.protocolType != ConsumerType || g.state == CompletingRebalance || stays && b.Library.software == java {
		return c, 0
	}
	return c, timeout
}

// holdFor returns the hold that suits a library.
func (c *contact) holdFor(client software) time.Duration {
	switch {
	case c.period == 0:
	case client == java: // its next heartbeat does not wait, and ends the hold
		return c.gaps[0] + 2*beatMargin
	case client == librdkafka && c.gaps[1] == 0: // it skips a heartbeat while one is open
		return c.gaps[0] - beatMargin
	case client == librdkafka:
		return slices.Min(c.gaps[:]) - beatMargin
	case client == franzGo: // it pauses after the response, however late that comes
		return 2 * c.period
	}
	return 0
}

// EndBeat ends a hold, and returns the heartbeat's result. It has no output and may be repeated.
func (m *Machine) EndBeat(b *Beat, end HoldEnd, now time.Time) error {
	req, at := b.Request, m.instant(now)
	g := m.groups[req.Group]
	c, err := g.recheck(req)
	if c == nil || b.ended {
		return err
	}
	b.ended = true
	if c.beat == b {
		g.takeBeat(c)
	}
	c.noteEnd(end, at)
	if client := b.Library.software; end != HoldAbandoned && client != java {
		// These give up their partitions a session after the latest response. They must not outlast ours.
		g.renew(req.MemberID, at)
		if client == franzGo {
			c.counted = at
		}
	}
	return err
}

// renew starts a classic member's session again, without a sign of life.
func (g *group) renew(id string, at instant) {
	if g.consumer == nil {
		mb := g.member(id)
		mb.expires = at + instant(millis(mb.sessionMs))
	} else if mb := g.consumer.member(id); mb.classic != nil {
		mb.expires = at + instant(millis(mb.classic.SessionTimeoutMs))
	}
}

// recheck returns the news for a heartbeat that was accepted earlier, and its member's contact, if
// any. A member that has joined meanwhile needs no news. g may be nil.
func (g *group) recheck(req *kmsg.HeartbeatRequest) (c *contact, news error) {
	var rejoin bool
	if g != nil && g.consumer != nil {
		mb, err := g.consumer.identify(req.MemberID, req.InstanceID)
		if err != nil {
			return nil, err
		}
		c, rejoin = &mb.contact, mb.classic != nil && mb.epoch == req.Generation && !mb.syncing && g.mustRejoin(mb)
	} else {
		mb, err := g.identify(req.MemberID, req.InstanceID)
		if err != nil {
			return nil, err
		}
		c, rejoin = mb.contact, g.state == PreparingRebalance && mb.join == nil
	}
	if rejoin {
		return c, kerr.RebalanceInProgress
	}
	return c, nil
}

// takeBeat returns a member's held heartbeat, or nil. c may be nil.
func (g *group) takeBeat(c *contact) (b *Beat) {
	if c != nil && c.beat != nil {
		b, c.beat = c.beat, nil
		g.beats--
	}
	return b
}

// wakeBeat has the driver end a member's hold, if it has one. c may be nil.
func (s *step) wakeBeat(c *contact) {
	if b := s.g.takeBeat(c); b != nil {
		s.out.Woken = append(s.out.Woken, b)
	}
}

// wakeBeats ends the holds of the members that are to join again.
func (s *step) wakeBeats() {
	switch g := s.g; {
	case g.beats == 0:
	// Unmix starts another rebalance. A member that joined now would hear of it only after its interval.
	case g.mixed != nil && g.mixed.ending:
	case g.consumer != nil && g.consumer.behind > 0:
		for _, mb := range g.consumer.members {
			if mb.beat != nil && g.mustRejoin(mb) {
				s.wakeBeat(&mb.contact)
			}
		}
	// An eager member reads nothing from its join until the last member's. Telling it while another
	// cannot be told would only lengthen its pause.
	case g.state == PreparingRebalance && (g.protocol == cooperativeSticky || int(g.joined+g.beats) >= len(g.members)):
		for _, mb := range g.members {
			s.wakeBeat(mb.contact)
		}
	}
}
