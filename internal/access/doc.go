// Package access has the users, the ACLs and the cluster key, and decides what a client may do.
//
// The records are below [Prefix] in the registry. A [Table] is a copy of them, an [Editor] changes
// them, and an [Authorizer] applies a Table to requests.
//
// # Decisions
//
// A super user may do everything. Otherwise a matching deny refuses a request, a matching allow
// admits it, and everything else is refused.
//
// # Revocations
//
// Each daemon confirms in the registry which records it has applied, and the commands wait for that; see
// package daemons. Before it confirms, it saves a [Copy], which a restore prefers to an older backup.
//
// A user is deleted with its grants, and its denies stay. kafka-configs therefore deletes no user that
// has grants: without its last password, the user stays until muster users deletes it.
//
// # Passwords
//
// SASL listeners offer SCRAM-SHA-256 and SCRAM-SHA-512. They offer PLAIN over TLS, to clients on
// loopback, or with --insecure. PLAIN is checked against the SCRAM keys, so no password is stored.
// Kerberos, OAUTHBEARER and delegation tokens are not supported.
//
// muster users sets both SCRAM mechanisms. kafka-configs --entity-type users changes the same
// records, but never --super or --network. When it replaces or deletes a password from muster
// users, that password stops working for all mechanisms. The credentials that it sets itself are
// separate, as in Kafka. With --connections-max-reauth-ms, a client must authenticate again within
// that time, as the same user (KIP-368). Any other request after that time closes its connection.
//
// Muster differs from Kafka in these ways:
//
//   - An unknown user fails like a wrong password. Its made-up salt looks like one from muster
//     users, not like one from kafka-configs.
//   - SCRAM works with librdkafka before 2.6.1, which repeats its nonce.
//
// Failed logins never lock a user out, since anybody could use that against the user. The log omits
// the name of an unknown user, because it may be a mistyped password.
//
// # Certificates
//
// A principal is the subject as Java's X500Principal prints it, so ACLs can be copied from Kafka.
//
// Three rare encodings differ from Java 17, because Muster prints their text: BMPString,
// NumericString, and TeletexString beyond ASCII.
package access
