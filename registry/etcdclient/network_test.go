package etcdclient

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/isolate"
	"github.com/muster-io/muster/internal/testkit/proxytest"
)

// resolverOf returns a resolver for which every name has the given IPv4 addresses, and counts the questions for those.
func resolverOf(questions *atomic.Int64, ips ...net.IP) *net.Resolver {
	const header, typeA = 12, 1
	answer := func(c net.Conn) {
		defer c.Close()
		var size uint16
		_ = binary.Read(c, binary.BigEndian, &size) // the next read fails too
		query := make([]byte, size)
		if _, err := io.ReadFull(c, query); err != nil || size < header {
			return
		}
		nameEnd := header + strings.IndexByte(string(query[header:]), 0) + 1
		res := append(query[:2:2], 0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0)
		res = append(res, query[header:nameEnd+4]...)
		if query[nameEnd+1] == typeA {
			questions.Add(1)
			res[7] = byte(len(ips))
			for _, ip := range ips {
				res = append(append(res, 0xc0, header, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4), ip.To4()...)
			}
		}
		_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(res))), res...))
	}
	return &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go answer(far)
		return near, nil
	}}
}

func TestDialLooksANameUpOnce(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	live, dead := net.IPv4(127, 0, 0, 1), net.IPv4(127, 0, 0, 2)
	refuseOthers := func(_, address string, _ syscall.RawConn) error {
		if address != l.Addr().String() {
			return syscall.ECONNREFUSED
		}
		return nil
	}
	for _, c := range []struct {
		ips  []net.IP
		want string // in the error; "" for none
	}{
		{nil, "no such host"},
		{[]net.IP{dead, dead}, "connection refused"},
		{[]net.IP{dead, dead, dead, live}, ""},
	} {
		var questions atomic.Int64
		dialer := net.Dialer{Resolver: resolverOf(&questions, c.ips...), Control: refuseOthers}
		socket, err := dialAny(t.Context(), dialer, "etcd.test.:"+port)
		if err == nil {
			socket.Close()
			err = errors.New("")
		}
		if text := err.Error(); (text == "") != (c.want == "") || !strings.Contains(text, c.want) || questions.Load() != 1 {
			t.Errorf("%v: error %q after %d lookups, want %q after one", c.ips, text, questions.Load(), c.want)
		}
	}
}

func TestRefusalByTheDNSServerIsNotBlamedOnEtcd(t *testing.T) {
	t.Parallel()
	down := &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }}
	_, ofDNS := dialAny(t.Context(), net.Dialer{Resolver: down}, "etcd.test.:2379")
	_, ofEtcd := dialAny(t.Context(), net.Dialer{}, strings.TrimPrefix(deadEndpoint(), "http://"))
	if !strings.Contains(ofDNS.Error(), "connection refused") || nothingListens(ofDNS.Error()) || !nothingListens(ofEtcd.Error()) {
		t.Errorf("%q and %q are not told apart", ofDNS, ofEtcd)
	}
}

func TestStoreIgnoresTheProxyOfTheEnvironment(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	proxy := proxytest.Start(t)
	put(t, openAt(t, proxytest.Hide(etcdtest.Start(t, nil))), "/a", "1")
	if n := proxy.Requests.Load(); n > 0 {
		t.Errorf("the proxy has got %d requests", n)
	}
}
