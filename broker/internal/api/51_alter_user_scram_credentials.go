package api

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// AlterUserScramCredentials (key 51): sets or deletes one credential of each of some users.
//
// A user is created with its first credential, and deleted with its last, unless it has networks, a profile
// or grants, or is a super user. Grants keep the user because they would go with it, and Kafka's tools replace
// a password by a deletion and a later upsertion. A user that is named twice is DUPLICATE_RESOURCE, and stays as it is.
//
// The connections that have logged in with a replaced or deleted credential end. The request's own one ends after the response.
//
// Versions:
//
//	0    the only one

func (h *handlers) alterCredentials(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.AlterUserSCRAMCredentialsRequest)
	return withRegistry(func(ctx context.Context) kmsg.Response {
		resp := kmsg.NewPtrAlterUserSCRAMCredentialsResponse()
		refused := h.openUsers(ctx, r, access.Alter)
		var changes []credentialChange
		for _, in := range req.Deletions {
			changes = append(changes, credentialChange{in.Name, mechanismOf(in.Mechanism), nil})
		}
		for i, in := range req.Upsertions {
			changes = append(changes, credentialChange{in.Name, mechanismOf(in.Mechanism), &req.Upsertions[i]})
		}
		first, again := unique(len(changes), func(i int) string { return changes[i].user })
		resp.Results = make([]kmsg.AlterUserSCRAMCredentialsResponseResult, len(first))
		each(len(first), func(i int) {
			c, err := changes[first[i]], cmp.Or(refused, editError(ctx.Err()))
			switch invalid := access.ValidateUserName(c.user); {
			case err != nil:
			case again[c.user]:
				err = errUserTwice
			case invalid != nil:
				err = refuse(kerr.UnacceptableCredential, "%v", invalid)
			case c.mechanism == "":
				err = refuse(kerr.UnsupportedSaslMechanism, "unknown SCRAM mechanism")
			default:
				if access.UserPrefix+c.user == r.Client.Principal {
					r.ChangesLogin()
				}
				err = editError(h.opts.AccessEditor.ChangeUser(ctx, c.user, func(u *access.User, _ bool) (bool, error) {
					keep, err := c.applyTo(u)
					return keep || len(h.opts.AccessEditor.Table.Grants(u.Name)) > 0, err
				}))
				if c.set == nil {
					h.audit.Record(eventOf(r, "delete password", c.user, err))
				}
			}
			resp.Results[i] = kmsg.AlterUserSCRAMCredentialsResponseResult{User: c.user, ErrorCode: h.code(err), ErrorMessage: detail(err)}
		})
		return resp
	})
}

type credentialChange struct {
	user      string
	mechanism access.Mechanism
	set       *kmsg.AlterUserSCRAMCredentialsRequestUpsertion // nil deletes
}

func (c credentialChange) applyTo(u *access.User) (keep bool, err error) {
	if c.set == nil {
		if _, ok := u.Credentials[c.mechanism]; !ok {
			return false, refuse(kerr.ResourceNotFound, "the user has no password for %s", c.mechanism)
		}
		u.RevokePassword(c.mechanism)
		return len(u.Credentials) > 0 || len(u.Networks) > 0 || u.Super || u.Profile != nil, nil
	}
	credential := c.mechanism.Credential(c.set.SaltedPassword, c.set.Salt, c.set.Iterations)
	if err := credential.Validate(c.mechanism); err != nil {
		return false, refuse(kerr.UnacceptableCredential, "%v", err)
	}
	if size := len(credential.StoredKey); len(c.set.SaltedPassword) != size { // anybody could guess an empty one
		return false, refuse(kerr.UnacceptableCredential, "a salted password of %s must have %d bytes", c.mechanism, size)
	}
	if u.Credentials == nil {
		u.Credentials = map[access.Mechanism]access.Credential{}
	}
	u.RevokePassword(c.mechanism)
	credential.Explicit = true
	u.Credentials[c.mechanism] = credential
	return true, nil
}
