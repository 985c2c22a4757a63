package login

import (
	"fmt"
	"strings"

	"github.com/muster-io/muster/internal/oldzk"
)

// ZooKeeper has the flags that say how to log in to the old ZooKeeper; see
// broker.ZooKeeperCredentials. The zero value means plain TCP without a user.
type ZooKeeper struct {
	TLS       bool
	CACert    string
	Cert, Key string
	TLSVerify string
	AuthFile  string
}

// Login checks the flags and their files.
func (z ZooKeeper) Login() (l oldzk.Login, err error) {
	var all problems
	if s := z.tlsSettings(); s.flags.given() {
		l.TLS, err = s.open(func() (tlsSettings, error) { return s, nil })
		all.add(err)
	}
	if z.AuthFile != "" {
		first, err := z.readDigest()
		digest := lastGood(first, z.readDigest)
		l.Digest = func() (string, error) { return digest(), nil }
		all.add(err)
	}
	return l, all.err()
}

func (z ZooKeeper) readDigest() (string, error) {
	line, err := readSecret(setting{"--zookeeper-auth-file", z.AuthFile})
	if err != nil {
		return "", err
	}
	digest := line.value
	if rest, ok := strings.CutPrefix(digest, "digest:"); ok && strings.Contains(rest, ":") { // as Hadoop's files have it
		digest = rest
	}
	if user, password, _ := strings.Cut(digest, ":"); user == "" || password == "" || strings.ContainsAny(digest, "\r\n") {
		return "", fmt.Errorf("%s: %s must have one line, USER:PASSWORD", line.name, z.AuthFile)
	}
	return digest, nil
}
