package agent

import (
	"errors"
	"time"

	"github.com/muster-io/muster/internal/agent/deathwatch"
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
	Lease  registry.LeaseID  `json:"lease"`
	Key    string            `json:"key"`
	Secret deathwatch.Secret `json:"secret"`
}

// A response says that the request was carried out, except for the items that it names.
type response struct {
	// Refusal, if not empty, says why this daemon does not serve the agent. It has then forgotten the agent's sessions.
	Refusal string `json:"refusal,omitempty"`
	// Refused has the reasons for which items of Watch were refused, by their index.
	Refused map[int]string `json:"refused,omitempty"`
	// Codes has a code for each of those reasons. The daemons of release 0.8 send none.
	Codes map[int]refusalCode `json:"codes,omitempty"`
	// Denied has the reasons for the items of Dead.
	Denied map[int]string `json:"denied,omitempty"`
}

// A refusalCode says why an item of Watch was refused. An agent passes on the reason of one that it does not know.
type refusalCode string

const (
	codeProof refusalCode = "proof" // deathwatch.ErrProof
	codeRight refusalCode = "right" // the agent may not report the deaths of that group
)

// refuse notes why an item of Watch is refused.
func (r *response) refuse(i int, reason error) {
	if r.Refused == nil {
		r.Refused, r.Codes = map[int]string{}, map[int]refusalCode{}
	}
	if errors.Is(reason, deathwatch.ErrProof) {
		r.Refused[i], r.Codes[i] = reason.Error(), codeProof
	} else {
		r.Refused[i], r.Codes[i] = reason.Error(), codeRight
	}
}

// refusalOf returns why an item of Watch was refused, or nil.
func (r *response) refusalOf(i int) error {
	reason, refused := r.Refused[i]
	switch code := r.Codes[i]; {
	case !refused:
		return nil
	case code == codeProof:
		return deathwatch.ErrProof
	}
	return errors.New(reason)
}
