package clusterdir

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/base/settingsfile"
)

// A Stage says which files a rotation of the CAs has written. A rotation needs none of the old keys, which may be
// lost. So everybody first trusts both CAs, then changes certificates, and then forgets the old CA.
type Stage int

// The stages, in order.
const (
	NoRotation Stage = iota
	BothTrusted
	ProfilesIssued
	NodesIssued
	OldDropped
)

const (
	installAndRestart    = "install each node's folder, and restart the daemons one at a time"
	installAndRestartAll = "install each node's folder, and restart all daemons at once; clients cannot connect until they have the files of stage 2"
)

func (s Stage) String() string {
	return fmt.Sprintf("stage %d of 5: %s", int(s), map[Stage]string{
		BothTrusted:    "the nodes' folders have new CAs beside the old ones",
		ProfilesIssued: "the profiles have new certificates, and trust both CAs",
		NodesIssued:    "the nodes' folders have new certificates",
		OldDropped:     "the old CAs are gone from all files",
	}[s])
}

// Task says what the operator does after the current stage.
func (d *Dir) Task() string {
	switch d.Stage {
	case BothTrusted:
		if d.hasOnlyNewCertificates() { // a daemon with the old files would refuse each restarted one
			return installAndRestartAll
		}
	case ProfilesIssued:
		return "hand out all profiles, and give ca.pem to Kafka clients, browsers and Prometheus; Muster's processes need no restart"
	case NodesIssued:
		return "install each node's folder; that needs no restart"
	}
	return installAndRestart
}

// hasOnlyNewCertificates reports whether the newest CA has signed the certificates of all nodes.
func (d *Dir) hasOnlyNewCertificates() bool {
	_, cas, err := pemfile.Authorities("", d.file(clusterCA+".pem"))
	return err == nil && !slices.ContainsFunc(d.Nodes, func(n Node) bool { return authority{cert: cas[0]}.isStrangerTo(d.file(n.Host, nodeCert)) })
}

// Daemons has what each daemon trusts, by broker id.
type Daemons map[int32]pemfile.Trust

// failing names the daemons that are not ok as a singular subject, or returns "".
func (ds Daemons) failing(ok func(pemfile.Trust) bool) string {
	ids := slices.DeleteFunc(slices.Sorted(maps.Keys(ds)), func(id int32) bool { return ok(ds[id]) })
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = strconv.Itoa(int(id))
	}
	switch last := len(ids) - 1; last {
	case -1:
		return ""
	case 0:
		return "daemon " + names[0]
	default:
		return "each of the daemons " + strings.Join(names[:last], ", ") + " and " + names[last]
	}
}

func (a authority) isIn(fingerprints string) bool {
	return a.cert != nil && strings.Contains(fingerprints, pemfile.Fingerprint(a.cert))
}

// isLoaded reports whether a daemon has the CAs of a's file, or does without that file.
func (a authority) isLoaded(fingerprints string) bool {
	return fingerprints == "" || (a.cert != nil && fingerprints == pemfile.Fingerprints(append([]*x509.Certificate{a.cert}, a.former...)))
}

// repeatTime is for how long after the end of a rotation another run is taken for a slip.
const repeatTime = 24 * time.Hour

// ErrJustRotated refuses such a run.
var ErrJustRotated = errors.New("nothing is left to do")

func (d *Dir) hasJustRotated() bool { return !d.Rotated.IsZero() && time.Since(d.Rotated) < repeatTime }

// Rotate writes the files of the next stage, if the daemons have those of the last. After OldDropped it
// calls finish instead. It can be repeated after an error. With again, it begins a rotation although one has
// just ended, or although the keys of the one under way are lost.
func (d *Dir) Rotate(daemons Daemons, users []access.User, again bool, finish func() error) (err error) {
	if err := cmp.Or(d.checkFolders(Node{}), d.checkAbsent(daemons)); err != nil {
		return err
	}
	var cas authorities
	if d.Stage != NoRotation {
		cas, err = d.loadAuthorities(false)
	}
	next := *d
	switch {
	case d.Stage == NoRotation, again && errors.Is(err, errKeyMissing):
		next.Stage = BothTrusted
	case err != nil:
		return err
	case again:
		return d.refuseAnother()
	default:
		if who := daemons.failing(func(t pemfile.Trust) bool { return d.hasStage(t, cas) }); who != "" {
			return fmt.Errorf("%s does not use the files of stage %d yet: %s", who, d.Stage, d.Task())
		}
		next.Stage = (d.Stage + 1) % (OldDropped + 1)
	}
	switch next.Stage {
	case BothTrusted:
		err = d.beginRotation(daemons, again)
	case ProfilesIssued:
		err = next.replaceProfiles(cas, users)
	case NodesIssued:
		err = next.replaceNodes(cas)
	case OldDropped:
		err = next.dropFormer(cas, users)
	default:
		next.Rotated = time.Now().UTC().Truncate(time.Second)
		err = finish()
	}
	if err == nil {
		err = next.saveState()
	}
	if err == nil {
		*d = next
	}
	return err
}

