package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"
)

// Requests, flags and errors of ZooKeeper's protocol.
const (
	zkCreate       = 1
	zkDelete       = 2
	zkGetData      = 4
	zkSetData      = 5
	zkGetChildren  = 8
	zkPing         = 11
	zkCloseSession = -11

	zkPersistent, zkEphemeral = 0, 1

	zkNoNode     zkError = -101
	zkNodeExists zkError = -110

	zkHeaderBytes = 16 // of a reply: xid, zxid, error
	zkStatBytes   = 68
)

type zkError int32

func (e zkError) Error() string { return fmt.Sprintf("ZooKeeper error %d", int32(e)) }

// A zkSession sends one request at a time. It has the default timeout of Kafka's consumers.
type zkSession struct{ net.Conn }

// zkFrame encodes fields of type int32, int64, bool and string. An int counts as int32.
func zkFrame(fields ...any) []byte {
	b := make([]byte, 4, 128)
	for _, field := range fields {
		switch v := field.(type) {
		case int:
			b = binary.BigEndian.AppendUint32(b, uint32(v))
		case string:
			b = append(binary.BigEndian.AppendUint32(b, uint32(len(v))), v...)
		default:
			b, _ = binary.Append(b, binary.BigEndian, v) // the other types have a fixed size
		}
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	return b
}

func dialZooKeeper(address string) (zkSession, error) {
	nc, err := net.DialTimeout("tcp", address, loadStall)
	if err != nil {
		return zkSession{}, err
	}
	z := zkSession{nc}
	if err := z.connect(); err != nil {
		nc.Close()
		return z, err
	}
	return z, nil
}

func (z zkSession) connect() error {
	if _, err := z.exchange(zkFrame(0, int64(0), int(lease.Milliseconds()), int64(0), string(make([]byte, 16)))); err != nil {
		return fmt.Errorf("open a session at %s: %w", z.RemoteAddr(), err)
	}
	return nil
}

// close ends the session, so that its expiry does not fall into a later run.
func (z zkSession) close() {
	_, _ = z.do(zkCloseSession) // otherwise it expires
	z.Close()
}

func (z zkSession) exchange(frame []byte) ([]byte, error) {
	if err := z.SetDeadline(time.Now().Add(loadStall)); err != nil {
		return nil, err
	}
	if _, err := z.Write(frame); err != nil {
		return nil, err
	}
	return z.receive()
}

// receive returns the next frame without its length.
func (z zkSession) receive() ([]byte, error) {
	var size uint32
	if err := binary.Read(z, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	if size < zkHeaderBytes || size > 1<<20 {
		return nil, fmt.Errorf("a reply of %d bytes", size)
	}
	b := make([]byte, size)
	_, err := io.ReadFull(z, b)
	return b, err
}

// do returns the body of the reply to a request.
func (z zkSession) do(op int, fields ...any) ([]byte, error) {
	xid := 1
	if op == zkPing {
		xid = -2
	}
	reply, err := z.exchange(zkFrame(append([]any{xid, op}, fields...)...))
	if err != nil {
		return nil, err
	}
	if code := zkError(binary.BigEndian.Uint32(reply[zkHeaderBytes-4:])); code != 0 {
		return nil, code
	}
	return reply[zkHeaderBytes:], nil
}

// create creates a node and its missing ancestors.
func (z zkSession) create(path, data string, flags int) error {
	_, err := z.do(zkCreate, path, data, 1, 31, "world", "anyone", flags)
	if parent := path[:strings.LastIndexByte(path, '/')]; err == zkNoNode && parent != "" {
		if err = z.create(parent, "", zkPersistent); err == nil || errors.Is(err, zkNodeExists) {
			return z.create(path, data, flags)
		}
	}
	if err != nil {
		return fmt.Errorf("create %s: %w", path, err)
	}
	return nil
}

func (z zkSession) get(path string, watch bool) (string, error) {
	b, err := z.do(zkGetData, path, watch)
	if err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	if len(b) < 4+zkStatBytes {
		return "", fmt.Errorf("read %s: a reply of %d bytes", path, len(b))
	}
	return string(b[4 : len(b)-zkStatBytes]), nil
}

// zooKeeperRequest makes connection n the member of a new group that owns one partition,
// and prepares the frame that writes or reads its offset.
func (l *load) zooKeeperRequest(c *loadConn, nc net.Conn, n int) error {
	const first = "1000000000" // all offsets have ten digits, so the frames keep their size
	z, group := zkSession{nc}, "/consumers/"+l.group(n)
	partition := fmt.Sprintf("/%s/%d", l.topic, n%l.of)
	if err := z.connect(); err != nil {
		return err
	}
	registration := fmt.Sprintf(`{"version":1,"subscription":{%q:1},"pattern":"static","timestamp":"0"}`, l.topic)
	if err := errors.Join(z.create(group+"/ids/a", registration, zkEphemeral), z.create(group+"/owners"+partition, "a-0", zkEphemeral),
		z.create(group+"/offsets"+partition, first, zkPersistent)); err != nil {
		return err
	}
	size := 4 + zkHeaderBytes + zkStatBytes
	if l.zookeeper == zkGetData {
		c.frame = zkFrame(1, zkGetData, group+"/offsets"+partition, false)
		size += 4 + len(first)
	} else {
		c.frame = zkFrame(1, zkSetData, group+"/offsets"+partition, first, -1)
		c.digits = c.frame[len(c.frame)-4-len(first) : len(c.frame)-4]
	}
	c.answer, c.codes = make([]byte, size), []int{4 + zkHeaderBytes - 2}
	return nil
}
