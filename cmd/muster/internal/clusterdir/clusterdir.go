// Package clusterdir writes the directory of muster cluster init, add and renew:
//
//	cluster.json                       the cluster's name, and the host and broker id of each node
//	ca.pem, ca-key.pem                 the CA of the nodes and the administrator
//	viewer-ca.pem, viewer-ca-key.pem   the CA of the viewers
//	profile-ca.pem, profile-ca-key.pem the CA of the users' profiles
//	*ca-former-key.pem                 the keys of the old CAs, until a rotation has replaced all that they signed
//	NAME.profile                       the settings of the tools, followed by a certificate and its key
//	HOST/                              muster.conf, node.profile, node.pem, node-key.pem and the CAs' certificates
//
// A key is created if it is missing, and only a rotation replaces it. So a renewal changes one file of a pair, and a
// daemon cannot read half of it. Operators may edit the settings, since later commands change only single lines.
// Each command writes cluster.json last, so that one that has failed can be repeated.
package clusterdir

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/base/settingsfile"
	"github.com/muster-io/muster/internal/base/textfile"
)

// The names of files.
const (
	Config        = "muster.conf"
	AdminProfile  = "admin.profile"
	ViewerProfile = "viewer.profile"
	NodeProfile   = "node.profile"
	stateFile     = "cluster.json"
)

const (
	// maxNodes is the seven members that etcd recommends at most, and room to replace some.
	maxNodes     = 9
	maxAltNames  = 100
	maxFileBytes = settingsfile.MaxBytes
	stateVersion = 1
)

// A Dir is the directory of one cluster.
type Dir struct {
	Path     string        `json:"-"`
	ValidFor time.Duration `json:"-"` // of new certificates
	Reach    []Setting     `json:"-"` // how new profiles reach the cluster, if not as its nodes say

	Version  int      `json:"version"`
	Name     string   `json:"name"`
	AltNames []string `json:"tls_san,omitempty"` // in the certificate of each node, besides its host
	Nodes    []Node   `json:"nodes"`
	LastID   int      `json:"last_broker_id"` // a retired node may still have partitions, so no id is used twice
	Stage    Stage    `json:"rotation_stage,omitempty"`
	// Rotated is when the last rotation ended. It is zero if that one was abandoned.
	Rotated time.Time `json:"rotation_ended,omitzero"`

	absent []Node // the members for which Salvage has found no folder
}

// A Node is a daemon with its member of etcd.
type Node struct {
	Host string `json:"host"`
	ID   int    `json:"broker_id"`
}

// Member returns the node's name in etcd, which it keeps at another host.
func (n Node) Member() string { return memberPrefix + strconv.Itoa(n.ID) }

const memberPrefix = "muster-"

var (
	clusterName = regexp.MustCompile(`^\w[\w.-]{0,39}$`)
	hostName    = regexp.MustCompile(`^([a-z0-9][\w-]{0,62}\.)*[a-z0-9][\w-]{0,62}$`)
	// notHostName matches a mistyped IP address, and the names of the files beside the nodes' folders.
	notHostName = regexp.MustCompile(`(^|\.)\d+$|\.(pem|profile|json)$`)
)

// ParseHost returns a host name or IP address in the form that names its folder.
func ParseHost(text string) (string, error) {
	if ip, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil {
		if ip.IsUnspecified() || ip.IsMulticast() || ip.Zone() != "" {
			return "", fmt.Errorf("host %s: want an address at which the other nodes reach it", text)
		}
		return ip.Unmap().String(), nil
	}
	host := strings.ToLower(strings.TrimSuffix(text, "."))
	if len(host) > 253 || !hostName.MatchString(host) || notHostName.MatchString(host) {
		return "", fmt.Errorf("host %.80q: want a DNS name or an IP address, without a scheme or port", text)
	}
	return host, nil
}

// New describes a cluster. It writes nothing.
func New(path, name string, hosts, altNames []string) (*Dir, error) {
	d := &Dir{Path: path, Version: stateVersion, Name: name, AltNames: altNames}
	for _, host := range hosts {
		d.LastID++
		d.Nodes = append(d.Nodes, Node{host, d.LastID})
	}
	return d, d.normalize()
}

// Open reads a directory that Init has written.
func Open(path string) (*Dir, error) {
	d := &Dir{Path: path}
	data, err := textfile.Read(d.file(stateFile), maxFileBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s has no %s: want the --dir of muster cluster init; if that is lost, copy each node's folder to %s, and run %s",
			path, stateFile, d.file("HOST"), d.Command("rotate-ca"))
	}
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(json.Unmarshal(data, d), d.normalize()); err != nil {
		return nil, fmt.Errorf("%s: %w", d.file(stateFile), err)
	}
	return d, nil
}

