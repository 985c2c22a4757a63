package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// load is what commits offsets: a number of connections, each of which has one commit under
// way and sends the next when that was acknowledged. Frames are made once, and then only
// their numbers change; one thread serves all sockets by epoll. So it leaves the
// processors to the server that it shares them with.
type load struct {
	address     string   // host:port
	addresses   []string // by group, in place of address
	version     int16    // of OffsetCommit, 0 to 2
	topic       string
	connections int
	groups      int // connection n commits for group n modulo groups
	partitions  int // of one commit
	of          int // partitions that the topic has
	prefix      string
	members     []*member // by group; nil commits without members
	zookeeper   int32     // zkSetData or zkGetData, in place of OffsetCommit
	produce     bool      // Produce of one record, in place of OffsetCommit
}

// loaded is what came of a load.
type loaded struct {
	commits  int
	took     time.Duration
	p50, p99 time.Duration
}

func (l loaded) rate() float64 { return float64(l.commits) / l.took.Seconds() }

// loadConn is one connection and its frame.
type loadConn struct {
	fd      int
	frame   []byte
	offsets []int  // where the frame has offsets
	digits  []byte // the part of the frame that has an offset as text
	codes   []int  // where the answer has error codes
	answer  []byte
	got     int
	sent    time.Time
	next    int64
}

func (l *load) group(n int) string {
	if l.members != nil {
		return l.members[n].group
	}
	return fmt.Sprintf("%s-%d", l.prefix, n)
}

// request makes the frame of a commit by a member.
func (l *load) request(c *loadConn, m *member, first int) {
	b := make([]byte, 4, 4096)
	text := func(s string) { b = append(binary.BigEndian.AppendUint16(b, uint16(len(s))), s...) }
	b = binary.BigEndian.AppendUint16(b, 8)
	b = binary.BigEndian.AppendUint16(b, uint16(l.version))
	b = append(b, 0, 0, 0, 1) // correlation id
	text("figures")
	text(m.group)
	if l.version >= 1 {
		b = binary.BigEndian.AppendUint32(b, uint32(m.generation))
		text(m.id)
	}
	if l.version >= 2 {
		b = binary.BigEndian.AppendUint64(b, 1<<64-1) // retention: the server's
	}
	b = append(b, 0, 0, 0, 1)
	text(l.topic)
	b = binary.BigEndian.AppendUint32(b, uint32(l.partitions))
	// An answer is: size, correlation id, one topic, its name, partitions.
	at := 4 + 4 + 4 + 2 + len(l.topic) + 4
	for i := range l.partitions {
		b = binary.BigEndian.AppendUint32(b, uint32((first+i)%l.of))
		c.offsets = append(c.offsets, len(b))
		b = binary.BigEndian.AppendUint64(b, 0)
		if l.version == 1 {
			b = binary.BigEndian.AppendUint64(b, 1<<64-1) // timestamp: the server's
		}
		text("")
		c.codes = append(c.codes, at+4)
		at += 4 + 2
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	c.frame, c.answer = b, make([]byte, at)
}

// produceRequest makes the frame of a Produce with acks=1 and one record of 100 bytes.
func (l *load) produceRequest(c *loadConn, n int) {
	record := kmsg.Record{Value: make([]byte, 100)}
	record.Length = int32(len(record.AppendTo(nil)) - 1) // a length of 0 takes a byte
	now := time.Now().UnixMilli()
	batch := kmsg.RecordBatch{Magic: 2, FirstTimestamp: now, MaxTimestamp: now, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
		NumRecords: 1, Records: record.AppendTo(nil)}
	const beforeLength, beforeChecksum = 12, 21
	encoded := batch.AppendTo(nil)
	batch.Length, batch.CRC = int32(len(encoded)-beforeLength), int32(crc32.Checksum(encoded[beforeChecksum:], crc32.MakeTable(crc32.Castagnoli)))
	c.frame = appendFrame(nil, &kmsg.ProduceRequest{Version: 3, Acks: 1, TimeoutMillis: int32(loadStall.Milliseconds()),
		Topics: []kmsg.ProduceRequestTopic{{Topic: l.topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: int32(n % l.of), Records: batch.AppendTo(nil)}}}}})
	// The answer is that of a commit, followed by offset, timestamp and throttle time.
	at := 4 + 4 + 4 + 2 + len(l.topic) + 4 + 4
	c.codes, c.answer = []int{at}, make([]byte, at+2+8+8+4)
}

// send sends the next commit. Frames are smaller than a socket's buffer, which is
// empty: the one before was answered.
func (c *loadConn) send(now time.Time) error {
	c.next++
	for _, at := range c.offsets {
		binary.BigEndian.PutUint64(c.frame[at:], uint64(c.next))
	}
	for i, n := len(c.digits)-1, c.next; n > 0 && i >= 0; i, n = i-1, n/10 {
		c.digits[i] = '0' + byte(n%10)
	}
	c.sent, c.got = now, 0
	n, err := syscall.Write(c.fd, c.frame)
	if err == nil && n < len(c.frame) {
		err = fmt.Errorf("%d of %d bytes went out", n, len(c.frame))
	}
	return err
}

