package vigil

import (
	"log/slog"

	"github.com/muster-io/muster/internal/vigil"
	"github.com/muster-io/muster/registry"
)

// ServerOptions is what a daemon watches with.
type ServerOptions struct {
	Store     registry.Store // proofs are read there, and leases revoked
	Root      registry.Root
	ClusterID string
	Broker    int32
	// Path is a socket file to listen on besides the abstract socket, which is seen only
	// in the daemon's own network namespace: for containers. Empty for none. It is made
	// with mode 0660; that of a daemon that is gone is replaced.
	Path string
	// MaxConnections bounds the processes that are watched, each of which costs up to three open
	// files. 0 is DefaultMaxConnections.
	MaxConnections int
	Hooks          Hooks
	Logger         *slog.Logger // nil discards
}

// DefaultMaxConnections is more consumers than one host has.
const DefaultMaxConnections = vigil.DefaultMaxConnections

// Hooks tell what the server does: metrics and tests hang on them. A nil function is
// not called. They are called on the server's goroutines, so they must be quick and
// safe for concurrent use.
//
// OnRefused hears of a connection or a session that was not taken, or of a connection that was
// ended. OnDeath hears that the session of a process that has ended is settled.
type Hooks = vigil.Hooks

// RefusalReason says why something was refused.
type RefusalReason = vigil.RefusalReason

const (
	RefusedLimit   = vigil.RefusedLimit   // there are as many as there may be
	RefusedPeer    = vigil.RefusedPeer    // the process could not be found, or did not live
	RefusedMessage = vigil.RefusedMessage // a line was no message, or none came
	RefusedProof   = vigil.RefusedProof   // the registration is not there, or not the asker's
	RefusedStore   = vigil.RefusedStore   // the registry did not answer
)

// RefusalReasons is all of them.
var RefusalReasons = vigil.RefusalReasons

// DeathInfo is a session whose process has ended. It has the session's Lease and Key, the Result,
// and in Took the time since the end of the process was noticed.
type DeathInfo = vigil.DeathInfo

// DeathResult is what became of the lease.
type DeathResult = vigil.DeathResult

const (
	DeathRevoked = vigil.DeathRevoked // the lease was revoked, and its keys are gone
	DeathOver    = vigil.DeathOver    // there was nothing to revoke, since the registration stood no more
	DeathFailed  = vigil.DeathFailed  // the registry did not answer or did not allow it, so the lease runs out
)

// DeathResults is all of them.
var DeathResults = vigil.DeathResults

// Server watches the processes that ask for it. Use Serve, and Close it.
type Server struct{ s *vigil.Server }

// Serve begins to watch. It fails only over Path; without the abstract socket, which
// somebody else may have, it goes on. Where the system is not Linux there is nothing
// to listen on, and a Path is an error.
func Serve(o ServerOptions) (*Server, error) {
	s, err := vigil.Serve(vigil.ServerOptions{Store: o.Store, Root: o.Root, ClusterID: o.ClusterID, Broker: o.Broker, Path: o.Path,
		MaxConnections: o.MaxConnections, Hooks: o.Hooks, Logger: o.Logger})
	if err != nil {
		return nil, err
	}
	return &Server{s}, nil
}

// Connections is how many processes are connected or watched.
func (s *Server) Connections() int { return s.s.Connections() }

// Sessions is how many sessions are watched.
func (s *Server) Sessions() int { return s.s.Sessions() }

// Close stops watching: nothing is revoked any more, except where that has begun, which
// is waited for. Consumers look for another daemon.
func (s *Server) Close() error { return s.s.Close() }
