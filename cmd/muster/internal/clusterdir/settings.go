package clusterdir

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"

	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/internal/base/settingsfile"
	"github.com/muster-io/muster/internal/base/textfile"
)

// A Setting is a line of muster.conf.
type Setting struct {
	Name, Value string
	IsFile      bool // the value names a file, of which each node gets a copy
}

// configTemplate is completed by fillPorts, placeConfig and saveMembers.
const configTemplate = `# The settings of one node, for: muster server --config muster.conf
# Each name is a flag of muster server. ${config.dir} is the folder of this file.
cluster-name=
broker-id=
data-dir=${config.dir}/data

# Kafka clients log in here with TLS and a password, and may do what muster acls has granted.
listener=apps=SASL_SSL://HOST:<listener>
tls-cert=${config.dir}/node.pem
tls-key=${config.dir}/node-key.pem
acls=enforce

# This port serves Muster's own processes, and the networks of clients that cannot log in.
listen=HOST:<listen>
advertise=HOST:<listen>
listen-allow=127.0.0.1

# Health for everybody, and the metrics and the web page for users who may describe the cluster.
http=HOST:<http>
http-tls=true
http-login=true

# The embedded etcd. muster cluster add and remove rewrite the first two lines.
etcd-initial-cluster=
etcd-initial-cluster-state=
etcd-listen-client=https://HOST:<etcd-listen-client>
etcd-listen-peer=https://HOST:<etcd-listen-peer>
etcd-cacert=${config.dir}/ca.pem
etcd-viewer-cacert=${config.dir}/viewer-ca.pem
etcd-profile-cacert=${config.dir}/profile-ca.pem
etcd-cert=${config.dir}/node.pem
etcd-key=${config.dir}/node-key.pem

`

const nodeLogin = `etcd-cacert=${config.dir}/ca.pem
etcd-cert=${config.dir}/node.pem
etcd-key=${config.dir}/node-key.pem
`

func (d *Dir) profileSettings(whose string) string {
	return fmt.Sprintf("# The profile of %s, for muster --profile. Keep it secret.\ncluster-name=%s\netcd-endpoints=%s\n", whose, d.Name, d.endpoints())
}

func (d *Dir) endpoints() string {
	var urls []string
	for _, n := range d.Nodes {
		urls = append(urls, d.etcdURL(n, clientPort))
	}
	return strings.Join(urls, ",")
}

// firstConfig returns the settings of a new cluster, and the files that belong beside them.
func (d *Dir) firstConfig(ports []Port, settings []Setting) (config string, files map[string][]byte, err error) {
	config = setLine(fillPorts(configTemplate, ports), Setting{Name: "cluster-name", Value: d.Name})
	files = map[string][]byte{}
	for _, s := range settings {
		if s.IsFile {
			if files[s.Name], err = readFile(s.Value); err != nil {
				return "", nil, fmt.Errorf("--%s: %w", s.Name, err)
			}
			s.Value = settingsfile.Here + "/" + s.Name
		}
		if s.Value, err = quote(s.Value); err != nil {
			return "", nil, fmt.Errorf("--%s: %w", s.Name, err)
		}
		config = setLine(config, s)
	}
	return config, files, nil
}

// quote returns a value in a form that the daemon reads back unchanged.
func quote(value string) (string, error) {
	switch {
	case strings.ContainsAny(value, "\r\n"):
	case !strings.ContainsAny(value, "\\#\"' \t"):
		return value, nil
	case !strings.Contains(value, "'"):
		return "'" + value + "'", nil
	case !strings.Contains(value, `"`):
		return `"` + value + `"`, nil
	}
	return "", fmt.Errorf("%.80q has a line end or both kinds of quotes, which %s cannot hold", value, Config)
}

var fileBeside = regexp.MustCompile(regexp.QuoteMeta(settingsfile.Here) + `/([\w.-]+)`)

