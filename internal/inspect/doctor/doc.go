// Package doctor finds and repairs inconsistencies in a registry, describes its events, and lists
// its brokers. It writes only the repairs that its caller asks for.
//
// A [Doctor] finds what is wrong. It reads the registry, asks the brokers, and looks a second
// time at what may only be a change under way. Each [Finding] says what it means and what to
// do, and some have a [Repair]. A [Follower] and a [GroupFollower] report changes as they happen.
//
// The checks, [Confirm] and [Narrate] do no I/O.
//
// # What the doctor cannot judge
//
// A certificate is a finding in the last quarter of its life, but for 30 days at most. The doctor
// fetches it from the listener, so it sees neither CAs nor the certificates of clients. If the
// doctor has a certificate for etcd, it does not test whether etcd demands one.
//
// The doctor does not judge a topic that a daemon is still creating or deleting. It also skips
// offsets whose home broker or coordinator does not respond.
package doctor
