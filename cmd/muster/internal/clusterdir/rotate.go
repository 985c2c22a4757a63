package clusterdir

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/base/settingsfile"
	"github.com/muster-io/muster/internal/pemfile"
)

// A Stage says which files a rotation of the CAs has written. It signs nothing with the old keys, which may be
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

const installAndRestart = "install each node's folder, and restart the daemons one at a time"

// Task says what the operator does after a stage.
func (s Stage) Task() string {
	switch s {
	case ProfilesIssued:
		return "hand out all profiles, and give ca.pem to Kafka clients, browsers and Prometheus; Muster's processes need no restart"
	case NodesIssued:
		return "install each node's folder; that needs no restart"
	}
	return installAndRestart
}

// Daemons has what each daemon trusts, by broker id.
type Daemons map[int32]pemfile.Trust

// failing names the daemons that are not ok, or returns "".
func (ds Daemons) failing(ok func(pemfile.Trust) bool) string {
	ids := slices.DeleteFunc(slices.Sorted(maps.Keys(ds)), func(id int32) bool { return ok(ds[id]) })
	if len(ids) == 0 {
		return ""
	}
	return safetext.Ranges(ids)
}

func (a authority) isIn(fingerprints string) bool {
	return a.cert != nil && strings.Contains(fingerprints, pemfile.Fingerprint(a.cert))
}

// isLoaded reports whether a daemon has the CAs of a's file, or does without that file.
func (a authority) isLoaded(fingerprints string) bool {
	return fingerprints == "" || (a.cert != nil && fingerprints == pemfile.Fingerprints(append([]*x509.Certificate{a.cert}, a.former...)))
}

// awaitStage refuses to issue certificates that somebody would not trust yet.
func (d *Dir) awaitStage(s Stage) error {
	if d.Stage != NoRotation && d.Stage < s {
		return fmt.Errorf("the CAs are being replaced: first go on with muster cluster rotate-ca --dir %s", safetext.ShellWord(d.Path))
	}
	return nil
}

// Rotate writes the files of the next stage, if the daemons have those of the last. After OldDropped it
// calls finish instead. It can be repeated after an error.
func (d *Dir) Rotate(daemons Daemons, users []access.User, finish func() error) (err error) {
	if err := d.checkFolders(Node{}); err != nil {
		return err
	}
	var cas authorities
	if d.Stage != NoRotation {
		if cas, err = d.loadAuthorities(false); err != nil {
			return err
		}
		if ids := daemons.failing(func(t pemfile.Trust) bool { return d.hasStage(t, cas) }); ids != "" {
			return fmt.Errorf("daemon %s does not use the files of stage %d yet: %s", ids, d.Stage, d.Stage.Task())
		}
	}
	switch d.Stage {
	case NoRotation:
		err = d.addAuthorities(daemons)
	case BothTrusted:
		err = d.replaceProfiles(cas, users)
	case ProfilesIssued:
		err = d.replaceNodes(cas)
	case NodesIssued:
		err = d.dropFormer(cas, users)
	default:
		err = finish()
	}
	if err != nil {
		return err
	}
	d.Stage = (d.Stage + 1) % (OldDropped + 1)
	return d.saveState()
}

func (d *Dir) hasStage(t pemfile.Trust, cas authorities) bool {
	if d.Stage == NodesIssued {
		return cas.cluster.isIn(t.Issuer)
	}
	return cas.cluster.isLoaded(t.Cluster) && cas.viewers.isLoaded(t.Viewers) && cas.profiles.isLoaded(t.Profiles)
}

// addAuthorities creates new CAs. The old ones are those in the nodes' folders that a daemon has loaded.
func (d *Dir) addAuthorities(daemons Daemons) error {
	var loaded string
	for _, t := range daemons {
		loaded += fmt.Sprintln(t.Cluster, t.Viewers, t.Profiles)
	}
	names, former := []string{clusterCA, viewerCA, profileCA}, map[string][]*x509.Certificate{}
	for _, name := range names {
		_, list, _ := pemfile.Authorities("", d.file(d.Nodes[0].Host, name+".pem")) // the comparison below finds what is missing
		former[name] = slices.DeleteFunc(list, func(ca *x509.Certificate) bool { return !authority{cert: ca}.isIn(loaded) })
	}
	ids := daemons.failing(func(t pemfile.Trust) bool {
		return t.Cluster == pemfile.Fingerprints(former[clusterCA]) && t.Viewers == pemfile.Fingerprints(former[viewerCA]) &&
			t.Profiles == pemfile.Fingerprints(former[profileCA])
	})
	if ids != "" {
		return fmt.Errorf("daemon %s has other CAs than %s: if that is a current folder of this cluster, %s", ids, d.file(d.Nodes[0].Host), installAndRestart)
	}
	for _, name := range names {
		if err := errors.Join(os.RemoveAll(d.file(name+".pem")), os.RemoveAll(d.file(name+"-key.pem"))); err != nil {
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
		_, key, err := makeKey()
		if err != nil {
			return err
		}
		if err := rewrite(d.file(n.Host, nodeKey), key, 0o600); err != nil {
			return err
		}
		if _, err := d.issueNode(n, cas); err != nil {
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

// Salvage is like Open, but also takes a directory with nothing but the folders from the nodes.
func Salvage(path string) (*Dir, error) {
	d := &Dir{Path: path, Version: stateVersion}
	if exists(d.file(stateFile)) {
		return Open(path)
	}
	configs, _ := fs.Glob(os.DirFS(path), "*/"+Config) // the pattern is valid
	if len(configs) == 0 {
		return nil, fmt.Errorf("%s has no %s: want the --dir of muster cluster init; if that is lost, copy each node's folder to %s", path, stateFile, d.file("HOST"))
	}
	var members string
	for _, config := range configs {
		values, _, err := settingsfile.Read(d.file(config))
		if err != nil {
			return nil, err
		}
		n := Node{Host: filepath.Dir(config)}
		n.ID, _ = strconv.Atoi(values["broker-id"]) // the next check fails without it
		d.Name, members = values["cluster-name"], values["etcd-initial-cluster"]
		if !strings.Contains(members, n.Member()+"="+etcdURL(n.Host, "")) {
			return nil, fmt.Errorf("%s is not that of host %s: name each folder like its node's host in etcd-initial-cluster", d.file(config), n.Host)
		}
		d.Nodes, d.LastID = append(d.Nodes, n), max(d.LastID, n.ID)
	}
	if strings.Count(members, "=") > len(d.Nodes) {
		return nil, fmt.Errorf("%s lacks a folder: copy those of all of %s, or take a removed node out of etcd-initial-cluster", path, members)
	}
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
