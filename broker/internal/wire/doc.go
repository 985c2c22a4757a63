// Package wire speaks Kafka's protocol on a socket: frames, headers, the version
// table, and the order of answers. What a request means is the handlers' business
// (package api); the codec is kmsg. Only the daemon needs this package.
//
// A connection has two goroutines:
//
//	         ┌──────── reader ────────┐   pending    ┌───── writer ─────┐
//	socket → │ frame → decode → Handler │ → Answer … → │ Answer → encode  │ → socket
//	         └────────────────────────┘  (bounded)   └──────────────────┘
//
// The reader calls the Handler, which does the part of a request that must happen
// in the order of arrival (an append) and returns an Answer: the part that may
// wait (for an fsync, for more data). The writer runs the Answers one by one, in
// the same order, which is the order in which clients expect them. So the appends
// of pipelined produce requests are all in the log before the first is answered,
// and share an fsync; and the reader, which never waits for an Answer, notices at
// once when the client goes away, and cancels what the writer waits for.
//
// The reader itself writes a small response that has nothing to wait for (Request.Respond).
//
// An answer may be Scattered: parts of it are regions of files, which the writer has the
// system send from there (region.go).
//
// A connection on which nothing happens is down to its reader, and that to a byte to
// read into (doze.go).
//
// With an Endpoint, TLS and SASL run before the reader's loop (login.go). Until then the
// connection waits in a bounded lobby, and only ApiVersions reaches a Handler.
//
// Before a Shutdown, the server can end the connections of producers that do not retry
// in a way that loses no request (dismiss.go).
//
// Invariants:
//   - nothing is allocated before the size that asks for it has been checked: that of a
//     frame, and of all that the codec will make of it (layout.go, measure.go);
//   - a bad frame ends its own connection, with one line in the log, after the
//     requests before it have been answered;
//   - requests read but not answered are bounded in number and bytes; at the bound
//     the reader stops reading, and TCP makes the client wait; the memory of large
//     requests is bounded over all connections, too (pool.go).
package wire
