package deathwatch

import "context"

const (
	// AgentSocket is where an agent listens by default, and where members look for one.
	AgentSocket = "/run/muster-agent/local"
	// AgentBroker is the broker id in an agent's greeting.
	AgentBroker = -1
)

// A Relay has daemons check and revoke sessions, for a Server without access to leases.
type Relay interface {
	// ClusterID returns the id of the daemons' cluster, or why it is not known.
	ClusterID() (string, error)
	// Take returns a Promise if a daemon has checked the session, and would revoke it. The member is told
	// an error's text. If the Promise cannot be kept any more, the Relay calls withdraw, without a lock held.
	Take(ctx context.Context, s Session, withdraw func(reason error)) (Promise, error)
}

// A Promise is a Relay's word that it would report the death of a session. It ends with a call of
// one of its methods, which do not block.
type Promise interface {
	Report() // the process has ended
	Cancel() // the session is watched no more
}

func (a Session) cancel() {
	if a.promise != nil {
		a.promise.Cancel()
	}
}

func (s *Server) greeting() greeting {
	if s.o.Relay == nil {
		return greeting{Version: protocolVersion, Cluster: s.o.ClusterID, Broker: s.o.Broker}
	}
	id, err := s.o.Relay.ClusterID()
	if err != nil {
		return greeting{Version: protocolVersion, Broker: AgentBroker, Reason: err.Error()}
	}
	return greeting{Version: protocolVersion, Cluster: id, Broker: AgentBroker}
}
