package access

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode/utf8"
)

// Limits of the records.
const (
	MaxUsers    = 10_000
	MaxACLs     = 100_000
	MaxName     = 1024 // bytes of a user's or a resource's name
	MaxNetworks = 256  // of one user
	MaxPassword = 4096 // bytes
	MaxSalt     = 1024 // bytes
)

// Principals, and the wildcard for hosts and for literal names.
const (
	UserPrefix       = "User:"
	Anonymous        = UserPrefix + "ANONYMOUS"
	Everybody        = UserPrefix + Wildcard
	ClusterPrincipal = "Muster:cluster" // a process that has the cluster key
	ViewerPrincipal  = "Muster:viewer"  // a process that has the viewers' key
	Wildcard         = "*"
)

// An ACL allows or denies an operation on the resources that it names.
type ACL struct {
	Principal string    `json:"principal"`
	Host      string    `json:"host"` // Wildcard, an address or a network
	Operation Operation `json:"operation"`
	Deny      bool      `json:"deny"`
	Resource
	Prefixed bool `json:"prefixed"` // Name is the start of the names
}

// An Entry is a stored ACL.
type Entry struct {
	Key string `json:"-"`
	ACL
	network netip.Prefix // of Host; invalid for Wildcard
}

// Validate returns an error if the ACL cannot be stored.
func (a ACL) Validate() error {
	kind, name, _ := strings.Cut(a.Principal, ":")
	switch {
	case kind == "" || name == "":
		return fmt.Errorf("principal %.80q: want TYPE:NAME, such as User:alice", a.Principal)
	case !operations.has(int8(a.Operation)):
		return fmt.Errorf("invalid operation %s", a.Operation)
	case !resourceTypes.has(int8(a.Type)):
		return fmt.Errorf("invalid resource type %s", a.Type)
	case a.Type == TypeCluster && a.Resource != Cluster():
		return fmt.Errorf("cluster name %.80q: want %s", a.Name, Cluster().Name)
	}
	if _, err := ParseNetwork(a.Host); err != nil && a.Host != Wildcard {
		return fmt.Errorf("host %w", err)
	}
	return cmp.Or(checkName("principal", strings.TrimPrefix(a.Principal, UserPrefix)), checkName(a.Type.String(), a.Name))
}

func checkName(noun, name string) error {
	switch {
	case name == "":
		return errors.New("empty " + noun + " name")
	case len(name) > MaxName:
		return fmt.Errorf("%s name has %d bytes; the limit is %d", noun, len(name), MaxName)
	case !utf8.ValidString(name):
		return fmt.Errorf("%s name %.80q is not valid UTF-8", noun, name)
	}
	return nil
}

// Covers reports whether the ACL applies to the resource of its type with that name.
func (a ACL) Covers(name string) bool {
	if a.Prefixed {
		return strings.HasPrefix(name, a.Name)
	}
	return a.Name == name || a.Name == Wildcard
}

// concerns reports whether the entry allows or denies op from that address.
func (e *Entry) concerns(op Operation, from netip.Addr) bool {
	return (e.Operation == op || e.Operation == All || !e.Deny && e.Operation.implies(op)) &&
		(!e.network.IsValid() || e.network.Contains(from))
}

// ParseNetwork parses a network or a single address. The error begins with the quoted text.
func ParseNetwork(text string) (netip.Prefix, error) {
	plain := strings.ReplaceAll(strings.ReplaceAll(text, "[", ""), "]", "")
	network, err := netip.ParsePrefix(plain)
	if ip, ipErr := netip.ParseAddr(plain); ipErr == nil && ip.Zone() == "" {
		network, err = ip.Prefix(ip.BitLen())
	}
	if err != nil || strings.Contains(text, "]:") || len(text) > len(plain)+2 {
		return netip.Prefix{}, fmt.Errorf("%.80q: want an IP address or a network, such as 10.2.0.7, 10.1.0.0/16 or fd00::/64", text)
	}
	network = network.Masked()
	if network.Addr().Is4In6() { // IPv4 clients are matched as IPv4
		network = netip.PrefixFrom(network.Addr().Unmap(), network.Bits()-96)
	}
	return network, nil
}

// A Client is the sender of a request.
type Client struct {
	// Principal is who the client has proved to be. If it is empty, Address decides at each request.
	Principal string
	Address   netip.Addr
	// Profile says that the client has the user's profile, and Viewer that this may only read.
	Profile, Viewer bool
	// Agent says that the profile is an agent's, to which no ACL grants anything.
	Agent bool
}

// IsViewer reports whether c may only read, whatever the ACLs allow.
func (c Client) IsViewer() bool { return c.Viewer || c.Principal == ViewerPrincipal }

// ClientAt returns a client that has not authenticated. remote is its address and port.
func ClientAt(remote string) Client {
	at, _ := netip.ParseAddrPort(remote) // an invalid address is in no network
	return Client{Address: at.Addr().Unmap().WithZone("")}
}

// SuggestedUser is the name that advice gives to the user of a network. Two pieces of advice then lead to one user.
const SuggestedUser = "old-clients"

// InNetworks reports whether an address is on loopback or in one of the networks.
func InNetworks(address netip.Addr, networks []netip.Prefix) bool {
	return address.IsLoopback() || slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(address) })
}