// refuseAnother names the ways out of a rotation that has its keys.
func (d *Dir) refuseAnother() error {
	other := "add --again only after its fifth run"
	if d.Stage == BothTrusted {
		other = "return to the old CAs with " + d.Command("rotate-ca --abandon")
	}
	return fmt.Errorf("a rotation is at stage %d of 5 and has its keys, so --again begins no other: go on with %s, or %s", d.Stage, d.Command("rotate-ca"), other)
}

// checkAbsent keeps a rotation from locking out a node whose folder the operator has forgotten.
func (d *Dir) checkAbsent(daemons Daemons) error {
	for _, n := range d.absent {
		if _, runs := daemons[int32(n.ID)]; runs {
			return fmt.Errorf("%s lacks a folder: copy that of daemon %d from its node to %s", d.Path, n.ID, d.file(n.Host))
		}
	}
	return nil
}

func (d *Dir) hasStage(t pemfile.Trust, cas authorities) bool {
	if d.Stage == NodesIssued {
		return cas.cluster.isIn(t.Issuer)
	}
	return cas.cluster.isLoaded(t.Cluster) && cas.viewers.isLoaded(t.Viewers) && cas.profiles.isLoaded(t.Profiles)
}

var caNames = []string{clusterCA, viewerCA, profileCA}

// folderCAs returns the CAs in the nodes' folders by name, without those that it cannot read.
func (d *Dir) folderCAs() map[string][]*x509.Certificate {
	cas := map[string][]*x509.Certificate{}
	for _, name := range caNames {
		for _, n := range d.Nodes { // salvaged folders may be of different stages
			_, list, _ := pemfile.Authorities("", d.file(n.Host, name+".pem"))
			known := pemfile.Fingerprints(cas[name])
			cas[name] = append(cas[name], slices.DeleteFunc(list, func(ca *x509.Certificate) bool { return authority{cert: ca}.isIn(known) })...)
		}
	}
	return cas
}

// beginRotation creates new CAs. The old ones are those in the nodes' folders that a daemon has loaded.
func (d *Dir) beginRotation(daemons Daemons, again bool) error {
	var loaded string
	for _, t := range daemons {
		loaded += fmt.Sprintln(t.Cluster, t.Viewers, t.Profiles)
	}
	former := d.folderCAs()
	for name, list := range former {
		former[name] = slices.DeleteFunc(list, func(ca *x509.Certificate) bool { return !authority{cert: ca}.isIn(loaded) })
	}
	hasAll := func(name, fingerprints string) bool {
		known := pemfile.Fingerprints(former[name])
		return !slices.ContainsFunc(strings.Fields(fingerprints), func(one string) bool { return !strings.Contains(known, one) })
	}
	who := daemons.failing(func(t pemfile.Trust) bool {
		return hasAll(clusterCA, t.Cluster) && hasAll(viewerCA, t.Viewers) && hasAll(profileCA, t.Profiles)
	})
	if who != "" {
		return fmt.Errorf("%s has other CAs than %s: if that is a current folder of this cluster, %s", who, d.file(d.Nodes[0].Host), installAndRestart)
	}
	if d.hasJustRotated() && !again {
		return fmt.Errorf("%w: the last rotation ended at %s; to begin another, add --again", ErrJustRotated, d.Rotated.Format(time.RFC3339))
	}
	return d.addAuthorities(former)
}

