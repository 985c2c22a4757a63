package enforcement

import (
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/daemons"
)

// A recorder decides when a daemon records enforce. It does no I/O.
//
// An operator lowers the mode first, and restarts the daemons afterwards. In between all daemons still
// have enforce, so a daemon that has seen the record writes no new one until it has seen a laxer daemon.
type recorder struct {
	done      bool // the record has existed, and no laxer daemon has run since
	enforcing int  // the number of daemons if all are registered with enforce, and otherwise 0
}

func (r *recorder) sawRecord() { r.done = true }

func (r *recorder) sawCluster(recorded bool, cluster *daemons.Map) {
	enforcing := 0
	for _, rec := range cluster.Registered {
		if rec.ACLs == access.ModeEnforce {
			enforcing++
		}
	}
	hasLaxer := enforcing < len(cluster.Registered)
	r.done = recorded || (r.done && !hasLaxer)
	r.enforcing = 0
	if enforcing == len(cluster.Expected) { // the mode of a daemon that is down is unknown
		r.enforcing = enforcing
	}
}

func (r *recorder) isDue(voters int) bool { return !r.done && r.enforcing >= max(voters, 1) }
