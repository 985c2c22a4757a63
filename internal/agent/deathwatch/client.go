package deathwatch

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// PathVariable is the environment variable that names the socket file of a daemon or an agent
// where ClientOptions.Path is empty.
const PathVariable = "MUSTER_LOCAL_SOCKET"

// ClientOptions say where a daemon may be.
type ClientOptions struct {
	ClusterID string
	// Path is the socket file of a daemon. If it is not empty, no other socket is tried:
	// an abstract one can be made by anybody on the host, a file where only the daemon
	// may write cannot. Empty means the value of PathVariable.
	Path string
	// Tree, if not nil, says that the work may run in descendants of this process. It must be Provable.
	Tree *Tree
	// Listener, which may be nil, is told when a session comes to be watched, and when it
	// is not watched any more. It is called on the client's goroutine and must be quick.
	Listener func(ClientEvent)
	Logger   *slog.Logger // nil discards

	agentSocket string // for tests, in place of AgentSocket
}

// ClientEvent tells that the state of a session has changed.
type ClientEvent struct {
	Lease   registry.LeaseID
	Watched bool
	Broker  int32  // that watches
	Reason  string // why it is not watched
}

// Client asks a daemon or an agent on this host, if there is one, to watch this process. It is
// best effort: no method waits or fails, and where nobody watches, the lease alone
// decides. It is safe for concurrent use.
type Client struct {
	o       ClientOptions // mu guards its ClusterID
	log     *slog.Logger
	cancel  context.CancelFunc
	work    sync.WaitGroup
	changed chan struct{} // something below has

	// The client's goroutine owns these.
	last       string // the socket that has watched last
	complained bool   // since then

	mu       sync.Mutex
	brokers  []int32
	sessions map[registry.LeaseID]wish
}

// wish is a session that is to be watched.
type wish struct {
	key    string
	secret Secret
}

const (
	dialLimit  = time.Second
	greetLimit = 10 * time.Second
	// Daemons are looked for again after a pause that doubles between these bounds,
	// and at once when the list of brokers changes.
	minAskPause = 50 * time.Millisecond
	maxAskPause = 5 * time.Second
	// refusedPause is the pause before a session that was refused is named again.
	refusedPause = 2 * time.Second
)

// Ask returns a client that has nothing to be watched yet. Close it.
func Ask(o ClientOptions) *Client {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Path == "" {
		o.Path = os.Getenv(PathVariable)
	}
	c := &Client{o: o, log: o.Logger.With("part", "deathwatch"), changed: make(chan struct{}, 1), sessions: map[registry.LeaseID]wish{}}
	ctx, cancel := context.WithCancel(context.Background())
	c.cancel = cancel
	if supported {
		c.work.Go(func() { c.run(ctx) })
	}
	return c
}

// Brokers says which brokers there are, of which one may be on this host: to be called
// whenever that changes.
func (c *Client) Brokers(ids []int32) {
	c.change(func() bool {
		if slices.Equal(c.brokers, ids) {
			return false
		}
		c.brokers = slices.Clone(ids)
		return true
	})
}

// SetCluster replaces the cluster id, after the registry has been created anew.
func (c *Client) SetCluster(id string) {
	c.change(func() bool { c.o.ClusterID = id; return true })
}

func (c *Client) clusterID() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.o.ClusterID
}

// Add asks for a session to be watched: if this process ends before Remove, its lease
// is revoked. key is a registration that stands under the lease, with s.Notice() in its
// field notice.
func (c *Client) Add(lease registry.LeaseID, key string, s Secret) {
	c.change(func() bool { c.sessions[lease] = wish{key, s}; return true })
}

// Remove is to be called before a session ends in order; nothing is lost if not.
func (c *Client) Remove(lease registry.LeaseID) {
	c.change(func() bool { delete(c.sessions, lease); return true })
}

// Close takes all sessions back, and ends the client.
func (c *Client) Close() {
	c.cancel()
	c.work.Wait()
}

func (c *Client) change(f func() bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !f() {
		return
	}
	pause.Signal(c.changed)
}

// wanted is how things stand: what is to be watched, and where.
func (c *Client) wanted() (sessions map[registry.LeaseID]wish, sockets []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sessions = make(map[registry.LeaseID]wish, len(c.sessions))
	for lease, w := range c.sessions {
		sessions[lease] = w
	}
	if c.o.Path != "" {
		return sessions, []string{c.o.Path}
	}
	sockets = []string{cmp.Or(c.o.agentSocket, AgentSocket)} // first, because no other user can take its name
	for _, id := range c.brokers {
		sockets = append(sockets, SocketName(c.o.ClusterID, id))
	}
	return sessions, sockets
}

func (c *Client) run(ctx context.Context) {
	backoff := pause.Backoff{Min: minAskPause, Max: maxAskPause}
	for ctx.Err() == nil {
		if c.hasMoved() {
			c.log.Warn("this process has been moved to another control group, so no daemon or agent watches it any more")
			return
		}
		var retry <-chan time.Time
		if sessions, sockets := c.wanted(); len(sessions) > 0 {
			if c.trySockets(ctx, sockets) {
				backoff.Reset()
			}
			retry = time.After(backoff.Next())
		}
		select {
		case <-c.changed:
			backoff.Reset()
		case <-retry:
		case <-ctx.Done():
		}
	}
}

// trySockets stays with the first socket that watches, for as long as it does. It reports whether one has.
func (c *Client) trySockets(ctx context.Context, sockets []string) (served bool) {
	if i := slices.Index(sockets, c.last); i > 1 { // it was the daemon on this host
		sockets[1], sockets[i] = sockets[i], sockets[1]
	}
	var complaint error
	var culprit string
	for _, name := range sockets {
		k := &asking{c: c, socket: name, named: map[registry.LeaseID]wish{}, refused: map[registry.LeaseID]time.Time{}, watched: map[registry.LeaseID]bool{}}
		err := k.run(ctx)
		if k.served {
			c.last = name
		}
		if err != nil && k.conn != nil { // most sockets are on other hosts
			c.log.Debug("a daemon or an agent on this host does not watch any more", "socket", name, "error", err)
		}
		if k.served || err == nil || ctx.Err() != nil {
			return k.served
		}
		// Somebody has meant this process to be watched if they have named a socket, or run an agent of its cluster.
		if (c.o.Path != "" || k.broker == AgentBroker) && complaint == nil {
			complaint, culprit = err, name
		}
	}
	if complaint != nil && !c.complained {
		c.complained = true
		c.log.Warn("this process is not watched, so a takeover after its death waits for the session timeout; trying again", "socket", culprit, "error", complaint)
	}
	return false
}

// hasMoved reports whether the control group of the process has ceased to stand for its descendants.
func (c *Client) hasMoved() bool { return c.o.Tree != nil && c.o.Tree.hasMoved() }
