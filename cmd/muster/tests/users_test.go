package tests

import (
	"crypto/pbkdf2"
	"crypto/sha256"
	"reflect"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/access"
)

func (r *accessRoot) hasPassword(name, password string) bool {
	u, _ := r.table().User(name)
	stored := u.Credentials[access.ScramSHA256]
	salted, err := pbkdf2.Key(sha256.New, password, stored.Salt, int(stored.Iterations), sha256.Size)
	return err == nil && reflect.DeepEqual(stored, access.ScramSHA256.Credential(salted, stored.Salt, stored.Iterations))
}

func TestUsers(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	r.stdin = "pencil\n"
	r.expect(0, "users list", "none yet")
	r.expect(0, "users list -o json", "[]")
	r.expect(0, "users create alice --password-file - --super --network 10.1.0.0/16,·fd00::1 --network 10.1.0.0/16",
		"created super user alice, with a password and network 10.1.0.0/16,fd00::1/128\n")
	r.expect(1, "users create User:alice", "already exists")
	r.expect(1, "users create bob --network 10.1.0.0/16", "already belongs to")
	r.expect(1, "users alter bob --super", `no user "bob"`)
	r.expect(0, "users alter alice --no-super --network 10.2.0.0/16", "altered user alice, with a password and network 10.2.0.0/16\n")
	if !r.hasPassword("alice", "pencil") {
		t.Error("alter has changed the password")
	}
	before, _ := r.table().User("alice")
	r.expect(0, "users alter alice --password-file -")
	if after, _ := r.table().User("alice"); !reflect.DeepEqual(after, before) {
		t.Error("the same password has replaced the credentials, which ends their logins")
	}
	r.expect(0, "users list", "alice  no     SCRAM-SHA-256,SCRAM-SHA-512  10.2.0.0/16")
	r.expect(0, "users alter alice --no-password", "user alice, with network")
	r.expect(0, "users alter alice --no-network", "no password or network", "no client can be this user")
	r.expect(0, "users create CN=carol,O=shop --super", "super user CN=carol,O=shop", "!no client")
	r.expect(0, "users create ANONYMOUS --super", "may now do everything")
	r.expect(0, "users create e\x1b[2J", "!\x1b")
	r.expect(0, "users list", `"e\x1b[2J"`)

	r.expect(0, "acls create --user alice --user * --user bob --operation read --topic orders")
	r.expect(0, "get user alice", "User:alice", "User:*", "!User:bob")
	r.expect(0, "users delete alice --keep-acls", "deleted user alice", "kept 1 ACL", "muster acls list --user alice")
	r.expect(1, "users delete bob", `no user "bob", but the name has 1 ACL`)
	r.expect(1, "users describe alice", `no user "alice"`)
	r.expect(0, "users create alice", "already has 1 ACL")
}

func TestUsersPasswordFiles(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	file := t.TempDir() + "/password"
	r.expect(1, "users create a --password-file "+file, "--password-file", "no such file")
	r.expect(0, "users create a")
	for _, c := range []struct{ saved, password, says string }{
		{"pä", "pä", "!must send"},
		{"p 1\n\n", "p 1", "!must send"},
		{"\ufeffp2\r\n", "p2", "!must send"},
		{"\xff\xfep\x00\xe4\x00\r\x00\n\x00", "pä", "!must send"},
		{"\xfe\xff\x00p\x003", "p3", "!must send"},
		{"p4 \r\n", "p4 ", "white space"},
		{"p\u200b5", "p\u200b5", "invisible"},
		{"\r\n", "", "empty"},
		{"alice\npencil\n", "", "more than one line"},
		{"p\x006\x00", "", "save it as UTF-8"},
		{"p\xe4", "", "save it as UTF-8"},
		{strings.Repeat("pencil", 700), "", "4096 bytes"},
		{strings.Repeat("pencil", 20_000), "", "larger than"},
	} {
		r.stdin = c.saved
		write(t, file, c.saved)
		for _, from := range []string{file, "-"} {
			if c.password == "" {
				r.expect(1, "users alter a --password-file "+from, c.says, "!pencil")
				continue
			}
			r.expect(0, "users alter a --password-file "+from, c.says)
			if !r.hasPassword("a", c.password) {
				t.Errorf("%q in %s was not read as %q", c.saved, from, c.password)
			}
		}
	}
}
