package clusterdir

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/base/settingsfile"
)

const profileSuffix = ".profile"

var (
	profileName = regexp.MustCompile(`^\w[\w.@-]{0,63}$`)
	// reservedName matches the names that the audit or the ACLs have for others.
	reservedName = regexp.MustCompile(`(?i)^(admin|viewer|node|anonymous|muster-\d+)$`)
)

// CheckProfileName returns an error if no user of that name can have a profile.
func CheckProfileName(name string) error {
	switch {
	case !profileName.MatchString(name):
		return fmt.Errorf("profile %.80q: want up to 64 letters, digits, dots, @, - and _", name)
	case reservedName.MatchString(name):
		return fmt.Errorf("the name %s is reserved; only muster cluster rotate-ca revokes the profiles of muster cluster init", name)
	}
	return nil
}

// ProfileFile returns the path of a profile.
func (d *Dir) ProfileFile(name string) string { return d.file(name + profileSuffix) }

// Login returns a profile in a directory that may do everything, or else where it should be.
func Login(path string) string {
	admin := filepath.Join(path, AdminProfile)
	if names, _ := fs.Glob(os.DirFS(path), "*/"+NodeProfile); !exists(admin) && len(names) > 0 {
		return filepath.Join(path, names[0])
	}
	return admin
}

// Around returns the directory that has a profile, or a node's file. For a copy elsewhere it returns unknown.
func Around(file, unknown string) string {
	for _, dir := range []string{filepath.Dir(file), filepath.Join(filepath.Dir(file), "..")} {
		if exists(filepath.Join(dir, stateFile)) {
			return dir
		}
	}
	return unknown
}

// IsForeign reports whether a file is known to have none of the CAs of the cluster in a directory.
func IsForeign(path, file string) bool {
	_, own, errOwn := pemfile.Authorities("", filepath.Join(path, clusterCA+".pem"))
	_, others, err := pemfile.Authorities("", file)
	return errOwn == nil && err == nil && pemfile.TrustedBy(others, own) == nil
}

// A profile is one file that serves as --etcd-cert, --etcd-key and --etcd-cacert.
type profile struct {
	name, id, whose string
	issuer          authority
	validFor        time.Duration
}

func (d *Dir) ownProfiles(cas authorities) []profile {
	return []profile{
		{name: "admin", whose: "an administrator, who may do everything", issuer: d.issuer(cas.cluster, ProfilesIssued), validFor: d.ValidFor},
		{name: "viewer", whose: "a viewer, who may only read", issuer: d.issuer(cas.viewers, ProfilesIssued), validFor: d.ValidFor},
	}
}

func profileOf(u access.User, cas authorities) profile {
	return profile{name: u.Name, id: u.Profile.ID, whose: "user " + u.Name, issuer: cas.profiles, validFor: time.Until(u.Profile.Expires)}
}

func (d *Dir) issueProfiles(cas authorities) error {
	for _, p := range d.ownProfiles(cas) {
		if err := d.issueProfile(p, cas.cluster, true); err != nil {
			return err
		}
	}
	return nil
}

func (d *Dir) issueProfile(p profile, trusted authority, keepKey bool) (err error) {
	file, settings := d.ProfileFile(p.name), d.profileSettings(p.whose)
	for _, s := range d.Reach {
		settings = setLine(settings, s)
	}
	if exists(file) {
		if settings, _, err = ReadSettings(file); err != nil {
			return err
		}
	}
	key, keyPEM, err := makeKey()
	if keepKey && !p.issuer.isStrangerTo(file) {
		key, keyPEM, err = readOrMakeKey(file)
	}
	if err != nil {
		return err
	}
	template := d.clientTemplate(p.name)
	template.Subject.SerialNumber = p.id
	cert, err := p.issuer.sign(template, key, p.validFor)
	if err != nil {
		return err
	}
	return rewrite(file, fmt.Appendf(nil, "%s\n\n%s%s%s", strings.TrimSpace(settings), pemfile.Encode(cert), trusted.bundle(), keyPEM), 0o600)
}

// PrepareProfiles requires that the daemons admit the profiles of users from this directory. It adds their CA
// to a directory of an earlier release.
func (d *Dir) PrepareProfiles(daemons Daemons) error {
	if d.Stage == BothTrusted { // the next stage writes all profiles anew
		return fmt.Errorf("the CAs are being replaced: first go on with %s", d.Command("rotate-ca"))
	}
	cas, err := d.loadAuthorities(false)
	if err != nil {
		return err
	}
	if ids := daemons.failing(func(t pemfile.Trust) bool { return cas.cluster.isIn(t.Cluster) }); ids != "" {
		return fmt.Errorf("%s does not trust %s: is that the directory of this cluster?", ids, d.file(cas.cluster.file))
	}
	if cas.profiles, err = d.loadAuthority(profileCA, true); err != nil {
		return err
	}
	ids := daemons.failing(func(t pemfile.Trust) bool { return cas.profiles.isIn(t.Profiles) })
	if ids == "" {
		return nil
	}
	if err := d.checkFolders(Node{}); err != nil {
		return err
	}
	for _, n := range d.Nodes {
		if _, err := d.copyAuthorities(n, cas.profiles); err != nil {
			return err
		}
		if err := editFile(d.file(n.Host, Config), Setting{Name: "etcd-profile-cacert", Value: settingsfile.Here + "/" + cas.profiles.file}); err != nil {
			return err
		}
	}
	return fmt.Errorf("%s lacks --etcd-profile-cacert %s, which the folders in %s now have: %s; then repeat this command", ids, cas.profiles.file, d.Path, installAndRestart)
}

// IssueProfile writes the profile of a user, after PrepareProfiles.
func (d *Dir) IssueProfile(u access.User) error {
	cas, err := d.loadAuthorities(false)
	if err != nil {
		return err
	}
	return d.issueProfile(profileOf(u, cas), cas.cluster, false)
}