// normalize checks d, and gives its hosts their usual form.
func (d *Dir) normalize() error {
	switch {
	case d.Version != stateVersion:
		return fmt.Errorf("version %d is unknown: use a newer muster", d.Version)
	case d.Stage < NoRotation || d.Stage > OldDropped:
		return fmt.Errorf("rotation_stage %d is unknown", d.Stage)
	case !clusterName.MatchString(d.Name):
		return fmt.Errorf("--name %.80q: want up to 40 letters, digits, dots, - and _", d.Name)
	case len(d.Nodes) == 0 || len(d.Nodes) > maxNodes:
		return fmt.Errorf("%d hosts: want 1 to %d, since each is a member of etcd", len(d.Nodes), maxNodes)
	case len(d.AltNames) > maxAltNames:
		return fmt.Errorf("--tls-san is given %d times; the limit is %d", len(d.AltNames), maxAltNames)
	}
	for i, n := range d.Nodes {
		host, err := ParseHost(n.Host)
		if err != nil {
			return err
		}
		d.Nodes[i].Host = host
		if d.index(host) < i {
			return fmt.Errorf("host %s is already a node of the cluster", host)
		}
	}
	for _, name := range d.AltNames {
		if _, err := ParseHost(strings.TrimPrefix(name, "*.")); err != nil {
			return fmt.Errorf("--tls-san: %w", err)
		}
	}
	return nil
}

func (d *Dir) index(host string) int {
	return slices.IndexFunc(d.Nodes, func(n Node) bool { return n.Host == host })
}

// Find returns the node with a host, or with a name in etcd.
func (d *Dir) Find(name string) (Node, error) {
	host, _ := ParseHost(name)
	if i := d.index(host); i >= 0 {
		return d.Nodes[i], nil
	}
	if i := slices.IndexFunc(d.Nodes, func(n Node) bool { return n.Member() == name }); i >= 0 {
		return d.Nodes[i], nil
	}
	return Node{}, fmt.Errorf("%s has no node %.80q", d.file(stateFile), name)
}

// FindRemoved returns a node that has left the directory. Its folder tells its id, and so does its name in
// etcd. The host is empty if only the name is known.
func (d *Dir) FindRemoved(name string) (n Node, found bool) {
	id, isMember := strings.CutPrefix(name, memberPrefix)
	if host, err := ParseHost(name); err == nil && exists(d.file(host, Config)) {
		values, _, _ := settingsfile.Read(d.file(host, Config)) // without an id, nothing is found
		n.Host, id = host, values["broker-id"]
	} else if !isMember {
		return n, false
	}
	n.ID, _ = strconv.Atoi(id)
	inUse := slices.ContainsFunc(d.Nodes, func(other Node) bool { return other.ID == n.ID })
	return n, n.ID >= 1 && n.ID <= d.LastID && !inUse
}

// Command returns a command line of muster cluster for this directory.
func (d *Dir) Command(words string) string {
	return "muster cluster " + words + " --dir " + safetext.ShellWord(d.Path)
}

// Init writes the directory. Each node gets the ports, the settings, and a copy of the files that they name.
// ports has a number for each of DefaultPorts. state is the nodes' --etcd-initial-cluster-state.
func (d *Dir) Init(ports []Port, settings []Setting, state string) error {
	if exists(d.file(stateFile)) {
		return fmt.Errorf("%s already has a cluster: change it with muster cluster add or muster cluster renew, or choose another --dir", d.Path)
	}
	config, files, err := d.firstConfig(ports, settings)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(d.Path, 0o700); err != nil {
		return err
	}
	cas, err := d.loadAuthorities(true)
	if err != nil {
		return err
	}
	for _, n := range d.Nodes {
		if err := d.writeNode(n, cas, config, files); err != nil {
			return err
		}
	}
	if err := d.issueProfiles(cas); err != nil {
		return err
	}
	return d.saveMembers(state)
}

// Add writes the folder of a node that joins the running cluster, with the settings of the first node.
// If replaced is not empty, the host takes the broker id and the settings of that node instead, which
// may have been removed.
func (d *Dir) Add(host, replaced string) (Node, error) {
	models, i, err := d.placeNode(host, replaced)
	if err != nil {
		return Node{}, err
	}
	if err := d.normalize(); err != nil {
		return Node{}, err
	}
	n := d.Nodes[i]
	model := slices.IndexFunc(models, func(m Node) bool { return m.Host != "" && exists(d.file(m.Host, Config)) })
	if model < 0 {
		return n, fmt.Errorf("%s has no node's folder: copy one back from its node", d.Path)
	}
	if replaced == "" { // or each of two lost folders would wait for the other
		if err := d.checkFolders(n); err != nil {
			return n, err
		}
	}
	config, files, err := d.copyConfig(models[model])
	if err != nil {
		return n, err
	}
	cas, err := d.loadAuthorities(false)
	if err != nil {
		return n, err
	}
	if err := d.writeNode(n, cas, config, files); err != nil {
		return n, err
	}
	if len(d.Nodes) == 1 {
		return n, d.saveMembers("new")
	}
	return n, d.saveMembers("existing")
}

