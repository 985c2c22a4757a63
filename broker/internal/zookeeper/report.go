package zookeeper

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/registry"
)

const (
	// saslRemembered covers the pause after which Kubernetes restarts a consumer that keeps failing.
	saslRemembered = 6 * time.Minute
	maxSASLHosts   = 50
)

var errNoSASL = errUnimplemented.because("the client tries SASL, which this port does not have; %s", zkport.RemoveSASL)

func (c *conn) noteSASL() {
	r, host := c.replica, remoteIP(c.socket).String()
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, known := r.saslHosts[host]; known || len(r.saslHosts) < maxSASLHosts {
		r.saslHosts[host] = time.Now()
	}
}

// publishReport writes the daemon's zkport.Report, if that has changed. After a failure the next call does.
func (r *replica) publishReport() {
	if r.opts.Lease == nil {
		return
	}
	r.mu.Lock()
	maps.DeleteFunc(r.saslHosts, func(_ string, at time.Time) bool { return time.Since(at) > saslRemembered })
	rounded := func(a account) zkport.Account {
		step := r.shares[a]/100 + 1
		return zkport.Account{Used: (r.tree.used[a]/step + 1) * step, Share: r.shares[a]}
	}
	value, _ := registry.Encode(zkport.Report{ // it holds only text and numbers
		Version: 1,
		Broker:  r.opts.BrokerID,
		Members: rounded(ofMembers),
		Groups:  rounded(ofGroups),
		Other:   rounded(ofOthers),
		SASL:    slices.Sorted(maps.Keys(r.saslHosts)),
	})
	r.mu.Unlock()
	put := registry.Put(fmt.Sprint(zkport.Prefix(r.opts.Root), r.opts.BrokerID), value, r.opts.Lease())
	if put.Lease == r.published.Lease && bytes.Equal(value, r.published.Value) {
		return
	}
	ctx, cancel := context.WithTimeout(r.ctx, callTimeout)
	defer cancel()
	if _, err := r.opts.Store.Txn(ctx, registry.Txn{Then: []registry.Op{put}}); err == nil {
		r.published = put
	}
}
