package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DescribeUserScramCredentials (key 50): the mechanisms and iterations of the passwords of some
// users, or of all if none is named. A user without a password is RESOURCE_NOT_FOUND.
//
// Versions:
//
//	0    the only one

func (h *handlers) describeCredentials(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DescribeUserSCRAMCredentialsRequest)
	return withRegistry(func(ctx context.Context) kmsg.Response {
		resp := kmsg.NewPtrDescribeUserSCRAMCredentialsResponse()
		refused := h.openUsers(ctx, r, access.Describe)
		resp.ErrorCode, resp.ErrorMessage = h.code(refused), detail(refused)
		if refused == nil && len(req.Users) == 0 {
			for _, u := range h.opts.AccessEditor.Table.Users() {
				if len(u.Credentials) > 0 {
					resp.Results = append(resp.Results, describeUser(u))
				}
			}
		}
		first, again := unique(len(req.Users), func(i int) string { return req.Users[i].Name })
		for _, i := range first {
			var u access.User
			name, err := req.Users[i].Name, refused
			switch {
			case err != nil:
			case again[name]:
				err = errUserTwice
			default:
				u, _ = h.opts.AccessEditor.Table.User(name)
				if len(u.Credentials) == 0 {
					err = refuse(kerr.ResourceNotFound, "the user has no password")
				}
			}
			out := describeUser(u)
			out.User, out.ErrorCode, out.ErrorMessage = name, h.code(err), detail(err)
			resp.Results = append(resp.Results, out)
		}
		return resp
	})
}

func describeUser(u access.User) kmsg.DescribeUserSCRAMCredentialsResponseResult {
	out := kmsg.DescribeUserSCRAMCredentialsResponseResult{User: u.Name}
	for _, m := range []int8{scramSHA256, scramSHA512} {
		if c, ok := u.Credentials[mechanismOf(m)]; ok {
			out.CredentialInfos = append(out.CredentialInfos, kmsg.DescribeUserSCRAMCredentialsResponseResultCredentialInfo{Mechanism: m, Iterations: c.Iterations})
		}
	}
	return out
}
