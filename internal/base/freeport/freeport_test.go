package freeport

import (
	"net"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
)

func TestAddress(t *testing.T) {
	seen := map[string]bool{}
	for range 50 {
		address, err := Address()
		if err != nil {
			t.Fatal(err)
		}
		if seen[address] {
			t.Fatalf("%s was handed out twice", address)
		}
		seen[address] = true
		for range 2 { // a server that starts again finds it free
			ln, err := net.Listen("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			_ = ln.Close()
		}
		_, text, _ := net.SplitHostPort(address)
		port, err := strconv.Atoi(text)
		if err != nil || port < lowest || port >= firstOutgoing() {
			t.Fatalf("%s may be given to an outgoing connection", address)
		}
	}
}

// A child process holds a copy of each of its parent's sockets between fork and exec.
func TestAddressWhileProcessesStart(t *testing.T) {
	var starters sync.WaitGroup
	defer starters.Wait()
	var running atomic.Int32
	for range 8 {
		running.Add(1)
		starters.Go(func() {
			defer running.Add(-1)
			for range 50 {
				if err := exec.Command("true").Run(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	for more := true; more; more = running.Load() > 0 {
		address := Must()
		ln, err := net.Listen("tcp", address)
		Release(address)
		if err != nil {
			t.Fatal(err)
		}
		_ = ln.Close()
	}
}