// ReplaceLostKeys begins a rotation without the daemons, for a directory that can neither renew the
// certificates nor reach the cluster. Renew must follow.
func (d *Dir) ReplaceLostKeys() error {
	if err := d.checkFolders(Node{}); err != nil {
		return err
	}
	if _, err := d.loadAuthorities(false); !errors.Is(err, errKeyMissing) {
		return cmp.Or(err, fmt.Errorf("%s has the keys of its CAs: leave out --new-ca", d.Path))
	}
	if err := d.addAuthorities(d.folderCAs()); err != nil {
		return err
	}
	d.Stage = BothTrusted
	return d.saveState()
}

// addAuthorities creates new CAs beside the former ones.
func (d *Dir) addAuthorities(former map[string][]*x509.Certificate) error {
	for _, name := range caNames {
		keyFile := d.file(name + "-key.pem")
		// Of several former CAs, it is unknown which the clients trust.
		if _, ok := findSigner(keyFile, former[name]); ok && len(former[name]) == 1 {
			if err := os.Rename(keyFile, d.formerKeyFile(name)); err != nil {
				return err
			}
		}
		if err := errors.Join(os.RemoveAll(d.file(name+".pem")), os.RemoveAll(keyFile)); err != nil {
			return err
		}
		a, err := d.loadAuthority(name, true)
		if err != nil {
			return err
		}
		a.former = former[name]
		if err := d.publish(a); err != nil {
			return err
		}
	}
	return nil
}

func (d *Dir) formerKeyFile(name string) string { return d.file(name + "-former-key.pem") }

// findSigner returns the CA whose key is in a file.
func findSigner(keyFile string, cas []*x509.Certificate) (_ authority, found bool) {
	key, _, err := readOrMakeKey(keyFile) // a new key is that of no CA
	if err != nil {
		return authority{}, false
	}
	public, _ := x509.MarshalPKIXPublicKey(key.Public()) // nor is one of an unknown kind
	for _, ca := range cas {
		if slices.Equal(ca.RawSubjectPublicKeyInfo, public) {
			return authority{cert: ca, key: key}, true
		}
	}
	return authority{}, false
}

// issuer returns who signs the certificates that a rotation replaces at a stage. Before that stage, not
// everybody trusts the new CA, so it signs only if the key of the old one is gone.
func (d *Dir) issuer(a authority, replacedAt Stage) authority {
	if d.Stage == NoRotation || d.Stage >= replacedAt {
		return a
	}
	if former, ok := findSigner(d.formerKeyFile(strings.TrimSuffix(a.file, ".pem")), a.former); ok {
		return former
	}
	return a
}

// signsEarly reports whether the nodes get certificates of a CA that somebody may not trust yet.
func (d *Dir) signsEarly(cas authorities) bool {
	return d.Stage != NoRotation && d.Stage < NodesIssued && d.issuer(cas.cluster, NodesIssued).cert == cas.cluster.cert
}

// SignsEarly reports whether Add writes a certificate of a CA that somebody may not trust yet.
func (d *Dir) SignsEarly() bool {
	cas, err := d.loadAuthorities(false)
	return err == nil && d.signsEarly(cas)
}

// Abandon returns to the old CAs, as long as the new ones have signed nothing. It can be repeated after an error.
func (d *Dir) Abandon() error {
	if d.Stage == NoRotation {
		return errors.New("no rotation is under way")
	}
	if d.Stage != BothTrusted {
		return fmt.Errorf("the new CAs have signed certificates, so the rotation must be finished: go on with %s", d.Command("rotate-ca"))
	}
	if err := d.checkFolders(Node{}); err != nil {
		return err
	}
	old := map[string]authority{}
	for _, name := range caNames {
		_, list, _ := pemfile.Authorities("", d.file(name+".pem")) // an earlier release had no CA for profiles
		if a, ok := findSigner(d.formerKeyFile(name), list); ok {
			a.file = name + ".pem"
			old[name] = a
		} else if len(list) > 1 {
			return fmt.Errorf("the old key of %s is gone, so the rotation must be finished: go on with %s", d.file(name+".pem"), d.Command("rotate-ca"))
		}
	}
	for name, a := range old {
		if err := d.publish(a); err != nil {
			return err
		}
		if err := os.Rename(d.formerKeyFile(name), d.file(name+"-key.pem")); err != nil {
			return err
		}
	}
	d.Stage = NoRotation
	d.Rotated = time.Time{} // the old CAs still count, so the next run is no slip
	return d.saveState()
}

