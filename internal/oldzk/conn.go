// Package oldzk is a client of the ZooKeeper that a Kafka and its old consumers use. All paths are
// relative to the chroot, and each error names its node.
package oldzk

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/safetext"
)

const (
	// Readers is how many requests a Conn has under way at once.
	Readers = 128

	connectLimit = 10 * time.Second
	readTries    = 5 // of a read whose connection is lost
	// maxChrootSearch bounds the nodes at which findKafkas looks.
	maxChrootSearch = 300
	maxChrootsNamed = 5
)

// ParseAddress reads host:port,…[/chroot]. A port that is not given is 2181. An IPv6
// address stands in brackets where a port follows.
func ParseAddress(text string) (servers []string, chroot string, err error) {
	hosts, path, given := strings.Cut(text, "/")
	if given {
		chroot = strings.TrimRight("/"+path, "/")
	}
	if strings.Contains(chroot, "//") {
		return nil, "", fmt.Errorf("ZooKeeper %q: the path has an empty element", text)
	}
	for _, h := range strings.Split(hosts, ",") {
		h = strings.TrimSpace(h)
		host, port, err := net.SplitHostPort(h)
		if err != nil { // no port: a name, or an address with or without brackets
			host, port = strings.TrimSuffix(strings.TrimPrefix(h, "["), "]"), "2181"
		}
		if n, err := strconv.ParseUint(port, 10, 16); host == "" || err != nil || n == 0 {
			return nil, "", fmt.Errorf("ZooKeeper %q: want host:port[,host:port…][/chroot]", text)
		}
		servers = append(servers, net.JoinHostPort(host, port))
	}
	return servers, chroot, nil
}

// A Conn is a session. It is safe for concurrent use. Its calls take no context, because those of
// the library do not; they fail once the Conn is closed.
type Conn struct {
	// OnRead, if set before the first call, is called after each read.
	OnRead func()

	conn        *zk.Conn
	closed      *atomic.Bool
	newDialer   func() *dialer
	stopDialing func()
	chroot      string
	user        string        // of the scheme digest, or empty
	digestID    string        // how an ACL names that user
	slots       chan struct{} // one for each request under way
}

// quiet is a log for the library, whose lines say nothing that an error does not.
type quiet struct{}

func (quiet) Printf(string, ...any) {}

// Dial opens a session at an address of the form that ParseAddress reads.
func Dial(ctx context.Context, address string, login Login) (*Conn, error) {
	servers, chroot, err := ParseAddress(address)
	if err != nil {
		return nil, err
	}
	c := &Conn{chroot: chroot, closed: new(atomic.Bool), slots: make(chan struct{}, Readers)}
	if err := c.connect(ctx, servers, login); err != nil {
		return nil, fmt.Errorf("connect to ZooKeeper %s: %w", strings.Join(servers, ","), err)
	}
	return c, nil
}

func (c *Conn) connect(ctx context.Context, servers []string, login Login) (err error) {
	dialing, stop := context.WithCancel(context.Background())
	c.stopDialing = stop
	c.newDialer = func() *dialer {
		return &dialer{ctx: dialing, login: login, servers: slices.Clone(servers), refused: make(chan struct{}, 1)}
	}
	d := c.newDialer()
	var events <-chan zk.Event
	c.conn, events, err = zk.Connect(servers, connectLimit, zk.WithLogger(quiet{}), zk.WithDialer(KeepZxids(d.dial)), zk.WithHostProvider(d))
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, connectLimit)
	defer cancel()
	for ready := false; !ready && err == nil; {
		select {
		case e := <-events:
			ready = e.State == zk.StateHasSession
		case <-d.refused:
			err = d.lastFailure()
		case <-limited.Done():
			if err = fmt.Errorf("no session within %s", connectLimit); d.lastFailure() != nil {
				err = fmt.Errorf("%w: %w", err, d.lastFailure())
			}
			err = cmp.Or(ctx.Err(), err)
		}
	}
	if err == nil && login.Digest != nil {
		err = c.addDigest(ctx, login)
	}
	if err != nil {
		c.Close()
	}
	return err
}

// addDigest logs in. The library does so again on each new connection.
func (c *Conn) addDigest(ctx context.Context, login Login) error {
	digest, err := login.Digest()
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, c.conn.Close)()
	user, password, _ := strings.Cut(digest, ":")
	c.user = user
	c.digestID = zk.DigestACL(0, user, password)[0].ID
	if err := c.conn.AddAuth("digest", []byte(digest)); err != nil {
		return fmt.Errorf("log in as %q: %w", c.user, cmp.Or(ctx.Err(), err))
	}
	return nil
}

