package zookeeper

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/zkport"
)

// Each daemon holds the tree in memory, and etcd stores it, so it has a limit in bytes. The limit
// is divided into accounts. Whatever fills one of them, or has filled it before there was a limit,
// leaves the others to running consumers.
type account int

const (
	ofMembers account = iota // ephemeral registrations and owner keys
	ofGroups                 // the directories and offsets of groups
	ofOthers
	accounts
)

var accountNames = [accounts]string{"members", "groups", "other"}

func (o *Options) shares() usage {
	quarter := o.MaxTreeBytes() / 4
	return usage{ofMembers: quarter, ofGroups: 2 * quarter, ofOthers: min(quarter, cmp.Or(o.MaxOtherBytes, quarter))}
}

const (
	aclEntryBytes = 64
	// The content of a group's node is free up to groupContentBytes, so that a commit never needs
	// room. That of a member's node has room for a thousand topics. The rest is charged to ofOthers.
	groupContentBytes, memberContentBytes = 256, 64 << 10

	// Old values stay in etcd's history and in its log. So the content that requests have beyond
	// smallWriteBytes is limited too: to writtenShares times an account's share in each writePeriod.
	smallWriteBytes = 1024
	writtenShares   = 2
	writePeriod     = time.Minute
)

// A usage is a number of bytes for each account.
type usage [accounts]int64

func (u usage) plus(v usage) usage {
	for a := range u {
		u[a] += v[a]
	}
	return u
}

func (u usage) minus(v usage) usage {
	for a := range u {
		u[a] -= v[a]
	}
	return u
}

func (u usage) total() int64 { return u[ofMembers] + u[ofGroups] + u[ofOthers] }

// account returns false for a node that only Muster writes.
func (l layout) account(z znode) (account, bool) {
	switch g := l.inGroup(z.path); {
	case g.group == "":
		return ofOthers, !z.fixed && keys.ReservedPart(l.root, z.path) == ""
	case z.lease != 0 && g.isClaim():
		return ofMembers, true
	case g.dir == "" || g.dir == "ids" || g.dir == "owners" || g.dir == "offsets":
		return ofGroups, true
	}
	return ofOthers, l.key(z.path) != z.path
}

// usage returns what a node counts, and how much of that is its content.
func (l layout) usage(z znode) (all, content usage) {
	a, counts := l.account(z)
	if !z.exists || !counts {
		return all, content
	}
	bytes := int64(len(z.data) + len(z.Name))
	for _, e := range z.ACL {
		bytes += int64(aclEntryBytes + len(e.ID))
	}
	switch a {
	case ofMembers:
		content[a] = min(bytes, memberContentBytes)
		bytes -= content[a]
	case ofGroups:
		bytes -= min(bytes, groupContentBytes)
	}
	content[ofOthers] = bytes
	all[a] = zkport.NodeBytes(z.path)
	return all.plus(content), content
}

// recount follows a change of a node's key or metadata.
func (t *tree) recount(path string) {
	n := t.nodes[path]
	if n == nil {
		return
	}
	t.used, n.usage = t.used.minus(n.usage), usage{}
	if n.stored() {
		n.usage, _ = t.usage(t.znode(path))
		t.used = t.used.plus(n.usage)
	}
}

// A room is the accounts as a plan would leave them.
type room struct {
	shares  usage
	used    usage
	written usage // in this period
	small   int64 // what is left of smallWriteBytes for the current write
}

var (
	errTreeFull  = errors.New("the tree is full")
	errWriteRate = errors.New("too many large writes")
)

// store is set for a node that a client has created or changed. It refuses one that has no room.
func (p *plan) store(s *session, d draft) error {
	t, r := p.tree, &p.room
	before, _ := t.usage(p.get(d.path).znode)
	after, content := t.usage(d.znode)
	growth := after.minus(before)
	r.used = r.used.plus(growth)
	for a := range accounts {
		free := min(content[a], r.small)
		r.small, r.written[a] = r.small-free, r.written[a]+content[a]-free
		share, limit := r.shares[a], r.shares[a]
		if a == ofGroups && growth[a] > 0 {
			limit = t.groupLimit(s, t.inGroup(d.path), share)
		}
		switch {
		case growth[a] > 0 && r.used[a] > limit:
			return p.noRoom(s, d, errTreeFull, a, limit)
		case content[a] > free && r.written[a] > writtenShares*share && growth.total() >= 0:
			return p.noRoom(s, d, errWriteRate, a, writtenShares*share)
		}
	}
	p.set(d)
	return nil
}

// groupLimit returns how far a new node may fill the groups' account. A group with offsets can always
// start: the directories that it needs are bounded by those offsets.
func (t *tree) groupLimit(s *session, g groupPath, share int64) int64 {
	offsets := t.nodes[t.groups+g.group+"/offsets"]
	hasOffsets := offsets != nil && len(offsets.children) > 0
	switch {
	case hasOffsets && g.rest == "" && (g.name == "" || offsets.children[g.name] != nil):
		return math.MaxInt64
	case hasOffsets || t.member(g.group, s.id) != "":
		return share
	}
	return zkport.ForNewGroups(share)
}

// noRoom answers with errSystem. ZooKeeper has a code for quotas since 3.7, but older clients fail
// on a code that they do not know.
func (p *plan) noRoom(s *session, d draft, reason error, a account, limit int64) error {
	answer, advice := errSystem, "delete nodes"
	if g := p.tree.inGroup(d.path); g.dir == "owners" && g.isPartition() {
		answer = p.tree.refuseClaim(s, g, answer)
	}
	if reason == errWriteRate {
		advice = "write less often"
	}
	return fmt.Errorf("%w: %w", reason, answer.because("%.200s would take the account %s beyond %d bytes; %s, or raise --zookeeper-max-bytes",
		d.path, accountNames[a], limit, advice))
}

// periodLoop gives the room for large writes back.
func (r *replica) periodLoop() {
	for pause.Sleep(r.ctx, writePeriod) {
		r.mu.Lock()
		r.written = usage{}
		r.mu.Unlock()
	}
}
