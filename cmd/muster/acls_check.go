package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/safetext"
)

func checkACLsCommand() *cli.Command {
	return &cli.Command{
		Name: "check", Usage: "show which ACL decides a request; the exit status is 1 for a refusal",
		Description: "Needs one operation, one resource, and --user, --host or both. Without --host, the answer ignores ACLs that are\n" +
			"limited to hosts, and lists those that would change it. The answer is that of --acls enforce, whatever the daemons use.",
		Flags:  requestFlags(&cli.StringSliceFlag{Name: "host", Usage: "`ADDRESS` of the client; without --user, the client is the user of that network"}),
		Action: checkACLs,
	}
}

// The values of aclVerdict.Reason.
const (
	reasonACL        = "acl"
	reasonNoACL      = "no-acl"
	reasonSuper      = "super-user"
	reasonUnreadable = "unreadable-acl"
)

// aclVerdict is the result of acls check.
type aclVerdict struct {
	Allowed   bool             `json:"allowed"`
	Principal string           `json:"principal"`
	Host      netip.Addr       `json:"host,omitzero"`
	Operation access.Operation `json:"operation"`
	access.Resource
	Reason     string     `json:"reason"`
	ACL        *aclFacts  `json:"acl"`        // the one that decides
	Exceptions []aclFacts `json:"exceptions"` // without a host: the ACLs that decide otherwise for some
	enforcement
}

func checkACLs(c *cli.Context) error {
	f, err := readACLFilter(c)
	if err != nil {
		return err
	}
	who, err := f.oneClient()
	if err != nil {
		return err
	}
	if len(f.operations) != 1 || len(f.resources) != 1 {
		return wrongUse("want one --operation, and one of " + wantResource)
	}
	if err := checkOperation(f.operations[0], f.resources[0].Type); err != nil {
		return err
	}
	return withAccess(c, func(ctx context.Context, cl *accessClient) (err error) {
		v := cl.judgeRequest(who, f.operations[0], f.resources[0])
		if v.enforcement, err = cl.enforcement(ctx); err != nil {
			return err
		}
		err = show(c, v, v.print)
		cl.noticeUnknownUser(c, v.Principal)
		cl.noticeDamage(c, access.Prefix(cl.root))
		v.noticeGaps(c)
		if err == nil && !v.Allowed {
			return errors.New("the ACLs refuse the request")
		}
		return err
	})
}

func (f aclFilter) oneClient() (who access.Client, err error) {
	if max(len(f.principals), len(f.hosts)) != 1 {
		return who, wrongUse("want one --user, one --host, or both")
	}
	if f.principals != nil {
		who.Principal = f.principals[0]
	}
	if f.hosts != nil {
		if who.Address, err = netip.ParseAddr(f.hosts[0]); err != nil {
			return who, wrongUse("--host %q: want the address of one client, such as 10.2.0.7", f.hosts[0])
		}
	}
	return who, nil
}

func (cl *accessClient) judgeRequest(who access.Client, op access.Operation, r access.Resource) aclVerdict {
	d := cl.Table.Decide(who, op, r)
	v := aclVerdict{Allowed: d.Allowed, Principal: d.Principal, Host: who.Address, Operation: op, Resource: r, Reason: reasonNoACL, Exceptions: []aclFacts{}}
	switch {
	case d.Super:
		v.Reason = reasonSuper
	case d.Unreadable:
		first := cl.Table.Damages(access.ACLsPrefix(cl.root))[0]
		v.Reason, v.ACL = reasonUnreadable, &cl.factsOfACLs(access.Entry{Key: first.Key})[0]
	case d.ACL != nil:
		v.Reason, v.ACL = reasonACL, &cl.factsOfACLs(*d.ACL)[0]
	}
	if !who.Address.IsValid() {
		v.Exceptions = cl.factsOfACLs(cl.Table.Exceptions(d.Principal, op, r)...)
	}
	return v
}

func (v aclVerdict) print(w io.Writer) {
	answer := "refused"
	if v.Allowed {
		answer = "allowed"
	}
	if len(v.Exceptions) > 0 {
		answer += ", except from some hosts"
	}
	request := fmt.Sprintf("%s %s on %s", safetext.Name(v.Principal), v.Operation, resourceText(v.Resource))
	if v.Host.IsValid() {
		request += " from " + v.Host.String()
	}
	say(w, "%s: %s", answer, request)
	switch {
	case v.Reason == reasonSuper:
		say(w, "reason: it is a super user")
	case v.Reason == reasonNoACL && len(v.Exceptions) > 0:
		say(w, "reason: no ACL allows it from every host")
	case v.Reason == reasonNoACL:
		say(w, "reason: no ACL allows it")
	case v.Reason == reasonACL && v.ACL.Operation != v.Operation && v.ACL.Operation != access.All:
		say(w, "reason: %s, which implies %s", v.ACL, v.Operation)
	default:
		say(w, "reason: %s", v.ACL)
	}
	sayACLs(w, "exception", v.Exceptions)
	if len(v.Exceptions) > 0 {
		say(w, "--host ADDRESS gives the answer for one client")
	}
}
