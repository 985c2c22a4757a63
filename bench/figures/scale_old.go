package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	zkConnectionLoss zkError = -4
	zkSessionExpired zkError = -112

	zkPasswordBytes = 16
	zkOwnerInStat   = 44 // where a node's stat has the session that owns the node
)

// An oldFleet is a population of Kafka 0.8's consumers at the ZooKeeper port, in this process.
type oldFleet struct {
	addresses []string
	ctx       context.Context // ends with Kill, or with the first error that a consumer cannot handle
	fail      context.CancelCauseFunc
	running   sync.WaitGroup

	working, lost atomic.Int64
	outages       atomic.Int64 // the calls of excuseSessions
}

func startOldFleet(ctx context.Context, addresses []string, prefix string, n, rate int) *oldFleet {
	f := &oldFleet{addresses: addresses}
	f.ctx, f.fail = context.WithCancelCause(ctx)
	for i := range n {
		f.running.Go(func() {
			var err error = zkSessionExpired
			if rate > 0 && sleep(f.ctx, time.Duration(i)*time.Second/time.Duration(rate)) != nil {
				return
			}
			for errors.Is(err, zkSessionExpired) {
				s := &oldSession{fleet: f, server: i, password: string(make([]byte, zkPasswordBytes))}
				err = s.consume(fmt.Sprint(prefix, i))
			}
			f.fail(err)
		})
	}
	return f
}

func (f *oldFleet) count() fleetCounts {
	return fleetCounts{Owned: fleetPartitions * int(f.working.Load()), Lost: int(f.lost.Load())}
}

func (f *oldFleet) excuseSessions() { f.outages.Add(1) }
func (f *oldFleet) Alive() error    { return context.Cause(f.ctx) }

func (f *oldFleet) Kill() {
	f.fail(nil)
	f.running.Wait()
}

// An oldSession outlives its connections, as that of ZooKeeper's Java client does. It ends only when a
// server says that it has expired.
type oldSession struct {
	fleet    *oldFleet
	conn     zkSession // has no Conn while the session is disconnected
	server   int       // counts through the fleet's addresses
	id       int64
	password string
	outages  int64 // those of the fleet when the session began
	working  int64 // what the session has added to the fleet's count
}

// impatientConn gives each exchange a shorter time than zkSession asks for.
type impatientConn struct {
	net.Conn
	limit time.Duration
}

func (c impatientConn) SetDeadline(time.Time) error {
	return c.Conn.SetDeadline(time.Now().Add(c.limit))
}

// consume claims the partitions, and pings until the session ends.
func (s *oldSession) consume(group string) error {
	defer s.disconnect()
	err := startOldConsumer(s, group, "static", "t", map[string]int{"t": fleetPartitions})
	for err == nil {
		s.setWorking(1)
		if err = sleep(s.fleet.ctx, lease/3); err == nil {
			_, err = retryOld(s, func() ([]byte, error) { return s.conn.do(zkPing) })
		}
	}
	if errors.Is(err, zkSessionExpired) && s.outages == s.fleet.outages.Load() {
		s.fleet.lost.Add(1)
	}
	return err
}

func (s *oldSession) setWorking(n int64) {
	s.fleet.working.Add(n - s.working)
	s.working = n
}

func (s *oldSession) disconnect() {
	s.setWorking(0)
	if s.conn.Conn != nil {
		s.conn.Close()
		s.conn.Conn = nil
	}
}

// connect opens or resumes the session at the next server, with the time limits of the Java client.
func (s *oldSession) connect() error {
	addresses := s.fleet.addresses
	limit := lease / time.Duration(len(addresses))
	s.server++
	nc, err := (&net.Dialer{Timeout: limit}).DialContext(s.fleet.ctx, "tcp", addresses[s.server%len(addresses)])
	if err != nil {
		return err
	}
	s.conn.Conn = impatientConn{nc, lease * 2 / 3}
	reply, err := zkSession{impatientConn{nc, limit}}.exchange(zkFrame(0, int64(0), int(lease.Milliseconds()), s.id, s.password))
	const timeoutAt, idAt, passwordAt = 4, 8, 20
	switch {
	case err != nil:
		return err
	case binary.BigEndian.Uint32(reply[timeoutAt:]) == 0:
		return zkSessionExpired
	case len(reply) < passwordAt+zkPasswordBytes:
		return fmt.Errorf("a handshake of %d bytes", len(reply))
	case s.id == 0:
		s.id = int64(binary.BigEndian.Uint64(reply[idAt:]))
		s.password = string(reply[passwordAt:][:zkPasswordBytes])
		s.outages = s.fleet.outages.Load()
	}
	return nil
}

// retryOld repeats a request on new connections until a server answers it.
func retryOld[T any](s *oldSession, request func() (T, error)) (result T, err error) {
	for err == nil {
		if s.conn.Conn == nil {
			err = s.connect()
		}
		if err == nil {
			result, err = request()
		}
		code, answered := errors.AsType[zkError](err)
		refused := answered && code != zkConnectionLoss
		if err == nil || refused {
			break
		}
		s.disconnect()
		err = sleep(s.fleet.ctx, rand.N(time.Second))
	}
	return result, err
}

func (s *oldSession) children(path string) (int, error) {
	return retryOld(s, func() (int, error) { return s.conn.children(path) })
}

// get sets no watch, because zkSession would take an event for a reply.
func (s *oldSession) get(path string, _ bool) (string, error) {
	return retryOld(s, func() (string, error) { return s.conn.get(path, false) })
}

// create accepts a node that an unanswered try has made, and waits for that of a former session to go.
func (s *oldSession) create(path, data string, flags int) error {
	for {
		_, err := retryOld(s, func() (any, error) { return nil, s.conn.create(path, data, flags) })
		if !errors.Is(err, zkNodeExists) {
			return err
		}
		node, err := retryOld(s, func() ([]byte, error) { return s.conn.do(zkGetData, path, false) })
		if err != nil && !errors.Is(err, zkNoNode) {
			return err
		}
		if stat := len(node) - zkStatBytes; stat >= 0 && int64(binary.BigEndian.Uint64(node[stat+zkOwnerInStat:])) == s.id {
			return nil
		}
		if err := sleep(s.fleet.ctx, lease/3); err != nil {
			return err
		}
	}
}
