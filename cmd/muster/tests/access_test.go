package tests

import (
	"crypto/rand"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/registry"
)

// accessRoot is a root of its own in the live etcd.
type accessRoot struct {
	t     *testing.T
	store registry.Store
	root  registry.Root
	stdin string
}

func newAccessRoot(t *testing.T) *accessRoot {
	return &accessRoot{t: t, store: live.store, root: registry.Root("/access-" + rand.Text())}
}

// expect runs a command, in which "·" stands for a space within a word, and returns its stdout.
// stdout or stderr must have each part, or must not if it begins with "!".
func (r *accessRoot) expect(want int, command string, parts ...string) string {
	r.t.Helper()
	args := strings.Fields(command)
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "·", " ")
	}
	status, stdout, stderr := ask(r.t, r.stdin, append(args, "--registry-root", string(r.root))...)
	if status != want {
		r.t.Errorf("%s: status %d, want %d\n%s%s", command, status, want, stdout, stderr)
	}
	for _, part := range parts {
		if text, absent := strings.CutPrefix(part, "!"); strings.Contains(stdout+stderr, text) == absent {
			r.t.Errorf("%s: want %q in\n%s%s", command, part, stdout, stderr)
		}
	}
	return stdout
}

func (r *accessRoot) put(path, value string) { plant(r.t, r.store, r.root.Key(path), value, 0) }

func (r *accessRoot) table() *access.Table {
	r.t.Helper()
	table, err := access.Load(r.t.Context(), r.store, r.root)
	if err != nil {
		r.t.Fatal(err)
	}
	return table
}

func TestAccessWrongUse(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	const grant = "acls create --user a --operation read "
	for command, says := range map[string]string{
		"users create":                                       "the user's name",
		"users create *":                                     "reserved",
		"users create User:":                                 "empty user name",
		"users create user:a":                                "want NAME or User:NAME",
		"users create a·":                                    "white space",
		"users create a --network db.example":                "want an IP address",
		"users create a --network=":                          "want an IP address",
		"users alter a":                                      "nothing to change",
		"users alter a --super --no-super":                   "not both",
		grant:                                                "one of --topic",
		grant + "--topic a b":                                `unexpected argument "b"`,
		grant + "--topic a,b":                                "repeat --topic",
		grant + "--topic orders*":                            "--prefix",
		grant + "--topic * --prefix":                         "only without --prefix",
		grant + "--topic t --host=":                          "want an IP address",
		grant + "--topic t --operation consume":              `unknown operation "consume"`,
		grant + "--group g --operation write":                "write is not an operation on a group: want one of read, delete",
		grant + "--cluster":                                  "read is not an operation on a cluster",
		grant + "--cluster --prefix":                         "--prefix does not apply",
		grant + "-t t --user /O=shop/CN=carol":               "RFC2253",
		grant + "-t t --user CN=carol,·O=shop":               "RFC2253",
		grant + "-t t --user O·=·shop,·CN·=·carol":           "RFC2253",
		grant + "-t t --user emailAddress=c@shop,CN=c":       "OID=#HEX",
		"acls delete":                                        "want --user, --operation",
		"acls delete --user a":                               "with --all",
		"acls delete --all":                                  "all users on all resources",
		"acls delete --all --deny":                           "all users on all resources",
		"acls delete --all --topic t --user=":                "--user is empty",
		"acls delete --id 1 --user a":                        "either --id",
		"acls check --operation read -t t":                   "want one --user",
		"acls check --user a --operation all -t t":           "want one of read",
		"acls check --user a --operation read,write -t t":    "want one --operation",
		"acls check --host 10.0.0.0/8 --operation read -t t": "address of one client",
	} {
		r.expect(2, command, says)
	}
	if users, acls := r.table().Len(); users+acls > 0 {
		t.Errorf("%d users and %d ACLs were stored", users, acls)
	}
}

func (r *accessRoot) start(cfg broker.Config) *broker.Daemon {
	r.t.Helper()
	cfg.DataDir, cfg.Listen, cfg.SessionTimeout = r.t.TempDir(), "127.0.0.1:0", registry.MaxTTL
	cfg.Root, cfg.Etcd.Endpoints = r.root, live.daemon.EtcdEndpoints()
	return daemontest.Start(r.t, cfg)
}
