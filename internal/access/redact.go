package access

import (
	"fmt"
	"strings"

	"github.com/muster-io/muster/registry"
)

// Redact returns what may be printed of a record of this package, and false for any other key.
// It recognizes the records of every root, because a tool's root may hold those of other clusters.
//
// The result is built from known fields alone: in a damaged or newer record, a secret may be anywhere.
func Redact(kv registry.KV) ([]byte, bool) {
	before, _, found := strings.Cut(kv.Key, Prefix(""))
	if !found {
		return nil, false
	}
	text, err := registry.Encode(publicPart(registry.Root(before), kv))
	if err != nil {
		return nil, true
	}
	return text, true
}

func publicPart(root registry.Root, kv registry.KV) any {
	const hidden = "(hidden)"
	switch {
	case kv.Key == KeyPath(root):
		if _, err := ParseKey(kv); err == nil {
			return map[string]any{"version": recordVersion, "seed": hidden}
		}
	case kv.Key == ModePath(root):
		return modeRecord{recordVersion, ModeEnforce}
	case strings.HasPrefix(kv.Key, ACLsPrefix(root)):
		if e, err := ParseACL(kv); err == nil {
			return aclRecord{recordVersion, e.ACL}
		}
	case strings.HasPrefix(kv.Key, UsersPrefix(root)):
		if u, err := ParseUser(root, kv); err == nil {
			mechanisms := map[Mechanism]string{}
			for m := range u.Credentials {
				mechanisms[m] = hidden
			}
			return struct {
				userRecord
				Credentials map[Mechanism]string `json:"credentials,omitempty"`
			}{recordOf(User{Super: u.Super, Networks: u.Networks, Profile: u.Profile}), mechanisms}
		}
	}
	return map[string]string{"unreadable": fmt.Sprintf("%d bytes %s", len(kv.Value), hidden)}
}