// receive reads what is there; true once the answer is whole.
func (c *loadConn) receive() (bool, error) {
	n, err := syscall.Read(c.fd, c.answer[c.got:])
	switch {
	case err == syscall.EAGAIN || err == syscall.EINTR:
		return false, nil
	case err != nil:
		return false, err
	case n == 0:
		return false, errors.New("the server has closed the connection")
	}
	if c.got += n; c.got < 4 {
		return false, nil
	}
	if size := int(binary.BigEndian.Uint32(c.answer)); size != len(c.answer)-4 {
		return false, fmt.Errorf("an answer of %d bytes in place of %d", size, len(c.answer)-4)
	}
	return c.got == len(c.answer), nil
}

// code is the first error code of the answer.
func (c *loadConn) code() int16 {
	for _, at := range c.codes {
		if code := int16(binary.BigEndian.Uint16(c.answer[at:])); code != 0 {
			return code
		}
	}
	return 0
}

// dial opens connection n and prepares its frame.
func (l *load) dial(n int) (*loadConn, error) {
	address := l.address
	if l.addresses != nil {
		address = l.addresses[n%l.groups]
	}
	nc, err := net.DialTimeout("tcp", address, loadStall)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	c := &loadConn{}
	switch {
	case l.zookeeper != 0:
		err = l.zooKeeperRequest(c, nc, n)
	case l.produce:
		l.produceRequest(c, n)
	case l.members != nil:
		l.request(c, l.members[n%l.groups], n)
	default:
		l.request(c, &member{group: l.group(n % l.groups), generation: -1}, n)
	}
	if err != nil {
		return nil, err
	}
	// The copy of the socket is unknown to Go's poller, and does not block either.
	raw, err := nc.(*net.TCPConn).SyscallConn()
	if err != nil {
		return nil, err
	}
	var dupErr error
	err = raw.Control(func(fd uintptr) { c.fd, dupErr = syscall.Dup(int(fd)) })
	return c, errors.Join(err, dupErr)
}

// run commits for a time; with a limit above 0 it ends after that many commits instead.
// Every commit must be stored: an error code is an error.
func (l *load) run(long time.Duration, limit int) (result loaded, err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	poll, err := syscall.EpollCreate1(syscall.EPOLL_CLOEXEC)
	if err != nil {
		return result, fmt.Errorf("epoll: %w", err)
	}
	conns := make([]*loadConn, 0, l.connections)
	defer func() {
		for _, c := range conns {
			err = errors.Join(err, syscall.Close(c.fd))
		}
		err = errors.Join(err, syscall.Close(poll))
	}()
	for n := range l.connections {
		c, err := l.dial(n)
		if err != nil {
			return result, err
		}
		conns = append(conns, c)
		if err := syscall.EpollCtl(poll, syscall.EPOLL_CTL_ADD, c.fd, &syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(n)}); err != nil {
			return result, fmt.Errorf("epoll: %w", err)
		}
	}
	return l.exchange(poll, conns, long, limit)
}

// loadStall is how long nothing may be answered.
const loadStall = 30 * time.Second

func (l *load) exchange(poll int, conns []*loadConn, long time.Duration, limit int) (result loaded, err error) {
	began := time.Now()
	for _, c := range conns {
		if err := c.send(time.Now()); err != nil {
			return result, err
		}
	}
	latencies := make([]time.Duration, 0, 1<<20)
	events := make([]syscall.EpollEvent, len(conns))
	for under := len(conns); under > 0; {
		n, err := syscall.EpollWait(poll, events, int(loadStall.Milliseconds()))
		switch {
		case err == syscall.EINTR:
			continue
		case err != nil:
			return result, fmt.Errorf("epoll: %w", err)
		case n == 0:
			return result, fmt.Errorf("%s answers nothing for %s", l.address, loadStall)
		}
		now := time.Now()
		for _, e := range events[:n] {
			c := conns[e.Fd]
			whole, err := c.receive()
			if err != nil {
				return result, fmt.Errorf("commit to %s: %w", l.address, err)
			}
			if !whole {
				continue
			}
			if code := c.code(); code != 0 {
				return result, &refusedError{address: l.address, code: code}
			}
			latencies = append(latencies, now.Sub(c.sent))
			if limit > 0 && len(latencies)+under > limit || limit == 0 && now.Sub(began) > long {
				under--
				continue
			}
			if err := c.send(time.Now()); err != nil {
				return result, err
			}
		}
	}
	result.commits, result.took = len(latencies), time.Since(began)
	slices.Sort(latencies)
	result.p50, result.p99 = latencies[len(latencies)/2], latencies[len(latencies)*99/100]
	return result, nil
}

// refusedError is a commit that was not stored.
type refusedError struct {
	address string
	code    int16
}

func (e *refusedError) Error() string {
	return fmt.Sprintf("commit to %s: error code %d", e.address, e.code)
}

// ask sends one request of the first versions and returns the answer after the correlation id.
func ask(address string, key, version int16, body []byte) ([]byte, error) {
	nc, err := net.DialTimeout("tcp", address, loadStall)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	if err := nc.SetDeadline(time.Now().Add(loadStall)); err != nil {
		return nil, err
	}
	b := make([]byte, 4, 64+len(body))
	b = binary.BigEndian.AppendUint16(b, uint16(key))
	b = binary.BigEndian.AppendUint16(b, uint16(version))
	b = append(b, 0, 0, 0, 1, 0, 0) // correlation id, an empty client id
	b = append(b, body...)
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	if _, err := nc.Write(b); err != nil {
		return nil, err
	}
	return readAnswer(nc)
}

// text is a string as these requests have it.
func text(s string) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(s))), s...)
}
