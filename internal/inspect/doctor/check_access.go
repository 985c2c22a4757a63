package doctor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// Security is how a daemon admits clients, with the fields of [registry.BrokerRecord]. It is zero
// for a daemon that has one port and serves everybody.
type Security struct {
	Listeners *registry.Listeners `json:"listeners,omitempty"`
	ACLs      string              `json:"acls,omitempty"`
	Keyed     bool                `json:"keyed,omitempty"`
}

func securityOf(rec registry.BrokerRecord) Security {
	return Security{rec.Listeners, rec.ACLs, rec.Keyed}
}

// usesRecords reports whether the daemon admits clients by the registry's users, ACLs or key.
func (s Security) usesRecords() bool { return s.Keyed || s.hasUsers() }

// hasUsers reports whether the daemon tells its clients apart by passwords or ACLs.
func (s Security) hasUsers() bool {
	for _, l := range s.Listeners.All() {
		if l.Protocol == "SASL_PLAINTEXT" || l.Protocol == "SASL_SSL" {
			return true
		}
	}
	return s.ACLs != ""
}

// security returns the Security of the brokers that have any, or nil.
func (t Tree) security() (brokers map[int32]Security) {
	for _, kv := range t.Keys {
		if !strings.HasPrefix(kv.Key, t.Root.Brokers()) {
			continue
		}
		if id, rec, err := t.Root.ParseBroker(kv); err == nil && securityOf(rec) != (Security{}) {
			if brokers == nil {
				brokers = map[int32]Security{}
			}
			brokers[id] = securityOf(rec)
		}
	}
	return brokers
}

// compareDaemons finds the daemons that admit clients otherwise than the rest.
func (c *checker) compareDaemons() {
	ids := slices.DeleteFunc(slices.Sorted(maps.Keys(c.brokers)), func(id int32) bool { return c.brokers[id].rec.Host == "" })
	if len(ids) > 1 {
		c.compareACLModes(ids)
		c.compareListeners(ids)
	}
}

func (c *checker) compareACLModes(ids []int32) {
	mode := func(id int32) string { return cmp.Or(c.brokers[id].rec.ACLs, access.ModeOff) }
	strictness := map[string]int{access.ModeLog: 1, access.ModeEnforce: 2}
	strictest := slices.MaxFunc(ids, func(a, b int32) int { return strictness[mode(a)] - strictness[mode(b)] })
	for _, id := range ids {
		if mode(id) != mode(strictest) {
			c.find(CodeACLsDiffer, c.brokers[id].kv, fmt.Sprintf("daemon %d has --acls %s, but daemon %d has %s", id, mode(id), strictest, mode(strictest)))
		}
	}
}

func (m *model) noteLaxerDaemon(p registry.Location, kv registry.KV) {
	var d access.LaxerDaemon
	if err := json.Unmarshal(kv.Value, &d); err != nil {
		m.unreadable(p, kv, err)
		return
	}
	m.note(CodeACLsDiffer, p, kv, d.Error())
}

func (c *checker) compareListeners(ids []int32) {
	first := map[string]int32{} // the lowest broker with each listener
	for _, id := range slices.Backward(ids) {
		for name := range c.brokers[id].rec.Listeners.All() {
			first[name] = id
		}
	}
	for _, name := range slices.Sorted(maps.Keys(first)) {
		protocol := c.brokers[first[name]].rec.Listeners.All()[name].Protocol
		for _, id := range ids {
			b := c.brokers[id]
			switch l, ok := b.rec.Listeners.All()[name]; {
			case !ok:
				c.find(CodeListenerMissing, b.kv, fmt.Sprintf("daemon %d lacks listener %s, which daemon %d has", id, name, first[name]))
			case l.Protocol != protocol:
				c.find(CodeListenerMissing, b.kv, fmt.Sprintf("listener %s is %s on daemon %d, but %s on daemon %d", name, l.Protocol, id, protocol, first[name]))
			}
		}
	}
}

// checkAccess returns the findings about users, ACLs and the cluster key, if a daemon uses them.
// open says that etcd has admitted the doctor without credentials.
func (d *Doctor) checkAccess(ctx context.Context, brokers map[int32]Security, open bool) (found []Finding, _ error) {
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	found, err := d.checkRevocations(ctx)
	if err != nil || !slices.ContainsFunc(slices.Collect(maps.Values(brokers)), Security.usesRecords) {
		return found, err
	}
	table, err := access.Load(ctx, d.Store, d.Root)
	if errors.Is(err, registry.ErrPermission) { // a role may lack these keys on purpose
		return found, nil
	}
	if err != nil {
		return nil, err
	}
	if open && slices.ContainsFunc(slices.Collect(maps.Values(brokers)), Security.hasUsers) {
		found = append(found, newFinding(CodeRegistryOpen, registry.Location{Path: "/"}, "etcd serves its keys without a password or client certificate"))
	}
	for _, u := range table.Users() {
		if u.Profile == nil {
			continue
		}
		if what := pemfile.DescribeEnd(u.Profile.Issued, u.Profile.Expires, time.Now()); what != "" {
			key, _ := access.UserPath(d.Root, u.Name) // the table has only valid names
			found = append(found, newFinding(CodeProfileExpiring, d.Root.Locate(key),
				fmt.Sprintf("profile %s %s; run: muster profiles renew %[1]s --dir DIR", safetext.ShellWord(u.Name), what)))
		}
	}
	for _, bad := range table.Damages(access.Prefix(d.Root)) {
		found = append(found, newFinding(CodeUnreadableAccess, d.Root.Locate(bad.Key), fmt.Sprintf("%v; to remove it, run: %s", bad.Err, bad.Remedy)))
	}
	return found, nil
}

// checkRevocations finds what a restore or a revocation has left for an operator to do.
func (d *Doctor) checkRevocations(ctx context.Context) (found []Finding, _ error) {
	unconfirmed, exposed := access.UnconfirmedPath(d.Root), access.KeyExposedPath(d.Root)
	res, err := d.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(unconfirmed), registry.Get(exposed)}})
	if errors.Is(err, registry.ErrPermission) { // as for the users themselves
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the state of the revocations: %w", err)
	}
	if len(res.Items[0].KVs) > 0 {
		found = append(found, newFinding(CodeAccessUnconfirmed, d.Root.Locate(unconfirmed), access.ReviewAdvice))
	}
	if len(res.Items[1].KVs) > 0 {
		found = append(found, newFinding(CodeKeyExposed, d.Root.Locate(exposed), "a former super user may know the cluster key; run: muster registry rotate-key"))
	}
	return found, nil
}
