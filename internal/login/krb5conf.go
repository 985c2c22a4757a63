package login

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jcmturner/gokrb5/v8/config"
)

// maxKrb5Files bounds the files that krb5.conf includes, and so ends a loop.
const maxKrb5Files = 200

type krb5Conf struct {
	*config.Config
	capaths map[[2]string][]string // the realms between a user's and a server's
}

// realmOf returns "" if no entry has the host. As in Java, a domain needs no leading dot.
func (c krb5Conf) realmOf(host string) (realm string) {
	for name := host; name != "" && realm == ""; {
		_, domain, _ := strings.Cut(name, ".")
		realm = cmp.Or(c.DomainRealm[name], c.DomainRealm["."+domain])
		name = domain
	}
	return realm
}

// trustPath returns the realms after from, up to to. Without capaths it goes up and down their names.
func (c krb5Conf) trustPath(from, to string) (path []string) {
	if between := c.capaths[[2]string{from, to}]; between != nil {
		return append(slices.DeleteFunc(slices.Clone(between), func(realm string) bool { return realm == "." }), to)
	}
	for from != "" && !strings.HasSuffix("."+to, "."+from) {
		if _, from, _ = strings.Cut(from, "."); from != "" {
			path = append(path, from)
		}
	}
	for top := len(path); to != from; _, to, _ = strings.Cut(to, ".") {
		path = slices.Insert(path, top, to)
	}
	return path
}

// krb5Reader takes from krb5.conf what it needs to find a KDC. The library's own parser skips
// includes, which Red Hat's file begins with, and panics at nested braces.
type krb5Reader struct {
	config krb5Conf
	seen   map[string]bool // keys of libdefaults; the first value counts
	files  int
}

// readKrb5Conf reads the files that KRB5_CONFIG lists, or /etc/krb5.conf.
func readKrb5Conf() (krb5Conf, error) {
	r := krb5Reader{config: krb5Conf{config.New(), map[[2]string][]string{}}, seen: map[string]bool{}}
	r.config.LibDefaults.DNSLookupKDC = true // as in MIT's library and in Java
	var missing error
	for _, name := range filepath.SplitList(cmp.Or(os.Getenv("KRB5_CONFIG"), "/etc/krb5.conf")) {
		if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
			missing = err
		} else if err := r.readFile(name); err != nil {
			return r.config, fmt.Errorf("read the settings of Kerberos: %w", err)
		}
	}
	if r.files == 0 {
		return r.config, fmt.Errorf("read the settings of Kerberos: %w; KRB5_CONFIG names another file", missing)
	}
	return r.config, nil
}

var (
	krb5Include      = regexp.MustCompile(`^include(dir)?\s+([^=\s].*)$`)
	krb5IncludedName = regexp.MustCompile(`^([\w-]+|[^.].*\.conf)$`)
)

func (r *krb5Reader) readFile(name string) error {
	if r.files++; r.files > maxKrb5Files {
		return fmt.Errorf("%s: more than %d files are included", name, maxKrb5Files)
	}
	text, err := readText(name)
	if err != nil {
		return err
	}
	var path []string // the section, and the keys of the open braces
	previous := ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		key, value, _ := strings.Cut(line, "=")
		key, value = strings.TrimSpace(key), strings.TrimSpace(value)
		switch include := krb5Include.FindStringSubmatch(line); {
		case line == "" || line[0] == '#' || line[0] == ';':
			continue
		case include != nil:
			if err := r.include(include[2], include[1] != ""); err != nil {
				return err
			}
		case line[0] == '[':
			section, _, _ := strings.Cut(line[1:], "]")
			path = []string{section}
		case line[0] == '}' && len(path) > 1:
			path = path[:len(path)-1]
		case line[0] == '{':
			path = append(path, previous)
		case strings.HasPrefix(value, "{"):
			path = append(path, key)
		case len(path) == 2 && path[0] == "capaths":
			ends := [2]string{path[1], key}
			r.config.capaths[ends] = append(r.config.capaths[ends], strings.Fields(value)...)
		case value != "":
			r.set(path, key, strings.Trim(strings.Fields(value)[0], `"*`))
		}
		previous = key
	}
	return nil
}

func (r *krb5Reader) include(name string, isDir bool) error {
	if !isDir {
		return r.readFile(name)
	}
	files, err := os.ReadDir(name)
	for _, f := range files {
		if err == nil && !f.IsDir() && krb5IncludedName.MatchString(f.Name()) {
			err = r.readFile(filepath.Join(name, f.Name()))
		}
	}
	return err
}

func (r *krb5Reader) set(path []string, key, value string) {
	c := r.config
	switch {
	case len(path) == 2 && path[0] == "realms" && key == "kdc":
		if _, _, err := net.SplitHostPort(value); err != nil {
			value = net.JoinHostPort(strings.Trim(value, "[]"), "88")
		}
		at := slices.IndexFunc(c.Realms, func(realm config.Realm) bool { return realm.Realm == path[1] })
		if at < 0 {
			at = len(c.Realms)
			c.Realms = append(c.Realms, config.Realm{Realm: path[1]})
		}
		c.Realms[at].KDC = append(c.Realms[at].KDC, value)
	case slices.Equal(path, []string{"domain_realm"}):
		domain := strings.ToLower(key)
		c.DomainRealm[domain] = cmp.Or(c.DomainRealm[domain], value)
	case slices.Equal(path, []string{"libdefaults"}) && !r.seen[key]:
		r.seen[key] = true
		switch key {
		case "default_realm":
			c.LibDefaults.DefaultRealm = value
		case "dns_lookup_kdc":
			c.LibDefaults.DNSLookupKDC = slices.Contains([]string{"true", "t", "yes", "y", "on", "1"}, strings.ToLower(value))
		case "udp_preference_limit":
			limit, _ := strconv.Atoi(value)
			c.LibDefaults.UDPPreferenceLimit = max(limit, 1) // 1 means only TCP
		}
	}
}
