package agent

import (
	"time"

	"github.com/muster-io/muster/internal/vigil"
	"github.com/muster-io/muster/registry"
)

const (
	// maxItems bounds each list of a request. The claims are checked in one transaction.
	maxItems = 64
	// maxRequestBytes has room for that many of the longest keys, with every byte escaped.
	maxRequestBytes = 2 << 20
	// maxSessions bounds the sessions of one agent.
	maxSessions = 16384
	// maxTextBytes bounds each text of a Record.
	maxTextBytes = 255

	// pingPause is how long an agent with nothing to say stays silent. The answer tells it that it
	// still has its right, and that the daemon still reaches etcd.
	pingPause = 10 * time.Second
	// silenceLimit is how long a daemon counts a silent agent, whose host may have vanished.
	silenceLimit = pingPause + 5*time.Second
)

// A request is what an agent says. One with nothing but the first two fields is a ping.
type request struct {
	Cluster string             `json:"cluster"`
	Agent   Record             `json:"agent"`
	Forget  []registry.LeaseID `json:"forget,omitempty"`
	Watch   []claim            `json:"watch,omitempty"`
	Dead    []death            `json:"dead,omitempty"`
}

// A claim says that the agent watches a session.
type claim struct {
	Lease  registry.LeaseID `json:"lease"`
	Key    string           `json:"key"`
	Notice string           `json:"notice"`
}

// A death says that the process of a session has ended.
type death struct {
	Lease  registry.LeaseID `json:"lease"`
	Key    string           `json:"key"`
	Secret vigil.Secret     `json:"secret"`
}

// A response says that the request was carried out, except for the items that it names.
type response struct {
	// Refusal, if not empty, says why this daemon does not serve the agent. It has then forgotten the agent's sessions.
	Refusal string `json:"refusal,omitempty"`
	// Refused has the reasons for which items of Watch were refused, by their index.
	Refused map[int]string `json:"refused,omitempty"`
	// Denied has the same for Dead.
	Denied map[int]string `json:"denied,omitempty"`
}
