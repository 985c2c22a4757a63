// Package libtext has the texts of other projects' errors that Muster looks for.
//
// An error with a code or a type is recognized by that. These have neither, or lose them on the way:
// gRPC keeps only the text of a dialer's error. A library may reword any of them, so the test of this
// package finds each in its library. The messages of etcd's log are in registry/etcd/messages.go.
package libtext

// The texts of gRPC.
const (
	// DialFailed means that no connection was made, so that a look at the port's protocol is useless.
	DialFailed = "while dialing"
	// ReadFailed means that a connection has ended, perhaps between a request and its answer.
	ReadFailed = "error reading from server"
	// TooLarge tells the limit of a message's size from the other causes of codes.ResourceExhausted.
	TooLarge = "larger than max"
	// StatusText precedes the message in the text of a status.
	StatusText = " desc = "
	// ConnectionPrefix and TransportPrefix precede the cause of a connection's failure.
	ConnectionPrefix = "connection error: desc = "
	TransportPrefix  = "transport: "
	// GotHTTP1 means that a port speaks HTTP/1.1. gRPC has it from golang.org/x/net.
	GotHTTP1 = "looked like an HTTP/1.1 header"
)

// The texts of Go's standard library.
const (
	// LookupFailed means that a dialer could not resolve a name.
	LookupFailed = "dial tcp: lookup "
	// RemoteAlert is the Op of the net.OpError for a TLS alert of the peer.
	RemoteAlert = "remote error"
	// OutOfDate means that a certificate has expired or is not valid yet. PastItsEnd follows in the first case.
	OutOfDate  = "x509: certificate has expired"
	PastItsEnd = " is after "
	// InsecureAlgorithm means that a chain is signed with SHA-1 or MD5.
	InsecureAlgorithm = "insecure algorithm"
)

// The texts of franz-go.
const (
	// ConnectionDied means that a request has got a connection which had already failed.
	ConnectionDied = "connection has died"
	// GotTLSAlert means that a broker has answered plain text with TLS.
	GotTLSAlert = "tls alert"
)

// The texts of the readers of Java's key stores.
const (
	// InvalidDigest means that a JKS store was read whole, and has another password.
	InvalidDigest = "invalid digest"
	// NoMAC means that a PKCS#12 store has nothing to check a password against.
	NoMAC = "no MAC"
	// NoPrivateKey means that a PKCS#12 store has only certificates.
	NoPrivateKey = "private key missing"
)
