package access

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/muster-io/muster/registry"
)

const (
	recordVersion = 1
	// agentVersion is that of a user with an agent's profile. Releases before 0.8 would give such a profile
	// the rights of its ACLs. They take a user of an unknown version for deleted.
	agentVersion = 2
)

// Prefix is the prefix of all records of this package.
func Prefix(root registry.Root) string { return root.Coordination() + "access/" }

// UsersPrefix is the prefix of the users.
func UsersPrefix(root registry.Root) string { return Prefix(root) + "users/" }

// ACLsPrefix is the prefix of the ACLs.
func ACLsPrefix(root registry.Root) string { return Prefix(root) + "acls/" }

// IsUserOrACL reports whether key is below UsersPrefix or ACLsPrefix.
func IsUserOrACL(root registry.Root, key string) bool {
	return strings.HasPrefix(key, UsersPrefix(root)) || strings.HasPrefix(key, ACLsPrefix(root))
}

// KeyPath is where the cluster key is stored.
func KeyPath(root registry.Root) string { return Prefix(root) + "key" }

// UserPath returns where a user is stored.
func UserPath(root registry.Root, name string) (string, error) {
	if err := ValidateUserName(name); err != nil {
		return "", err
	}
	escaped, err := registry.EscapeName(name)
	return UsersPrefix(root) + escaped, err
}

// Path returns where the ACL is stored. Equal ACLs share a key, so writers need no compare-and-swap.
func (a ACL) Path(root registry.Root) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%x %x %d %t %d %x %t", a.Principal, a.Host, a.Operation, a.Deny, a.Type, a.Name, a.Prefixed))
	return fmt.Sprintf("%s%x", ACLsPrefix(root), sum[:16])
}

type userRecord struct {
	Version int `json:"version"`
	User
}

// recordOf returns a user as it is stored.
func recordOf(u User) userRecord {
	if u.IsAgent() {
		return userRecord{agentVersion, u}
	}
	return userRecord{recordVersion, u}
}

type aclRecord struct {
	Version int `json:"version"`
	ACL
}

// decode reads a record. Its error quotes nothing of the value, which may be a secret.
func decode(value []byte, record any, version *int) error {
	if json.Unmarshal(value, record) != nil {
		return errors.New("invalid JSON, or a field with an invalid value")
	}
	want := recordVersion
	if rec, ok := record.(*userRecord); ok {
		want = recordOf(rec.User).Version
	}
	if *version != want {
		return fmt.Errorf("unknown version %d", *version)
	}
	return nil
}

// ParseUser parses a record below UsersPrefix.
func ParseUser(root registry.Root, kv registry.KV) (User, error) {
	var rec userRecord
	if err := decode(kv.Value, &rec, &rec.Version); err != nil {
		return User{}, err
	}
	rec.Name = userAt(root, kv.Key)
	return rec.User, rec.Validate()
}

// userAt returns the name of the user whose path is key, or "".
func userAt(root registry.Root, key string) string {
	name, _ := registry.UnescapeName(strings.TrimPrefix(key, UsersPrefix(root)))
	if path, err := UserPath(root, name); err != nil || path != key {
		return ""
	}
	return name
}

// ParseACL parses a record below ACLsPrefix.
func ParseACL(kv registry.KV) (Entry, error) {
	var rec aclRecord
	if err := decode(kv.Value, &rec, &rec.Version); err != nil {
		return Entry{}, err
	}
	strict := json.NewDecoder(bytes.NewReader(kv.Value))
	strict.DisallowUnknownFields()
	if strict.Decode(&rec) != nil {
		return Entry{}, errors.New("an unknown field, which might restrict the ACL")
	}
	network, _ := ParseNetwork(rec.Host)
	return Entry{kv.Key, rec.ACL, network}, rec.Validate()
}
