package zookeeper

import (
	"crypto/sha1"
	"encoding/base64"
	"net/netip"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/muster-io/muster/internal/group/keys"
)

const (
	permRead = 1 << iota
	permWrite
	permCreate
	permDelete
	permAdmin
	permAll = 1<<iota - 1
)

// An aclEntry grants permissions. An empty list of them stands for openEntry.
type aclEntry = keys.ZooKeeperACLEntry

var (
	openEntry     = aclEntry{Perms: permAll, Scheme: "world", ID: "anyone"}
	errACLTooLong = errInvalidACL.because("an ACL has more than %d entries", maxACLEntries)
)

// identities are what a connection has proved about its client.
type identities struct {
	ip      netip.Addr
	digests []string
}

func (ids *identities) add(scheme string, credentials []byte) error {
	if scheme == "ip" {
		return nil
	}
	if scheme != "digest" {
		return errAuthFailed.because("authentication scheme %.40q is not supported; use digest", scheme)
	}
	user, _, _ := strings.Cut(string(credentials), ":")
	sum := sha1.Sum(credentials) // the protocol prescribes it
	id := strings.ToValidUTF8(user, "\uFFFD") + ":" + base64.StdEncoding.EncodeToString(sum[:])
	if slices.Contains(ids.digests, id) {
		return nil
	}
	if len(ids.digests) == maxACLEntries || len(id) > maxIdentityBytes {
		return errAuthFailed.because("a connection has at most %d identities of %d bytes", maxACLEntries, maxIdentityBytes)
	}
	ids.digests = append(ids.digests, id)
	return nil
}

// may reports whether acl grants any of perms.
func (ids identities) may(perms int32, acl []aclEntry) bool {
	return len(acl) == 0 || slices.ContainsFunc(acl, func(a aclEntry) bool {
		return a.Perms&perms != 0 && (a.Scheme == "world" || a.Scheme == "digest" && slices.Contains(ids.digests, a.ID) ||
			a.Scheme == "ip" && network(a.ID).Contains(ids.ip))
	})
}

// expand validates an ACL from a client and returns the form to store.
func (ids identities) expand(given []aclEntry) (acl []aclEntry, err error) {
	for i, a := range given {
		switch {
		case slices.Contains(given[:i], a):
		case a.Scheme == "world" && a.ID == "anyone", a.Scheme == "digest" && validDigest(a.ID), a.Scheme == "ip" && network(a.ID).IsValid():
			acl = append(acl, a)
		case a.Scheme == "auth" && len(ids.digests) > 0:
			for _, id := range ids.digests {
				acl = append(acl, aclEntry{Perms: a.Perms, Scheme: "digest", ID: id})
			}
		default:
			return nil, errInvalidACL.because("an ACL entry of scheme %.40q is invalid; use world:anyone, digest:USER:HASH or ip:NETWORK", a.Scheme)
		}
	}
	switch {
	case len(acl) == 0:
		return nil, errInvalidACL
	case len(acl) > maxACLEntries:
		return nil, errACLTooLong
	case len(acl) == 1 && acl[0] == openEntry:
		return nil, nil
	}
	return acl, nil
}

// network parses an address with an optional prefix length. Other text gives an invalid prefix.
func network(id string) netip.Prefix {
	if ip, err := netip.ParseAddr(id); err == nil && ip.Zone() == "" {
		return netip.PrefixFrom(ip, ip.BitLen())
	}
	p, _ := netip.ParsePrefix(id)
	return p
}

func validDigest(id string) bool {
	return len(id) <= maxIdentityBytes && utf8.ValidString(id) && strings.Count(strings.TrimRight(id, ":"), ":") == 1
}

// visible returns acl for getACL, which shows password hashes only to administrators.
func (ids identities) visible(acl []aclEntry) []aclEntry {
	if len(acl) == 0 {
		return []aclEntry{openEntry}
	}
	if ids.may(permAdmin, acl) {
		return acl
	}
	acl = slices.Clone(acl)
	for i := range acl {
		if user, _, ok := strings.Cut(acl[i].ID, ":"); ok && acl[i].Scheme == "digest" {
			acl[i].ID = user + ":x"
		}
	}
	return acl
}
