package access

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"errors"
	"fmt"
	"hash"
	"maps"
	"net/netip"
	"strings"
)

// A Mechanism is the name of a SASL mechanism.
type Mechanism string

// The mechanisms. Plain has no credential of its own.
const (
	Plain       Mechanism = "PLAIN"
	ScramSHA256 Mechanism = "SCRAM-SHA-256"
	ScramSHA512 Mechanism = "SCRAM-SHA-512"
)

// Kafka's bounds of the iterations of a credential.
const (
	MinIterations = 4096
	MaxIterations = 16384
)

const saltSize = 24

// A User may have passwords, networks and a profile. Its principal is UserPrefix and its name.
type User struct {
	Name        string                   `json:"-"`
	Super       bool                     `json:"super,omitempty"`
	Networks    []netip.Prefix           `json:"networks,omitempty"`
	Credentials map[Mechanism]Credential `json:"credentials,omitempty"`
	Profile     *Profile                 `json:"profile,omitempty"`
}

// A Credential is what a server needs to check a password (RFC 5802).
type Credential struct {
	Salt       []byte `json:"salt"`
	Iterations int32  `json:"iterations"`
	StoredKey  []byte `json:"stored_key"`
	ServerKey  []byte `json:"server_key"`
	// Explicit says that a client has set the credential for this mechanism alone.
	Explicit bool `json:"explicit,omitempty"`
}

// ValidateUserName returns an error if no user can have the name.
func ValidateUserName(name string) error {
	if name == Wildcard {
		return errors.New("the user name * is reserved: in an ACL it stands for all users")
	}
	return checkName("user", name)
}

// Validate returns an error if the user cannot be stored.
func (u User) Validate() error {
	if u.IsAgent() && (u.Super || u.Profile.Viewer || len(u.Networks)+len(u.Credentials) > 0) {
		return fmt.Errorf("user %s is for agents, and can have no other rights, no password and no network", u.Name)
	}
	if len(u.Networks) > MaxNetworks {
		return fmt.Errorf("%d networks; the limit is %d", len(u.Networks), MaxNetworks)
	}
	for _, n := range u.Networks {
		if !n.IsValid() || n != n.Masked() {
			return fmt.Errorf("invalid network %s", n)
		}
	}
	for m, c := range u.Credentials {
		if err := c.Validate(m); err != nil {
			return err
		}
	}
	return ValidateUserName(u.Name)
}

// Validate returns an error if c cannot be a credential of the mechanism.
func (c Credential) Validate(m Mechanism) error {
	switch size := m.newHash().Size(); {
	case m != ScramSHA256 && m != ScramSHA512:
		return fmt.Errorf("unknown mechanism %.40q", m)
	case c.Iterations < MinIterations || c.Iterations > MaxIterations:
		return fmt.Errorf("%d iterations: want %d to %d", c.Iterations, MinIterations, MaxIterations)
	case len(c.Salt) == 0 || len(c.Salt) > MaxSalt:
		return fmt.Errorf("a salt of %d bytes: want 1 to %d", len(c.Salt), MaxSalt)
	case len(c.StoredKey) != size || len(c.ServerKey) != size:
		return fmt.Errorf("the keys of %s must have %d bytes", m, size)
	}
	return nil
}

// ValidatePassword returns an error if no user can have the password.
func ValidatePassword(password string) error {
	if password == "" || len(password) > MaxPassword || strings.ContainsRune(password, 0) {
		return fmt.Errorf("a password must have 1 to %d bytes, and no NUL character", MaxPassword)
	}
	return nil
}

// SetPassword gives the user that password for both mechanisms. It keeps a credential that has the password
// already, because a new one would end the logins of the old one.
func (u *User) SetPassword(password string) error {
	if err := ValidatePassword(password); err != nil {
		return err
	}
	credentials := map[Mechanism]Credential{}
	for _, m := range []Mechanism{ScramSHA256, ScramSHA512} {
		if old, ok := u.Credentials[m]; ok && m.matches(old, password) {
			credentials[m] = old
			continue
		}
		salt := make([]byte, saltSize)
		rand.Read(salt)
		c, err := m.hashPassword(password, salt, MinIterations)
		if err != nil {
			return err
		}
		credentials[m] = c
	}
	u.Credentials = credentials
	return nil
}

// RevokePassword deletes the credential of a mechanism, and the copy that SetPassword has made for
// the other one. Nobody has asked for that copy, so nobody would think of revoking it.
func (u *User) RevokePassword(m Mechanism) {
	delete(u.Credentials, m)
	maps.DeleteFunc(u.Credentials, func(_ Mechanism, c Credential) bool {
		// The records of release 0.3 are never Explicit, but kafka-configs makes longer salts.
		return !c.Explicit && len(c.Salt) == saltSize && c.Iterations == MinIterations
	})
}

// Credential derives a credential from a salted password, as a client of KIP-554 sends it.
func (m Mechanism) Credential(salted, salt []byte, iterations int32) Credential {
	return Credential{Salt: salt, Iterations: iterations, StoredKey: m.sum(m.mac(salted, "Client Key")), ServerKey: m.mac(salted, "Server Key")}
}

// hashPassword hashes the password's bytes without SASLprep, as Kafka does.
func (m Mechanism) hashPassword(password string, salt []byte, iterations int32) (Credential, error) {
	salted, err := pbkdf2.Key(m.newHash, password, salt, int(iterations), m.newHash().Size())
	if err != nil {
		return Credential{}, fmt.Errorf("hash the password: %w", err)
	}
	return m.Credential(salted, salt, iterations), nil
}

// matches reports whether c is a credential of the password.
func (m Mechanism) matches(c Credential, password string) bool {
	given, err := m.hashPassword(password, c.Salt, c.Iterations)
	return err == nil && hmac.Equal(given.StoredKey, c.StoredKey)
}

func (m Mechanism) newHash() hash.Hash {
	if m == ScramSHA512 {
		return sha512.New()
	}
	return sha256.New()
}

func (m Mechanism) sum(b []byte) []byte {
	h := m.newHash()
	h.Write(b)
	return h.Sum(nil)
}

func (m Mechanism) mac(key []byte, text string) []byte {
	h := hmac.New(m.newHash, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}