// placeNode gives a host its place in d.Nodes. It also returns the nodes whose settings would suit it, the best first.
func (d *Dir) placeNode(host, replaced string) (models []Node, index int, _ error) {
	models, index = slices.Clone(d.Nodes), len(d.Nodes)
	if replaced == "" {
		d.LastID++
		d.Nodes = append(d.Nodes, Node{host, d.LastID})
		return models, index, nil
	}
	old, err := d.Find(replaced)
	if err == nil {
		index = d.index(old.Host)
		d.Nodes[index].Host = host
	} else if removed, found := d.FindRemoved(replaced); found {
		old = removed
		d.Nodes = append(d.Nodes, Node{host, old.ID})
	} else {
		return nil, 0, fmt.Errorf("%w; for a removed node whose folder is gone, give %sID with its broker id", err, memberPrefix)
	}
	return slices.Insert(models, 0, old), index, nil
}

// Remove takes a node out of the settings of the others. It keeps the node's folder, which may have data.
func (d *Dir) Remove(n Node) error {
	d.Nodes = slices.DeleteFunc(d.Nodes, func(other Node) bool { return other == n })
	if err := cmp.Or(d.normalize(), d.checkFolders(n)); err != nil {
		return err
	}
	if len(d.Nodes) == 1 { // there is no other member to join
		return d.saveMembers("new")
	}
	return d.saveMembers("existing")
}

// Renew issues all certificates again, at any stage of a rotation. It needs no daemon, since none may be
// able to run. It returns what the operator does next.
func (d *Dir) Renew() (task string, err error) {
	if err := d.checkFolders(Node{}); err != nil {
		return "", err
	}
	cas, err := d.loadAuthorities(false)
	if err != nil {
		return "", err
	}
	var newCA, newKey bool
	for _, n := range d.Nodes {
		newKey = newKey || d.issuer(cas.cluster, NodesIssued).isStrangerTo(d.file(n.Host, nodeCert))
		changed, err := d.issueNode(n, cas)
		if err != nil {
			return "", err
		}
		newCA = newCA || changed
	}
	if err := cmp.Or(d.issueProfiles(cas), d.saveState()); err != nil {
		return "", err
	}
	switch early := d.signsEarly(cas); {
	case early && d.Stage == BothTrusted:
		return "the old CA's key is gone, so the new CA has signed them: " + installAndRestartAll, nil
	case early:
		return "the old CA's key is gone, so the new CA has signed them: first hand out all profiles and ca.pem, and then install each node's folder", nil
	case newCA:
		return "a CA has a new certificate: copy each node's folder, restart the daemons one at a time, and hand out the profiles and ca.pem", nil
	case newKey || d.Stage != NoRotation:
		return "install each node's folder, and hand out the profiles; the renewal needs no restart", nil
	}
	return "copy each node.pem to its node, and hand out the profiles; that needs no restart", nil
}

// checkFolders requires the settings of all nodes but one.
func (d *Dir) checkFolders(except Node) error {
	for _, n := range d.Nodes {
		if n != except && !exists(d.file(n.Host, Config)) {
			return fmt.Errorf("%s is missing: copy that folder back from its node; if that is lost too, run %s",
				d.file(n.Host, Config), d.Command("add "+n.Host+" --replace "+n.Host))
		}
	}
	return nil
}

func (d *Dir) writeNode(n Node, cas authorities, config string, files map[string][]byte) error {
	if err := os.MkdirAll(d.file(n.Host), 0o700); err != nil {
		return err
	}
	files[Config] = []byte(placeConfig(config, n))
	files[NodeProfile] = []byte(d.profileSettings("the tools on this node") + nodeLogin)
	for name, data := range files {
		if err := atomicfile.WriteFile(d.file(n.Host, name), data, 0o600); err != nil {
			return err
		}
	}
	_, err := d.issueNode(n, cas)
	return err
}

// saveMembers writes the list of nodes into all files that have it.
func (d *Dir) saveMembers(state string) error {
	var members []string
	var profiles []string
	names, _ := fs.Glob(os.DirFS(d.Path), "*"+profileSuffix) // the pattern is valid
	for _, name := range names {
		profiles = append(profiles, d.file(name))
	}
	for _, n := range d.Nodes {
		members = append(members, n.Member()+"="+d.etcdURL(n, peerPort))
		profiles = append(profiles, d.file(n.Host, NodeProfile))
	}
	for _, n := range d.Nodes {
		err := editFile(d.file(n.Host, Config), Setting{Name: "etcd-initial-cluster", Value: strings.Join(members, ",")},
			Setting{Name: "etcd-initial-cluster-state", Value: state})
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // lost folders are replaced one at a time
			return err
		}
	}
	endpoints := Setting{Name: "etcd-endpoints", Value: d.endpoints()}
	for _, name := range profiles {
		err := editFile(name, endpoints)
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // a profile may have been moved to its user
			return err
		}
	}
	return d.saveState()
}

func (d *Dir) saveState() error {
	data, err := json.MarshalIndent(d, "", "  ")
	if err != nil {
		return err
	}
	return atomicfile.WriteFile(d.file(stateFile), append(data, '\n'), 0o644)
}

func (d *Dir) file(names ...string) string { return filepath.Join(d.Path, filepath.Join(names...)) }

func exists(name string) bool {
	_, err := os.Lstat(name)
	return !errors.Is(err, fs.ErrNotExist)
}
