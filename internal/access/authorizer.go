package access

// The values of --acls.
const (
	ModeOff     = "off"
	ModeLog     = "log"
	ModeEnforce = "enforce"
)

// An Authorizer applies a Table to requests. A nil Authorizer stands for ModeOff, and allows
// everything.
type Authorizer struct {
	Table   *Table
	Enforce bool // false for ModeLog
	Off     bool // ModeOff, at a port that admits viewers or profiles; see For
	// OnRefusal, if set, hears of each refusal by Authorize or Demand, whether it is enforced or not.
	OnRefusal func(Client, Operation, Resource, Decision)
}

// Authorize reports whether to serve a request that names r.
func (a *Authorizer) Authorize(c Client, op Operation, r Resource) bool {
	return a == nil || a.authorize(c, op, r, a.Binds(c))
}

// Demand is Authorize as with ModeEnforce, in every mode. It is for the changes of users and ACLs,
// which would outlast a laxer mode.
func (a *Authorizer) Demand(c Client, op Operation, r Resource) bool {
	return a == nil || a.authorize(c, op, r, true)
}

func (a *Authorizer) authorize(c Client, op Operation, r Resource, binds bool) bool {
	d := a.Table.decideRepeated(c, op, r)
	d.Waived = !d.Allowed && !binds
	if !d.Allowed && a.OnRefusal != nil {
		a.OnRefusal(c, op, r, d)
	}
	return d.Allowed || d.Waived
}

// Binds reports whether a refusal of c is enforced.
func (a *Authorizer) Binds(c Client) bool { return a.Enforce || c.Profile || c.IsViewer() }

// IsStranger reports whether the daemon must store nothing about c's requests for records. That is so if c
// may only look, and if the ACLs are enforced and c has neither a user nor a right on any topic.
func (a *Authorizer) IsStranger(c Client) bool {
	switch {
	case a == nil || !a.Binds(c):
		return false
	case c.Agent || c.IsViewer():
		return true
	case c.Principal != "" && c.Principal != Anonymous:
		return false
	}
	d := a.Table.DecideAny(c, Describe, TypeTopic)
	return d.Principal == Anonymous && !d.Allowed
}

// For returns the Authorizer of c's requests.
func (a *Authorizer) For(c Client) *Authorizer {
	if a != nil && a.Off && !a.Binds(c) {
		return nil
	}
	return a
}

// Shows is like Authorize, but reports no refusal. It filters lists, of which a client is expected
// to see only a part.
func (a *Authorizer) Shows(c Client, op Operation, r Resource) bool {
	return a == nil || !a.Binds(c) || a.Grants(c, op, r)
}

// Grants reports what the ACLs say, enforced or not. Where either of two rights is enough, call it
// for the first and Authorize for the second.
func (a *Authorizer) Grants(c Client, op Operation, r Resource) bool {
	return a == nil || a.Table.Decide(c, op, r).Allowed
}

// GrantsAny is like Grants, for at least one resource of a type.
func (a *Authorizer) GrantsAny(c Client, op Operation, kind ResourceType) bool {
	return a == nil || a.Table.DecideAny(c, op, kind).Allowed
}

// Operations returns the bits 1<<operation of the operations that c is served on r.
func (a *Authorizer) Operations(c Client, r Resource) int32 {
	bits := r.Type.Operations()
	for op := Read; op <= TwoPhaseCommit; op++ {
		if bits&(1<<op) != 0 && !a.Shows(c, op, r) {
			bits &^= 1 << op
		}
	}
	return bits
}
