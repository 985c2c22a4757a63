package access

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"time"

	"github.com/muster-io/muster/registry"
)

// ErrWrongKey is the error of a handshake with a peer that has another cluster key.
var ErrWrongKey = errors.New("the peer does not have the current cluster key")

// A Key is the cluster key, with which Muster's own processes authenticate to each other.
type Key struct {
	private ed25519.PrivateKey
	config  *tls.Config
	// These are the public halves of the cluster key and of the viewers' key.
	cluster, viewers ed25519.PublicKey
	holder           *keyHolder // nil unless the key is a profile's
}

type keyRecord struct {
	Version int    `json:"version"`
	Seed    []byte `json:"seed"`
	// Cluster is the public half of the cluster key, if Seed is that of the viewers' key. It is never stored.
	Cluster []byte `json:"cluster,omitempty"`
	// Holder is set if Seed is that of a profile's key. It is never stored either.
	Holder *keyHolder `json:"holder,omitempty"`
}

// A keyHolder tells a process whose profile it has. The daemons go by the user's record.
type keyHolder struct {
	User    string `json:"user"`
	Viewer  bool   `json:"viewer,omitempty"`
	Super   bool   `json:"super,omitempty"`
	Cluster []byte `json:"cluster"`
}

// ParseKey parses the record at KeyPath.
func ParseKey(kv registry.KV) (*Key, error) {
	var rec keyRecord
	if err := decode(kv.Value, &rec, &rec.Version); err != nil {
		return nil, err
	}
	if len(rec.Seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("a seed of %d bytes, want %d", len(rec.Seed), ed25519.SeedSize)
	}
	k := &Key{private: ed25519.NewKeyFromSeed(rec.Seed), cluster: rec.Cluster, holder: rec.Holder}
	var subject pkix.Name
	if k.holder != nil {
		k.cluster = k.holder.Cluster
		subject.CommonName = k.holder.User
	}
	if k.cluster == nil {
		k.cluster = k.private.Public().(ed25519.PublicKey)
		k.viewers = ed25519.NewKeyFromSeed(k.viewerSeed()).Public().(ed25519.PublicKey)
	}
	template := &x509.Certificate{Subject: subject, NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, k.private.Public(), k.private)
	if err != nil {
		return nil, fmt.Errorf("create a certificate: %w", err)
	}
	k.config = &tls.Config{
		MinVersion:             tls.VersionTLS13,
		Certificates:           []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: k.private}},
		ClientAuth:             tls.RequireAnyClientCert,
		SessionTicketsDisabled: true,
		InsecureSkipVerify:     true, // names and dates do not count; verifyPeer compares the key
		VerifyConnection:       k.verifyPeer,
	}
	return k, nil
}

func (k *Key) verifyPeer(s tls.ConnectionState) error {
	if !peerHas(s, k.cluster) {
		return ErrWrongKey
	}
	return nil
}

func peerHas(s tls.ConnectionState, key ed25519.PublicKey) bool {
	return len(s.PeerCertificates) > 0 && key.Equal(s.PeerCertificates[0].PublicKey)
}

// viewerSeed derives the viewers' key, from which the cluster key cannot be computed.
// The seed is the message, because made-up salts are public MACs with the seed as their key.
func (k *Key) viewerSeed() []byte {
	return ScramSHA256.mac([]byte("viewers"), string(k.private.Seed()))
}

func (k *Key) profileSeed(u User) []byte {
	return ScramSHA256.mac([]byte("profile "+u.Profile.ID+" "+u.Name), string(k.private.Seed()))
}

// IsViewers reports whether k is what a viewer gets in place of the cluster key.
func (k *Key) IsViewers() bool {
	if k.holder != nil {
		return k.holder.Viewer
	}
	return k.viewers == nil
}

// IsWorkers reports whether k is that of a profile whose rights are its user's ACLs.
func (k *Key) IsWorkers() bool { return k.holder != nil && !k.holder.Viewer && !k.holder.Super }

// ServerTLS returns the settings of a daemon that admits viewers and profiles too. No client may use them,
// or a viewer could pose as a daemon.
func (k *Key) ServerTLS(t *Table) *tls.Config {
	config := k.config.Clone()
	config.VerifyConnection = func(s tls.ConnectionState) error {
		_, _, err := k.Identify(t, s, Client{})
		return err
	}
	return config
}

// Identify returns who the peer of a handshake is, and a function that reports whether its login still holds.
func (k *Key) Identify(t *Table, s tls.ConnectionState, c Client) (_ Client, valid func() bool, _ error) {
	current := func() bool { return k.Equal(t.Key()) }
	switch {
	case peerHas(s, k.cluster):
		return Client{Principal: ClusterPrincipal, Address: c.Address}, current, nil
	case peerHas(s, k.viewers):
		return Client{Principal: ViewerPrincipal, Address: c.Address}, current, nil
	case len(s.PeerCertificates) == 0 || s.PeerCertificates[0].Subject.CommonName == "":
		return c, nil, ErrWrongKey
	}
	u, _ := t.User(s.PeerCertificates[0].Subject.CommonName)
	if u.Profile == nil || time.Now().After(u.Profile.Expires) || !peerHas(s, ed25519.NewKeyFromSeed(k.profileSeed(u)).Public().(ed25519.PublicKey)) {
		return c, nil, errors.New("the peer's profile is revoked or has expired")
	}
	return u.ProfileClient(c), func() bool {
		now, _ := t.User(u.Name)
		return current() && now.HasProfile(u.Profile.ID)
	}, nil
}

// TLS returns the settings for either end of a connection. The caller must not change them.
func (k *Key) TLS() *tls.Config { return k.config }

// Equal reports whether both keys exist and are the same.
func (k *Key) Equal(other *Key) bool {
	return k != nil && other != nil && k.private.Equal(other.private)
}

// ReadKey returns the cluster key, or nil if there is none.
func ReadKey(ctx context.Context, st registry.Store, root registry.Root) (k *Key, err error) {
	kv, _, err := registry.GetKey(ctx, st, KeyPath(root))
	if kv != nil {
		k, err = ParseKey(*kv)
	}
	if err != nil {
		return nil, fmt.Errorf("read the cluster key: %w", err)
	}
	return k, nil
}

// WriteKey stores a new cluster key if the conditions hold. It returns the registry's revision.
func WriteKey(ctx context.Context, st registry.Store, root registry.Root, conditions ...registry.Cond) (int64, error) {
	return commitKey(ctx, st, root, registry.Txn{If: conditions})
}

// commitKey runs txn with the put of a new cluster key.
func commitKey(ctx context.Context, st registry.Store, root registry.Root, txn registry.Txn) (int64, error) {
	rec := keyRecord{Version: recordVersion, Seed: make([]byte, ed25519.SeedSize)}
	rand.Read(rec.Seed)
	value, err := registry.Encode(rec)
	if err != nil {
		return 0, err
	}
	txn.Then = append(txn.Then, registry.Put(KeyPath(root), value, 0))
	res, err := st.Txn(ctx, txn)
	if err != nil {
		return 0, fmt.Errorf("write the cluster key: %w", err)
	}
	return res.Revision, nil
}