// copyConfig returns the settings of a node, and the files beside them that all nodes share.
func (d *Dir) copyConfig(n Node) (config string, files map[string][]byte, err error) {
	if config, err = settingsfile.ReadText(d.file(n.Host, Config)); err != nil {
		return "", nil, err
	}
	files = map[string][]byte{}
	for _, m := range fileBeside.FindAllStringSubmatch(config, -1) {
		name := m[1]
		if info, err := os.Stat(d.file(n.Host, name)); err != nil || info.IsDir() || name == nodeCert || name == nodeKey {
			continue
		}
		if files[name], err = readFile(d.file(n.Host, name)); err != nil {
			return "", nil, err
		}
	}
	// Addresses that the operator has given another host, such as loopback, stay.
	for _, host := range []string{n.Host, listenHost(n.Host)} {
		config = replaceHost(config, listenLine, host, "HOST")
		config = replaceHost(config, advertiseLine, host, "HOST")
	}
	return config, files, nil
}

var (
	listenLine    = linePattern("listen|listener|http|zookeeper-listen|etcd-listen-client|etcd-listen-peer")
	advertiseLine = linePattern("advertise|listener-advertise|inner-address|etcd-advertise-client")
)

// linePattern matches the lines that set a name, in any spelling that the daemon takes.
func linePattern(name string) *regexp.Regexp {
	return regexp.MustCompile(`(?mi)^[ \t]*(?:` + strings.ReplaceAll(name, "-", "[-._]") + `)[ \t=:](?:.*\\\n)*.*`)
}

// placeConfig gives the settings the id and the addresses of a node.
func placeConfig(config string, n Node) string {
	config = replaceHost(config, listenLine, "HOST", listenHost(n.Host))
	config = replaceHost(config, advertiseLine, "HOST", n.Host)
	return setLine(config, Setting{Name: "broker-id", Value: strconv.Itoa(n.ID)})
}

func replaceHost(config string, lines *regexp.Regexp, from, to string) string {
	address := regexp.MustCompile(`([^\w.-])` + regexp.QuoteMeta(net.JoinHostPort(from, "")))
	return lines.ReplaceAllStringFunc(config, func(line string) string {
		return address.ReplaceAllString(line, "${1}"+net.JoinHostPort(to, ""))
	})
}

const wildcardHost = "0.0.0.0"

// listenHost returns where a node listens. Its own name may resolve to loopback on its machine.
func listenHost(host string) string {
	if host == "localhost" || net.ParseIP(host) != nil {
		return host
	}
	return wildcardHost
}

// setLine replaces the line of a setting, or adds one.
func setLine(text string, s Setting) string {
	line, old := s.Name+"="+s.Value, linePattern(s.Name)
	if old.MatchString(text) {
		return old.ReplaceAllLiteralString(text, line)
	}
	return strings.TrimSuffix(text, "\n") + "\n" + line + "\n"
}

func editFile(name string, settings ...Setting) error {
	text, err := settingsfile.ReadText(name)
	if err != nil {
		return err
	}
	for _, s := range settings {
		text = setLine(text, s)
	}
	return rewrite(name, []byte(text), 0o600)
}

// rewrite replaces a file, and keeps the mode that an operator has given it.
func rewrite(name string, data []byte, mode os.FileMode) error {
	if info, err := os.Stat(name); err == nil {
		mode = info.Mode().Perm()
	}
	return cmp.Or(atomicfile.WriteFile(name, data, mode), os.Chmod(name, mode))
}

func readFile(name string) ([]byte, error) { return textfile.ReadBinary(name, maxFileBytes) }

// ReadSettings returns the text of a profile or configuration file, with empty lines in place of certificates and keys.
func ReadSettings(name string) (settings string, hasLogin bool, err error) {
	text, err := settingsfile.ReadText(name)
	settings, hasLogin = settingsfile.WithoutLogin(text)
	return settings, hasLogin, err
}
