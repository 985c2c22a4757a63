package etcdclient

// ConfirmsRenewal reports whether a quorum read confirms the answer to a renewal, given the terms of both.
// Muster's etcd server and this client share the rule.
//
// etcd's leader renews a lease in its own memory, without asking anybody. A leader that has stood still
// may have a successor that it does not know of, and that successor lets the lease expire. So an answer
// counts only with a quorum read that began after the renewal was sent:
//
//   - When the read has succeeded, its member is in the reading leader's term, or in a later one. Call
//     the member's term at that time the read's term.
//   - A quorum has followed the reading leader after the read began. So each leader of a term after the
//     read's takes office after the renewal was sent, and then gives all leases their full time to live.
//   - The term in a renewal's answer is the member's term before the renewal, and the member has used the
//     leader of that term or of a later one. So the answer counts if the read's term is no later.
//
// That leader has all leases that were granted before, so the same rule holds for "lease not found".
// If the read does not confirm the answer, it does confirm a renewal that the same member gets afterwards.
// The rule uses no clock, because a suspended host and a stalled disk escape all clocks of a process.
//
// An external etcd tells only the term of the last entry that a member has applied. If a woken leader catches up
// by a snapshot, and no entry follows, that term is too old, and confirms a stale answer. The embedded etcd asks Raft.
func ConfirmsRenewal(readTerm, answerTerm uint64) bool { return readTerm <= answerTerm }

// ConfirmedHeader is in the gRPC header of a keep-alive stream whose server confirms each answer by
// itself. On any other stream the client has to do so.
const ConfirmedHeader = "muster-renewals-confirmed"
