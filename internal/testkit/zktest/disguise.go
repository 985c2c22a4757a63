package zktest

import (
	"io"
	"net"
	"sync"
	"testing"
)

// Disguise returns an address at which a daemon's ZooKeeper port passes for a real ZooKeeper, so that it can stand
// in for the old one. The relay changes the first byte of each session's password, by which Muster knows its port.
func Disguise(t testing.TB, port string) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	const passwordInRequest, passwordInAnswer = 32, 24
	var work sync.WaitGroup
	var conns []net.Conn
	relay := func(to, from net.Conn, password int) {
		defer to.Close()
		head := make([]byte, password+1)
		if _, err := io.ReadFull(from, head); err == nil {
			head[password] ^= 0xff
			_, _ = to.Write(head) // the copy fails too
			_, _ = io.Copy(to, from)
		}
	}
	accepted := make(chan struct{})
	go func() {
		defer close(accepted)
		for client, err := ln.Accept(); err == nil; client, err = ln.Accept() {
			server, err := net.Dial("tcp", port)
			if err != nil {
				client.Close()
				continue
			}
			conns = append(conns, client, server)
			work.Go(func() { relay(server, client, passwordInRequest) })
			work.Go(func() { relay(client, server, passwordInAnswer) })
		}
	}()
	t.Cleanup(func() {
		ln.Close()
		<-accepted
		for _, conn := range conns {
			conn.Close()
		}
		work.Wait()
	})
	return ln.Addr().String()
}
