// Package freeport finds TCP ports for servers that tests and muster demo start:
// ports that nobody else is given while the server is down.
package freeport

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

const (
	lowest   = 10_000 // below live the well-known servers
	attempts = 1_000
)

// archived are the ports that the daemons in the tests' archives last registered. If anybody listened
// there, such a daemon would take its directory for a copy of one in use. New archives use ports below lowest.
var archived = []int{12559, 20946, 21199}

// given are the ports that this process has handed out, each kept by a UDP socket on
// the same number: who looks for a port, in this process or in another, is refused it.
var given struct {
	sync.Mutex
	locks map[int]*net.UDPConn
}

// Address returns a loopback address, host:port, that is free and stays so until
// Release or the end of this process, but for whoever listens there on purpose. The
// port is below those that the kernel gives to outgoing connections: among those, a
// client that dials a server which is down can be given that server's own port, and
// keep it from coming back.
func Address() (string, error) {
	given.Lock()
	defer given.Unlock()
	if given.locks == nil {
		given.locks = make(map[int]*net.UDPConn)
	}
	end := firstOutgoing()
	var last error
	for range attempts {
		port := lowest + rand.IntN(end-lowest)
		if slices.Contains(archived, port) {
			continue
		}
		lock, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
		if err != nil {
			last = err
			continue
		}
		if err := probe(port); err != nil {
			_ = lock.Close()
			last = err
			continue
		}
		given.locks[port] = lock
		return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)), nil
	}
	return "", fmt.Errorf("find a free port from %d to %d: %w", lowest, end-1, last)
}

// probe fails if a server cannot listen on the port. It does not use net.Listen:
// a child process that started meanwhile would hold a copy of the listener until
// its exec, and keep the server out.
func probe(port int) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer syscall.Close(fd)
	if err := syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1); err != nil {
		return os.NewSyscallError("setsockopt", err)
	}
	return os.NewSyscallError("bind", syscall.Bind(fd, &syscall.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}}))
}

// Release gives an address back that Address has returned.
func Release(address string) {
	_, text, _ := net.SplitHostPort(address)
	port, _ := strconv.Atoi(text)
	given.Lock()
	defer given.Unlock()
	if lock := given.locks[port]; lock != nil {
		_ = lock.Close()
		delete(given.locks, port)
	}
}

// Must is Address for callers that cannot go on without.
func Must() string {
	address, err := Address()
	if err != nil {
		panic(err)
	}
	return address
}

// firstOutgoing is the first port that the kernel gives to outgoing connections.
func firstOutgoing() int {
	const usual = 32_768
	data, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range")
	if err != nil {
		return usual
	}
	fields := strings.Fields(string(data))
	if len(fields) == 0 {
		return usual
	}
	if first, err := strconv.Atoi(fields[0]); err == nil && first > lowest+1_000 {
		return first
	}
	return usual
}
