package vigil

import (
	"log/slog"
	"time"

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
type Hooks struct {
	// OnRefused: a connection or a session was not taken, or a connection was ended.
	OnRefused func(RefusalReason)
	// OnDeath: the session of a process that has ended is settled.
	OnDeath func(DeathInfo)
}

// RefusalReason says why something was refused.
type RefusalReason string

const (
	RefusedLimit   RefusalReason = "limit"   // there are as many as there may be
	RefusedPeer    RefusalReason = "peer"    // the process could not be found, or did not live
	RefusedMessage RefusalReason = "message" // a line was no message, or none came
	RefusedProof   RefusalReason = "proof"   // the registration is not there, or not the asker's
	RefusedStore   RefusalReason = "store"   // the registry did not answer
)

// RefusalReasons is all of them.
var RefusalReasons = []RefusalReason{RefusedLimit, RefusedPeer, RefusedMessage, RefusedProof, RefusedStore}

// DeathInfo is a session whose process has ended.
type DeathInfo struct {
	Lease  registry.LeaseID
	Key    string
	Result DeathResult
	Took   time.Duration // since the end of the process was noticed
}

// DeathResult is what became of the lease.
type DeathResult string

const (
	// DeathRevoked: the lease was revoked, and its keys are gone.
	DeathRevoked DeathResult = "revoked"
	// DeathOver: there was nothing to revoke, since the registration stood no more.
	DeathOver DeathResult = "over"
	// DeathFailed: the registry did not answer or did not allow it. The lease runs out.
	DeathFailed DeathResult = "failed"
)

// DeathResults is all of them.
var DeathResults = []DeathResult{DeathRevoked, DeathOver, DeathFailed}

// Server watches the processes that ask for it. Use Serve, and Close it.
type Server struct{ s *vigil.Server }

// Serve begins to watch. It fails only over Path; without the abstract socket, which
// somebody else may have, it goes on. Where the system is not Linux there is nothing
// to listen on, and a Path is an error.
func Serve(o ServerOptions) (*Server, error) {
	var hooks vigil.Hooks
	if f := o.Hooks.OnRefused; f != nil {
		hooks.OnRefused = func(r vigil.RefusalReason) { f(RefusalReason(r)) }
	}
	if f := o.Hooks.OnDeath; f != nil {
		hooks.OnDeath = func(i vigil.DeathInfo) { f(DeathInfo{i.Lease, i.Key, DeathResult(i.Result), i.Took}) }
	}
	s, err := vigil.Serve(vigil.ServerOptions{Store: o.Store, Root: o.Root, ClusterID: o.ClusterID, Broker: o.Broker, Path: o.Path,
		MaxConnections: o.MaxConnections, Hooks: hooks, Logger: o.Logger})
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
