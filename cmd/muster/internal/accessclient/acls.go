package accessclient

import (
	"fmt"
	"io"
	"strings"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
)

// ACLFacts is an ACL as it is shown.
type ACLFacts struct {
	ID          string `json:"id"` // the last part of its key
	*access.ACL        // nil if it is unreadable
}

// FactsOfACLs returns the entries as they are printed.
func (cl *Client) FactsOfACLs(entries ...access.Entry) []ACLFacts {
	facts := make([]ACLFacts, len(entries))
	for i, e := range entries {
		facts[i].ID = strings.TrimPrefix(e.Key, access.ACLsPrefix(cl.Root))
		if e.ACL != (access.ACL{}) {
			facts[i].ACL = &e.ACL
		}
	}
	return facts
}

func (a ACLFacts) permission() string {
	if a.Deny {
		return "deny"
	}
	return "allow"
}

func (a ACLFacts) String() string {
	if a.ACL == nil {
		return "unreadable ACL " + safetext.Name(a.ID)
	}
	on := ResourceText(a.Resource)
	switch {
	case a.Prefixed:
		on = fmt.Sprintf("%ss with prefix %s", a.Type, safetext.Name(a.Name))
	case a.Name == access.Wildcard:
		on = fmt.Sprintf("all %ss", a.Type)
	}
	if a.Host != access.Wildcard {
		on += " from " + a.Host
	}
	return fmt.Sprintf("%s %s %s on %s", a.permission(), safetext.Name(a.Principal), a.Operation, on)
}

// ResourceText names r in a sentence.
func ResourceText(r access.Resource) string {
	if r == access.Cluster() {
		return "the cluster"
	}
	return r.Type.String() + " " + safetext.Name(r.Name)
}

// PrintACLs prints a table of acls.
func PrintACLs(w io.Writer, acls []ACLFacts) {
	output.Row(w, "PRINCIPAL", "PERMISSION", "OPERATION", "TYPE", "NAME", "PATTERN", "HOSTS")
	for _, a := range acls {
		pattern := "literal"
		if a.Prefixed {
			pattern = "prefixed"
		}
		output.Row(w, output.Cell(a.Principal), a.permission(), a.Operation, a.Type, output.Cell(a.Name), pattern, a.Host)
	}
}
