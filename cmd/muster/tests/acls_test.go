package tests

import (
	"testing"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
)

func TestACLsCreateListDelete(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	r.expect(0, "acls list", "none yet")
	r.expect(0, "acls create --user alice --operation Read,WRITE,read --topic orders",
		"created: allow User:alice read on topic orders\ncreated: allow User:alice write on topic orders\n", `no user "alice"`)
	r.expect(0, "acls create --user User:alice --operation read -t orders", "exists already", "!created")
	r.expect(0, "acls create --user alice --operation read -t orders --deny --host 10.0.0.7/32", "deny User:alice read on topic orders from 10.0.0.7\n")
	r.expect(0, "acls create --user * --operation DescribeConfigs -t ord --prefix", "User:* describe-configs on topics with prefix ord", "!no user")
	r.expect(0, `acls create --user CN=carol,O=Shop\,·Inc. --user ANONYMOUS --operation all --cluster --transactional-id *`,
		`User:CN=carol,O=Shop\, Inc. all on the cluster`, "User:ANONYMOUS all on all transactional-ids", "!no user")
	r.expect(0, "acls create --user bob --operation read -g shop*", "not a list or pattern")
	wantListed := func(flags string, want int) []accessclient.ACLFacts {
		t.Helper()
		list := parse[[]accessclient.ACLFacts](t, r.expect(0, "acls list -o json "+flags))
		if len(list) != want {
			t.Fatalf("acls list %s: want %d, got %v", flags, want, list)
		}
		return list
	}
	wantListed("--user alice -t orders", 3)
	wantListed("--user alice -t orders --match", 4)
	wantListed("--user *", 1)
	wantListed("--deny", 1)
	r.expect(0, "acls list -t orders", "--match shows 1 more ACL")

	r.expect(1, "acls delete --user alice --operation read,alter -t orders", "nothing was deleted", "alter on topic orders")
	r.expect(1, "acls delete --user * --operation describe-configs -t ord", `but there is "allow User:* describe-configs on topics with prefix ord"`)
	r.expect(1, "acls delete --all --topic *", "no ACL matches")
	r.expect(1, "acls delete --id nosuch", "no ACL has the id")
	wantListed("", 9)
	r.expect(0, "acls delete --user alice --operation read -t orders", "deleted: allow", "!deny")
	r.expect(0, "acls delete --all --user alice", "deleted: allow User:alice write", "deleted: deny")
	r.expect(0, "acls delete --id "+wantListed("--user bob", 1)[0].ID, "User:bob")
	wantListed("", 5)
}

func TestACLsCheck(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	r.expect(0, "users create root --super")
	r.expect(0, "users create old --network 10.1.0.0/16")
	r.expect(0, "acls create --user old --operation read -t ord --prefix")
	r.expect(0, "acls create --user old --operation write -t orders --host 10.1.1.0/24")
	r.expect(0, "acls create --user * --operation read -t orders --deny --host 10.1.9.0/24")
	r.expect(0, "acls create --user old --user root --operation all -t order-keys --deny", "root is a super user")

	const check = "acls check --operation "
	r.expect(0, check+"read -t order-keys --user root", "allowed:", "super user")
	r.expect(1, check+"read -t order-keys --user old", "refused:", "reason: deny User:old all on topic order-keys")
	r.expect(0, check+"describe -t orders --user old", "allowed:", "prefix ord, which implies describe", "!exception")
	r.expect(0, check+"read -t orders --user old", "allowed, except from some hosts", "exception: deny User:* read on topic orders from 10.1.9.0/24")
	r.expect(1, check+"write -t orders --user old", "refused, except from some hosts", "exception: allow User:old write")
	r.expect(0, check+"write -t orders --host ::ffff:10.1.1.5", "allowed: User:old write on topic orders from 10.1.1.5")
	r.expect(1, check+"read -t orders --host 10.1.9.1 --user old", "reason: deny User:*", "!exception")
	r.expect(1, check+"read -t orders --host 10.2.0.1", "User:ANONYMOUS", "no ACL allows it", "no daemon is running")

	r.put("/brokers/ids/1", `{"version":1,"host":"127.0.0.1","port":1,"acls":"enforce"}`)
	r.expect(1, check+"alter --cluster --user old -o json", `"reason": "no-acl"`, `"enforced": true`, "!not enforced")
	r.put("/brokers/ids/2", `{"version":1,"host":"127.0.0.1","port":1,"acls":"log"}`)
	r.put("/brokers/ids/3", `{"version":1,"host":"127.0.0.1","port":1}`)
	r.expect(1, check+"alter --cluster --user old -o json", `"enforced": false`, "log on daemon 2", "off on daemon 3")
}

func TestLowerMode(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	r.expect(0, "acls lower-mode", "nothing to lower")
	r.expect(2, "acls lower-mode log")
	r.put("/coordination/access/mode", "damaged")
	r.expect(0, "registry get /coordination/access/mode", "enforce")
	r.expect(0, "acls lower-mode -o json", `"lowered": true`)
	r.expect(0, "acls lower-mode -o json", `"lowered": false`)
}
