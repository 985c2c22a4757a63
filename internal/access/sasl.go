package access

import (
	"bytes"
	"crypto/hmac"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
)

// Why an exchange fails. No error quotes a token. The client must not learn which one it was.
var (
	errMalformed     = errors.New("malformed SASL token")
	errAuthorization = errors.New("the authorization id differs from the user name")
	errNonce         = errors.New("the nonce or the channel binding differs from the first message")
	errUnknownUser   = errors.New("unknown user")
	errNoPassword    = errors.New("the user has no password for this mechanism")
	errWrongPassword = errors.New("wrong password")
)

// ErrNewSalt means that the password was set between the two messages of SCRAM. The client may have the right one, and should try again.
var ErrNewSalt = errors.New("the password was set during the login")

// An Exchange is the server's side of one login with PLAIN (RFC 4616) or SCRAM (RFC 5802).
// It does no I/O.
type Exchange struct {
	Table     *Table
	Mechanism Mechanism
	Nonce     string // the server's part: random, printable and without commas

	user User // zero if the client has named none that exists
	over bool
	// proven names the credential of user with which the login has succeeded.
	proven Mechanism

	// From the first message of SCRAM.
	name, header, clientNonce, transcript string
	salt                                  []byte
}

// Step takes the client's next token and returns the reply. done means that the user has logged in.
func (x *Exchange) Step(token []byte) (reply []byte, done bool, err error) {
	switch {
	case x.over:
		err = errMalformed
	case x.Mechanism == Plain:
		err = x.plain(string(token))
	case x.transcript == "":
		reply, err = x.scramFirst(string(token))
		x.over = err != nil
		return reply, false, err
	default:
		reply, err = x.scramFinal(string(token))
	}
	x.over = true
	return reply, err == nil, err
}

// Principal returns whom the client claims to be. It is empty for an unknown user, whose name may
// be a password that was typed into the wrong field.
func (x *Exchange) Principal() string {
	if x.user.Name == "" {
		return ""
	}
	return UserPrefix + x.user.Name
}

// Validity returns a function that reports whether a completed login still holds. It ends when the
// credential with which the client has logged in is replaced or deleted.
func (x *Exchange) Validity() func() bool {
	table, name, m := x.Table, x.user.Name, x.proven
	proven := x.user.Credentials[m].StoredKey
	return func() bool {
		u, _ := table.User(name)
		now, ok := u.Credentials[m]
		return ok && bytes.Equal(now.StoredKey, proven)
	}
}

// credential returns the user's credential. With an error it returns one that no password matches
// and whose salt is stable, so that the exchange does not tell who exists.
func (x *Exchange) credential(m Mechanism, name string) (Credential, error) {
	decoy := Credential{Salt: m.mac(x.Table.decoySecret(), "salt of "+name)[:saltSize], Iterations: MinIterations}
	x.user, _ = x.Table.User(name)
	if c, ok := x.user.Credentials[m]; ok {
		return c, nil
	}
	if x.user.Name == "" {
		return decoy, errUnknownUser
	}
	return decoy, errNoPassword
}

func (x *Exchange) plain(token string) error {
	parts := strings.SplitN(token, "\x00", 4)
	if len(parts) != 3 || parts[1] == "" || parts[2] == "" {
		return errMalformed
	}
	as, name, password := parts[0], parts[1], parts[2]
	if as != "" && as != name {
		return errAuthorization
	}
	// kafka-configs may have set either mechanism, or each to another password.
	for _, m := range []Mechanism{ScramSHA256, ScramSHA512} {
		stored, _ := x.credential(m, name)
		if m.matches(stored, password) {
			x.proven = m
			return nil
		}
	}
	switch {
	case x.user.Name == "":
		return errUnknownUser
	case len(x.user.Credentials) == 0:
		return errNoPassword
	}
	return errWrongPassword
}

// scramFirst answers "n,[a=name],n=name,r=nonce[,extensions]".
func (x *Exchange) scramFirst(token string) ([]byte, error) {
	parts := strings.SplitN(token, ",", 5)
	if len(parts) < 4 || parts[0] != "n" && parts[0] != "y" { // channel binding is not offered
		return nil, errMalformed
	}
	name, hasName := strings.CutPrefix(parts[2], "n=")
	nonce, hasNonce := strings.CutPrefix(parts[3], "r=")
	if !hasName || !hasNonce || name == "" || nonce == "" || strings.Count(name, "=") != strings.Count(name, "=2C")+strings.Count(name, "=3D") {
		return nil, errMalformed
	}
	if parts[1] != "" && parts[1] != "a="+name {
		return nil, errAuthorization
	}
	x.name = strings.ReplaceAll(strings.ReplaceAll(name, "=2C", ","), "=3D", "=")
	x.header, x.clientNonce = parts[0]+","+parts[1]+",", nonce
	c, _ := x.credential(x.Mechanism, x.name) // scramFinal reports the error
	x.salt = c.Salt
	reply := fmt.Sprintf("r=%s%s,s=%s,i=%d", nonce, x.Nonce, base64.StdEncoding.EncodeToString(c.Salt), c.Iterations)
	x.transcript = token[len(x.header):] + "," + reply + ","
	return []byte(reply), nil
}

// scramFinal answers "c=header,r=nonce[,extensions],p=proof".
func (x *Exchange) scramFinal(token string) ([]byte, error) {
	m := x.Mechanism
	message, encoded, _ := strings.Cut(token, ",p=")
	proof, err := base64.StdEncoding.DecodeString(encoded)
	parts := strings.SplitN(message, ",", 3)
	if err != nil || len(proof) != m.newHash().Size() || len(parts) < 2 {
		return nil, errMalformed
	}
	// librdkafka before 2.6.1 repeats its own nonce in front.
	nonce := x.clientNonce + x.Nonce
	if parts[0] != "c="+base64.StdEncoding.EncodeToString([]byte(x.header)) || parts[1] != "r="+nonce && parts[1] != "r="+x.clientNonce+nonce {
		return nil, errNonce
	}
	c, err := x.credential(m, x.name) // again, in case the password has changed
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(c.Salt, x.salt) {
		return nil, ErrNewSalt
	}
	clientKey := m.mac(c.StoredKey, x.transcript+message)
	subtle.XORBytes(clientKey, clientKey, proof)
	if !hmac.Equal(m.sum(clientKey), c.StoredKey) {
		return nil, errWrongPassword
	}
	x.proven = m
	return base64.StdEncoding.AppendEncode([]byte("v="), m.mac(c.ServerKey, x.transcript+message)), nil
}
