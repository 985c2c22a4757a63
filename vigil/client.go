package vigil

import (
	"log/slog"

	"github.com/muster-io/muster/internal/vigil"
	"github.com/muster-io/muster/registry"
)

// Secret proves to the daemon that a registration is the asker's. It is never to be
// written anywhere; its Notice is for the registration.
type Secret vigil.Secret

// NewSecret draws a secret. Each registration should have one of its own.
func NewSecret() Secret { return Secret(vigil.NewSecret()) }

// Notice is what the field notice of the registration has to say: the SHA-256 of the
// secret, in hex.
func (s Secret) Notice() string { return vigil.Secret(s).Notice() }

// String keeps the secret out of logs.
func (s Secret) String() string { return vigil.Secret(s).String() }

// GoString keeps it out of %#v.
func (s Secret) GoString() string { return s.String() }

// SocketName is the abstract unix socket of a daemon.
func SocketName(clusterID string, broker int32) string { return vigil.SocketName(clusterID, broker) }

// PathVariable is the environment variable that names the socket file of a daemon or an agent
// where ClientOptions.Path is empty.
const PathVariable = vigil.PathVariable

// ClientOptions say where a daemon may be.
type ClientOptions struct {
	ClusterID string
	// Path is the socket file of a daemon or an agent. If it is not empty, no other socket is tried:
	// an abstract one can be made by anybody on the host, a file where only the daemon
	// may write cannot. Empty means the value of PathVariable.
	Path string
	// Listener, which may be nil, is told when a session comes to be watched, and when it
	// is not watched any more. It is called on the client's goroutine and must be quick.
	Listener func(ClientEvent)
	Logger   *slog.Logger // nil discards
}

// ClientEvent tells that the state of a session has changed.
type ClientEvent struct {
	Lease   registry.LeaseID
	Watched bool
	Broker  int32  // that watches; -1 for an agent
	Reason  string // why it is not watched
}

// Client asks a daemon or an agent on this host, if there is one, to watch this process. It is
// best effort: no method waits or fails, and where nobody watches, the lease alone
// decides. It is safe for concurrent use.
type Client struct{ c *vigil.Client }

// Ask returns a client that has nothing to be watched yet. Close it.
func Ask(o ClientOptions) *Client {
	options := vigil.ClientOptions{ClusterID: o.ClusterID, Path: o.Path, Logger: o.Logger}
	if o.Listener != nil {
		options.Listener = func(e vigil.ClientEvent) { o.Listener(ClientEvent(e)) }
	}
	return &Client{vigil.Ask(options)}
}

// Brokers says which brokers there are, of which one may be on this host: to be called
// whenever that changes.
func (c *Client) Brokers(ids []int32) { c.c.Brokers(ids) }

// Add asks for a session to be watched: if this process ends before Remove, its lease
// is revoked. key is a registration that stands under the lease, with s.Notice() in its
// field notice.
func (c *Client) Add(lease registry.LeaseID, key string, s Secret) {
	c.c.Add(lease, key, vigil.Secret(s))
}

// Remove is to be called before a session ends in order; nothing is lost if not.
func (c *Client) Remove(lease registry.LeaseID) { c.c.Remove(lease) }

// Close takes all sessions back, and ends the client.
func (c *Client) Close() { c.c.Close() }