// Close ends the session, and the calls that are under way.
func (c *Conn) Close() {
	if c.closed.Swap(true) { // the library would make this call wait for the first
		return
	}

	c.stopDialing()
	c.conn.Close()
}

// Path returns the whole path of a node, for messages.
func (c *Conn) Path(path string) string { return c.chroot + path }

// Unrooted returns the same session without its chroot.
func (c *Conn) Unrooted() Reader {
	whole := *c
	whole.chroot = ""
	return &whole
}

// Children lists a node's children, in any order.
func (c *Conn) Children(path string) (names []string, err error) {
	err = c.read(path, func() (err error) {
		names, _, err = c.conn.Children(c.chroot + path)
		return err
	})
	return names, err
}

// Get reads a node.
func (c *Conn) Get(path string) (value []byte, stat *zk.Stat, err error) {
	err = c.read(path, func() (err error) {
		value, stat, err = c.conn.Get(c.chroot + path)
		return err
	})
	return value, stat, err
}

// read takes a slot, and calls f again on a new connection when one was lost.
func (c *Conn) read(path string, f func() error) (err error) {
	c.slots <- struct{}{}
	defer func() { <-c.slots }()
	for range readTries {
		if err = f(); !errors.Is(err, zk.ErrConnectionClosed) && !errors.Is(err, zk.ErrSessionExpired) && !errors.Is(err, zk.ErrSessionMoved) {
			break
		}
	}
	if c.OnRead != nil {
		c.OnRead()
	}
	if err != nil {
		return fmt.Errorf("%s: %w", safetext.Name(c.chroot+path), c.explain(err))
	}
	return nil
}

// bareID matches the id of a cluster of Muster, for which Kafka has JSON.
var bareID = regexp.MustCompile(`^[\w-]{22}$`)

// ClusterID returns the id of the Kafka at the chroot. It is empty before Kafka 0.10.1.
func (c *Conn) ClusterID() (string, error) {
	n, err := Read(c, "/cluster/id")
	var rec struct {
		ID string `json:"id"`
	}
	if bareID.Match(n.Value) {
		return "", ErrDaemon // the handshake of Muster 0.10 does not show that
	}
	if n.Exists() && json.Unmarshal(n.Value, &rec) != nil {
		err = fmt.Errorf("%s: %.40q is not a cluster id", c.Path("/cluster/id"), n.Value)
	}
	return rec.ID, err
}

// A ChrootError means that no Kafka uses the chroot.
type ChrootError struct {
	Chroot string
	Others []string // the chroots that have one
}

func (e *ChrootError) Error() string {
	return fmt.Sprintf("there is no Kafka at the path %s; %s", e.Chroot, e.Advice())
}

// Advice says how to correct the address.
func (e *ChrootError) Advice() string {
	if len(e.Others) > 0 {
		return safetext.List(e.Others, maxChrootsNamed) + " has one: end the address with that chroot"
	}
	return "use the brokers' zookeeper.connect, with its chroot"
}

// CheckChroot returns a *ChrootError if no Kafka uses the chroot.
func (c *Conn) CheckChroot() error {
	topics, err := c.Children("/brokers/topics")
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	// A client that once came without the chroot has left empty directories behind.
	if len(topics) == 0 {
		if others := c.findKafkas(); len(others) > 0 || err != nil {
			return &ChrootError{Chroot: cmp.Or(c.chroot, "/"), Others: others}
		}
	}
	return nil
}

// findKafkas returns the chroots that have topics. It skips unreadable nodes, because it only serves for advice.
func (c *Conn) findKafkas() (chroots []string) {
	queue := []string{""}
	for i := 0; i < min(len(queue), maxChrootSearch); i++ {
		path := queue[i]
		names, _, _ := c.conn.Children(cmp.Or(path, "/"))
		slices.Sort(names)
		for _, name := range names {
			switch name {
			case "brokers":
				if topics, _, _ := c.conn.Children(path + "/brokers/topics"); len(topics) > 0 {
					chroots = append(chroots, cmp.Or(path, "/"))
				}
			case "consumers", "config", "zookeeper":
			default:
				queue = append(queue, path+"/"+name)
			}
		}
	}
	return chroots
}

// CheckKafka fails unless the chroot belongs to the Kafka with the given cluster id.
func (c *Conn) CheckKafka(want string) error {
	id, err := c.ClusterID()
	if err != nil || id == want {
		return err
	}
	if err := c.CheckChroot(); err != nil {
		return err
	}
	return fmt.Errorf("it belongs to another Kafka: its cluster id is %q, and Kafka's is %q; use the brokers' zookeeper.connect", id, want)
}
