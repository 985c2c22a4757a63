package acls

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
)

func checkACLsCommand() *cli.Command {
	return &cli.Command{
		Name: "check", Usage: "show which ACL decides a request; the exit status is 1 for a refusal",
		Description: "Needs one operation, one resource, and --user, --host or both. Without --host, the answer ignores ACLs that are\n" +
			"limited to hosts, and lists those that would change it. The answer is that of --acls enforce, whatever the daemons use.",
		Flags:  requestFlags(&cli.StringSliceFlag{Name: "host", Config: cmdline.Trimmed(), Usage: "`ADDRESS` of the client; without --user, the client is the user of that network"}),
		Action: checkACLs,
	}
}

// The values of aclVerdict.Reason.
const (
	reasonACL        = "acl"
	reasonNoACL      = "no-acl"
	reasonViewer     = "viewer"
	reasonAgent      = "agent"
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
	Reason     string                  `json:"reason"`
	ACL        *accessclient.ACLFacts  `json:"acl"`        // the one that decides
	Exceptions []accessclient.ACLFacts `json:"exceptions"` // without a host: the ACLs that decide otherwise for some
	accessclient.Enforcement
}

func checkACLs(ctx context.Context, c *cli.Command) error {
	f, err := readACLFilter(c)
	if err != nil {
		return err
	}
	who, err := f.oneClient()
	if err != nil {
		return err
	}
	if len(f.operations) != 1 || len(f.resources) != 1 {
		return cmdline.WrongUse("want one --operation, and one of " + wantResource)
	}
	if err := checkOperation(f.operations[0], f.resources[0].Type); err != nil {
		return err
	}
	return accessclient.With(ctx, c, func(ctx context.Context, cl *accessclient.Client) (err error) {
		who := asLoggedIn(c, cl, who)
		v := judgeRequest(cl, who, f.operations[0], f.resources[0])
		if v.Enforcement, err = accessclient.ReadEnforcement(ctx, cl.Client); err != nil {
			return err
		}
		err = output.Show(c, v, v.print)
		cl.NoticeUnknownUser(c, v.Principal)
		cl.NoticeDamage(c, access.Prefix(cl.Root))
		if !who.Profile {
			v.NoticeGaps(c)
		}
		if err == nil && !v.Allowed {
			return errors.New("the ACLs refuse the request")
		}
		return err
	})
}

func (f aclFilter) oneClient() (who access.Client, err error) {
	if max(len(f.principals), len(f.hosts)) != 1 {
		return who, cmdline.WrongUse("want one --user, one --host, or both")
	}
	if f.principals != nil {
		who.Principal = f.principals[0]
	}
	if f.hosts != nil {
		if who.Address, err = netip.ParseAddr(f.hosts[0]); err != nil {
			return who, cmdline.WrongUse("--host %q: want the address of one client, such as 10.2.0.7", f.hosts[0])
		}
	}
	return who, nil
}

// asLoggedIn returns the client that a daemon sees when a user logs in.
func asLoggedIn(c *cli.Command, cl *accessclient.Client, who access.Client) access.Client {
	u, _ := cl.Table.User(accessclient.UserName(who.Principal))
	byProfile := who
	if u.Profile != nil {
		byProfile = u.ProfileClient(who)
	} else if who.Principal == access.ViewerUser {
		byProfile.Profile, byProfile.Viewer = true, true
	}
	if len(u.Credentials)+len(u.Networks) == 0 {
		return byProfile
	}
	if byProfile.Viewer {
		output.Notice(c, "this answer is for the user's password or network; its profile reads all that no ACL denies, and changes nothing")
	}
	return who
}

func judgeRequest(cl *accessclient.Client, who access.Client, op access.Operation, r access.Resource) aclVerdict {
	d := cl.Table.Decide(who, op, r)
	v := aclVerdict{Allowed: d.Allowed, Principal: d.Principal, Host: who.Address, Operation: op, Resource: r, Reason: reasonNoACL, Exceptions: []accessclient.ACLFacts{}}
	switch {
	case d.Super:
		v.Reason = reasonSuper
	case d.Unreadable:
		first := cl.Table.Damages(access.ACLsPrefix(cl.Root))[0]
		v.Reason, v.ACL = reasonUnreadable, &cl.FactsOfACLs(access.Entry{Key: first.Key})[0]
	case d.ACL != nil:
		v.Reason, v.ACL = reasonACL, &cl.FactsOfACLs(*d.ACL)[0]
	case who.Agent:
		v.Reason = reasonAgent
		return v
	case who.IsViewer():
		v.Reason = reasonViewer
	}
	if !who.Address.IsValid() {
		v.Exceptions = cl.FactsOfACLs(cl.Table.Exceptions(who, op, r)...)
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
	request := fmt.Sprintf("%s %s on %s", safetext.Name(v.Principal), v.Operation, accessclient.ResourceText(v.Resource))
	if v.Host.IsValid() {
		request += " from " + v.Host.String()
	}
	output.Say(w, "%s: %s", answer, request)
	switch {
	case v.Reason == reasonViewer:
		output.Say(w, "reason: a viewer changes nothing, and reads each topic that no ACL denies")
	case v.Reason == reasonAgent:
		output.Say(w, "reason: an agent only reports deaths, whatever the ACLs allow")
	case v.Reason == reasonSuper:
		output.Say(w, "reason: it is a super user")
	case v.Reason == reasonNoACL && len(v.Exceptions) > 0:
		output.Say(w, "reason: no ACL allows it from every host")
	case v.Reason == reasonNoACL:
		output.Say(w, "reason: no ACL allows it")
	case v.Reason == reasonACL && v.ACL.Operation != v.Operation && v.ACL.Operation != access.All:
		output.Say(w, "reason: %s, which implies %s", v.ACL, v.Operation)
	default:
		output.Say(w, "reason: %s", v.ACL)
	}
	sayACLs(w, "exception", v.Exceptions)
	if len(v.Exceptions) > 0 {
		output.Say(w, "--host ADDRESS gives the answer for one client")
	}
}