// publish writes a CA's file, and its copies.
func (d *Dir) publish(a authority) error {
	for _, n := range d.Nodes {
		if _, err := d.copyAuthorities(n, a); err != nil {
			return err
		}
	}
	return rewrite(d.file(a.file), a.bundle(), 0o644)
}

// replaceProfiles gives each profile a new key. Those of users keep their ids and their ends.
func (d *Dir) replaceProfiles(cas authorities, users []access.User) error {
	profiles := d.ownProfiles(cas)
	for _, u := range users {
		// Whoever had the lost file can have stored any name, such as a path.
		if u.Profile != nil && time.Now().Before(u.Profile.Expires) && CheckProfileName(u.Name) == nil && cas.profiles.cert != nil {
			profiles = append(profiles, profileOf(u, cas))
		}
	}
	for _, p := range profiles {
		if err := d.issueProfile(p, cas.cluster, false); err != nil {
			return err
		}
	}
	return nil
}

func (d *Dir) replaceNodes(cas authorities) error {
	for _, n := range d.Nodes {
		if err := d.replaceNodeKey(n); err != nil {
			return err
		}
		if _, err := d.issueNode(n, cas); err != nil {
			return err
		}
	}
	for _, name := range caNames {
		if err := os.RemoveAll(d.formerKeyFile(name)); err != nil {
			return err
		}
	}
	return nil
}

func (d *Dir) dropFormer(cas authorities, users []access.User) error {
	for _, a := range cas.all() {
		a.former = nil
		if err := d.publish(a); err != nil {
			return err
		}
	}
	cas.cluster.former = nil
	return d.replaceProfiles(cas, users)
}

// Salvage is like Open, but also takes a directory with nothing but the folders from the nodes. A node without
// a folder counts as removed, so that it keeps its id.
func Salvage(path string) (*Dir, error) {
	d := &Dir{Path: path, Version: stateVersion}
	if exists(d.file(stateFile)) {
		return Open(path)
	}
	configs, _ := fs.Glob(os.DirFS(path), "*/"+Config) // the pattern is valid
	if len(configs) == 0 {
		return Open(path) // which says what is missing
	}
	for _, config := range configs {
		values, _, err := settingsfile.Read(d.file(config))
		if err != nil {
			return nil, err
		}
		n := Node{Host: filepath.Dir(config)}
		n.ID, _ = strconv.Atoi(values["broker-id"]) // the next check fails without it
		members := values["etcd-initial-cluster"]
		d.Name, d.absent = values["cluster-name"], append(d.absent, parseMembers(members)...)
		if !strings.Contains(members, n.Member()+"="+httpsURL(n.Host, "")) {
			return nil, fmt.Errorf("%s is not that of host %s: name each folder like its node's host in etcd-initial-cluster", d.file(config), n.Host)
		}
		d.Nodes, d.LastID = append(d.Nodes, n), max(d.LastID, n.ID)
	}
	for _, n := range d.absent {
		d.LastID = max(d.LastID, n.ID)
	}
	d.absent = slices.DeleteFunc(d.absent, func(n Node) bool {
		return slices.ContainsFunc(d.Nodes, func(other Node) bool { return other.ID == n.ID })
	})
	host := d.Nodes[0].Host
	_, chain, err := pemfile.Authorities("--dir", d.file(host, nodeCert))
	if err != nil {
		return nil, err
	}
	d.AltNames = chain[0].DNSNames
	for _, ip := range chain[0].IPAddresses {
		d.AltNames = append(d.AltNames, ip.String())
	}
	d.AltNames = slices.DeleteFunc(d.AltNames, func(name string) bool { return name == host || name == "localhost" || name == "127.0.0.1" })
	return d, d.normalize()
}

// parseMembers returns the nodes of an etcd-initial-cluster that saveMembers has written.
func parseMembers(members string) (nodes []Node) {
	for entry := range strings.SplitSeq(members, ",") {
		name, peer, _ := strings.Cut(entry, "=")
		id, errID := strconv.ParseInt(strings.TrimPrefix(name, memberPrefix), 10, 32)
		if u, err := url.Parse(peer); err == nil && errID == nil {
			nodes = append(nodes, Node{u.Hostname(), int(id)})
		}
	}
	return nodes
}
