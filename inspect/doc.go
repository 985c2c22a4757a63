// Package inspect finds and repairs inconsistencies in a registry, describes its events, and lists
// its brokers. It writes only the repairs that its caller asks for.
//
// A [Doctor] finds what is wrong. It reads the registry, asks the brokers, and looks a second
// time at what may only be a change under way. Each [Finding] says what it means and what to
// do, and some have a [Repair]. A [Follower] and a [GroupFollower] report changes as they happen.
//
// [Check], [Confirm] and [Narrate] do no I/O, so they also serve callers that have read the keys.
package inspect
