package etcdclient

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// The kernel of a busy member still takes connections and acknowledges data. So the network's
// steps get short limits, and those that need the member's process get long ones: a new connection
// would only cost that process another handshake.
const (
	connectTimeout = 5 * time.Second  // for TCP's handshake
	pickTimeout    = time.Second      // for that with an address of a name that has further ones
	ackTimeout     = 3 * time.Second  // for TCP's acknowledgement of sent data
	greetTimeout   = 30 * time.Second // for the handshakes of TLS and HTTP/2
	// A connection that is silent for keepAliveTime is pinged. gRPC allows no shorter time; sessions
	// notice a silent member sooner, by their renewals.
	keepAliveTime  = 10 * time.Second
	maxPingTimeout = 20 * time.Second
	// A member that is away is tried again at this pace. gRPC's own goes up to two
	// minutes, and every session would be over when it is found again.
	minReconnect = 50 * time.Millisecond
	maxReconnect = 400 * time.Millisecond
	// With fixed windows gRPC does not measure the connection, which costs a ping for each answer.
	streamWindow, connWindow = 1 << 20, 4 << 20
)

// networkOptions returns how gRPC reaches the member, and how long a ping may take. Daemons and tools
// keep the default of dialTimeout, and so soon replace a connection that a load balancer has left hanging.
func (c *conn) networkOptions(dialTimeout time.Duration) (_ []grpc.DialOption, pingTimeout time.Duration) {
	options := []grpc.DialOption{grpc.WithNoProxy(), grpc.WithStaticStreamWindowSize(streamWindow), grpc.WithStaticConnWindowSize(connWindow)}
	params := grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: minReconnect, Multiplier: 1.6, Jitter: 0.2, MaxDelay: maxReconnect},
		MinConnectTimeout: connectTimeout,
	}
	pingTimeout = ackTimeout
	// Only gRPC's own dialer provides Unix sockets.
	if c.address != "" || strings.HasPrefix(c.endpoint, "http") {
		params.MinConnectTimeout = greetTimeout
		pingTimeout = min(max(dialTimeout/3, ackTimeout), maxPingTimeout)
		options = append(options, grpc.WithContextDialer(c.dialTCP))
	}
	return append(options, grpc.WithConnectParams(params)), pingTimeout
}

func (c *conn) dialTCP(ctx context.Context, address string) (net.Conn, error) {
	// gRPC's pings make TCP's own probes needless.
	dialer := net.Dialer{Timeout: connectTimeout, KeepAlive: -1}
	socket, err := dialAny(ctx, dialer, cmp.Or(c.address, address))
	if err != nil {
		return nil, err
	}
	c.reach()
	tcp := socket.(*net.TCPConn)
	c.distance.kernel.Store(int64(prepareSocket(tcp)))
	// On a bare TCPConn, gRPC would replace ackTimeout by the timeout of its pings.
	return struct{ *net.TCPConn }{tcp}, nil
}

// dialAny connects to a random address of a host's name. The dialer itself would always take the first, so
// each new connection would lead to the same member. If all addresses fail, the error is that of the first.
func dialAny(ctx context.Context, dialer net.Dialer, address string) (net.Conn, error) {
	host, port, _ := net.SplitHostPort(address)
	if _, err := netip.ParseAddr(host); err == nil || host == "" { // the dialer reports a malformed address
		return dialer.DialContext(ctx, "tcp", address)
	}
	looking, cancel := context.WithTimeout(ctx, connectTimeout)
	ips, err := dialer.Resolver.LookupIPAddr(looking, host)
	cancel()
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	var first error
	for i, ip := range shuffleByFamily(ips) {
		hasty := dialer
		if i < len(ips)-1 {
			hasty.Timeout = pickTimeout
		}
		socket, err := hasty.DialContext(ctx, "tcp", net.JoinHostPort(ip.String(), port))
		if err == nil {
			return socket, nil
		}
		first = cmp.Or(first, err)
	}
	return nil, first
}

// shuffleByFamily returns the addresses in random order, but begins with the family that the resolver has put
// first, because that is more likely to work.
func shuffleByFamily(ips []net.IPAddr) []net.IPAddr {
	var preferred, others []net.IPAddr
	for _, i := range rand.Perm(len(ips)) {
		if (ips[i].IP.To4() == nil) == (ips[0].IP.To4() == nil) {
			preferred = append(preferred, ips[i])
		} else {
			others = append(others, ips[i])
		}
	}
	return append(preferred, others...)
}

// longestRoundTrip is about that to the other side of the earth.
const longestRoundTrip = 400 * time.Millisecond

// steadyShare says how little two answers differ if only the network delays them: by one part in that many.
const steadyShare = 25

// A distance estimates the network's round trip to a member.
type distance struct {
	kernel atomic.Int64 // TCP's own measurement, which ends at the first proxy or tunnel

	mu             sync.Mutex
	quickest, last time.Duration // of the member's answers; 0 before the first
	steady         bool          // two answers in a row have taken about as long as the quickest
}

func (d *distance) noteAnswer(took time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.quickest = min(cmp.Or(d.quickest, took), took)
	if (took-d.last).Abs() <= took/steadyShare && took <= d.quickest*5/4 {
		d.steady = true
	}
	d.last = took
}

// roundTrip returns the time of the quickest answer, unless a busy member explains that time better.
func (d *distance) roundTrip() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.steady && d.quickest <= longestRoundTrip {
		return d.quickest
	}
	return time.Duration(d.kernel.Load())
}

// RoundTrip estimates the network's round trip to the member in use. What a call takes beyond that is
// etcd's own delay, by which a member of a group decides when to join.
func (s *Store) RoundTrip() time.Duration {
	c, _, _ := s.conns.now()
	return c.distance.roundTrip()
}
