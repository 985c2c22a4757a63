package access

import (
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
)

// Exceptions returns the ACLs that reverse, for some hosts, what Decide says of a client
// whose address is unknown.
func (t *Table) Exceptions(c Client, op Operation, r Resource) []Entry {
	d := t.Decide(c, op, r)
	beyondACLs := c.IsViewer() && (op != Read || r.Type != TypeTopic)
	denied := d.ACL != nil && d.ACL.Deny
	if beyondACLs || d.Super || d.Unreadable || denied {
		return nil
	}
	opposed := t.ACLs(func(a ACL) bool {
		asViewer := c.IsViewer() && a.Principal == ViewerUser
		return a.Deny == d.Allowed && (a.Principal == d.Principal || a.Principal == Everybody || asViewer) && a.Type == r.Type && a.Covers(r.Name)
	})
	return slices.DeleteFunc(opposed, func(e Entry) bool { return !e.concerns(op, e.network.Addr()) })
}

// A Damage describes an unreadable record to an operator.
type Damage struct {
	Key    string
	Err    error
	Effect string
	Remedy string // a command that deletes or replaces the record
}

// Damages describes the unreadable records below prefix, in the order of their keys.
func (t *Table) Damages(prefix string) (found []Damage) {
	unreadable := t.Unreadable()
	for _, key := range slices.Sorted(maps.Keys(unreadable)) {
		if !strings.HasPrefix(key, prefix) {
			continue
		}
		d := Damage{key, unreadable[key], "Muster's own processes cannot authenticate", "muster registry rotate-key"}
		if id, ok := strings.CutPrefix(key, ACLsPrefix(t.root)); ok {
			d.Effect = "it may be a deny, so --acls enforce refuses everybody but super users"
			d.Remedy = "muster acls delete --id " + safetext.ShellWord(id)
		} else if name, ok := strings.CutPrefix(key, UsersPrefix(t.root)); ok {
			d.Effect = "the daemons ignore this user"
			d.Remedy = "muster users delete --user " + safetext.ShellWord(name)
		}
		found = append(found, d)
	}
	return found
}
