package access

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// followed returns an Editor whose Table follows its store.
func followed(t testing.TB) *Editor {
	st, table := memory.New(), NewTable("")
	view, err := registry.OpenView(t.Context(), st, []string{Prefix("")}, registry.ViewOptions{},
		func(_ registry.Snapshot, events []registry.Event) { table.Apply(events...) })
	must(t, err)
	t.Cleanup(view.Close)
	return &Editor{Store: st, Table: table, CatchUp: view.CatchUp}
}

func (e *Editor) store(t testing.TB, user User) error {
	return e.ChangeUser(t.Context(), user.Name, func(u *User, _ bool) (bool, error) { *u = user; return true, nil })
}

func eventOf(a ACL, deleted bool) registry.Event {
	value, _ := registry.Encode(aclRecord{recordVersion, a})
	return registry.Event{KV: registry.KV{Key: a.Path(""), Value: value}, Deleted: deleted}
}

func pick[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

// naive applies the manual's rules to one ACL after the other.
func naive(acls map[ACL]bool, c Client, op Operation, r Resource) (allowed bool) {
	for a := range acls {
		host := a.Host == "*" || a.Host == c.Address.String() || a.Host == "10.0.0.0/8" && c.Address.Is4()
		if !host || a.Principal != c.Principal && a.Principal != "User:*" || a.Type != r.Type || !a.Covers(r.Name) {
			continue
		}
		named := a.Operation == op || a.Operation == All
		if a.Deny && named {
			return false
		}
		implied := op == Describe && slices.Contains([]Operation{Read, Write, Delete, Alter}, a.Operation) || op == DescribeConfigs && a.Operation == AlterConfigs
		allowed = allowed || !a.Deny && (named || implied)
	}
	return allowed
}

func TestTableAgreesWithANaiveModel(t *testing.T) {
	used, names := []string{"a", "abc", "abd", "abcde", "b", "*", "*b"}, []string{"", "ab", "abcd", "z"}
	for _, name := range used {
		names = append(names, name, name+"z")
	}
	for seed := range soak.Rounds[uint64](25, 400) {
		r, table, acls := rand.New(rand.NewPCG(seed, 0)), NewTable(""), map[ACL]bool{}
		var made []ACL
		for range 100 {
			a := ACL{pick(r, "User:a", "User:b", "User:*"), pick(r, "*", "10.0.0.1", "10.0.0.0/8", "fd00::1"), All + Operation(r.IntN(11)),
				r.IntN(4) == 0, Resource{pick(r, TypeTopic, TypeGroup), pick(r, used...)}, r.IntN(2) == 0}
			made, acls[a] = append(made, a), true
			table.Apply(eventOf(a, false))
			if gone := pick(r, made...); r.IntN(3) == 0 {
				delete(acls, gone)
				table.Apply(eventOf(gone, true))
			}
			c := Client{Principal: pick(r, "User:a", "User:c"), Address: netip.MustParseAddr(pick(r, "10.0.0.1", "10.0.0.2", "fd00::1"))}
			op, some := Read+Operation(r.IntN(10)), false
			for _, name := range names {
				want := naive(acls, c, op, Topic(name))
				some = some || want
				if got := table.Decide(c, op, Topic(name)); got.Allowed != want {
					t.Fatalf("seed %d: %v %s %s: %+v", seed, c, op, name, got)
				}
				for range 2 {
					if got := table.decideRepeated(c, op, Topic(name)); got != table.Decide(c, op, Topic(name)) {
						t.Fatalf("seed %d: %v %s %s, repeated: %+v", seed, c, op, name, got)
					}
				}
			}
			if got := table.DecideAny(c, op, TypeTopic); got.Allowed != some {
				t.Fatalf("seed %d: %v %s on any topic: %+v", seed, c, op, got)
			}
		}
		for a := range acls {
			table.Apply(eventOf(a, true))
		}
		if len(table.rules)+len(table.acls) > 0 {
			t.Fatalf("seed %d: left behind: %v", seed, table.rules)
		}
	}
}

func TestLongestNetworkNamesTheUser(t *testing.T) {
	e := followed(t)
	in := func(name, network string) User {
		return User{Name: name, Networks: []netip.Prefix{netip.MustParsePrefix(network)}}
	}
	must(t, errors.Join(e.store(t, in("wide", "10.0.0.0/8")), e.store(t, in("a/b", "10.1.0.0/16")), e.store(t, in("six", "fe80::/64")),
		e.store(t, in("moved", "10.2.0.1/32")), e.store(t, in("moved", "10.3.0.1/32"))))
	for remote, want := range map[string]string{"10.2.0.1:1": "wide", "[::ffff:10.1.0.1]:1": "a/b", "[fe80::1%eth0]:1": "six", "10.3.0.1:1": "moved",
		"127.0.0.1:1": "ANONYMOUS", "pipe": "ANONYMOUS"} {
		c := ClientAt(remote)
		var d Decision
		allocations := testing.AllocsPerRun(100, func() { d = e.Table.Decide(c, Read, Topic("t")) })
		if d.Principal != UserPrefix+want || d.Allowed || allocations > 0 {
			t.Errorf("%s: %+v with %v allocations, want a refusal of %s", remote, d, allocations, want)
		}
	}
	if err := e.store(t, in("second", "10.0.0.0/8")); err == nil || !strings.Contains(err.Error(), "User:wide") {
		t.Errorf("a network for two users: %v", err)
	}
}

func TestUnreadableACLRefusesAllButSuperUsers(t *testing.T) {
	e := followed(t)
	all := ACL{Principal: Everybody, Host: Wildcard, Operation: All, Resource: Topic(Wildcard)}
	must(t, errors.Join(e.store(t, User{Name: "root", Super: true}), e.CreateACLs(t.Context(), []ACL{all, all})))
	allowed := func(principal string) bool {
		return e.Table.Decide(Client{Principal: principal}, Read, Topic("t")).Allowed
	}
	valid, key := string(eventOf(all, false).Value), ACLsPrefix("")+"x"
	for _, value := range []string{"", "{}", strings.Replace(valid, ":1", ":2", 1), strings.Replace(valid, `"all"`, `"fly"`, 1), strings.Replace(valid, `"*"`, `"host"`, 1),
		strings.Replace(valid, `"deny"`, `"denied"`, 1)} {
		e.Table.Apply(registry.Event{KV: registry.KV{Key: key, Value: []byte(value)}})
		if allowed("User:a") || !allowed("User:root") || !allowed(ClusterPrincipal) || e.Table.Unreadable()[key] == nil {
			t.Errorf("%s does not count as unreadable", value)
		}
	}
	e.Table.Apply(registry.Event{KV: registry.KV{Key: key}, Deleted: true})
	if !allowed("User:a") {
		t.Error("refused after the ACL was deleted")
	}
}

func TestLimitsOfUsersAndACLs(t *testing.T) {
	e := followed(t)
	a := ACL{Principal: Everybody, Host: Wildcard, Operation: Read, Resource: Topic("t")}
	must(t, errors.Join(e.CreateACLs(t.Context(), []ACL{a}), e.store(t, User{Name: "first"})))
	e.Table.mu.Lock()
	for i := range MaxACLs - 1 {
		e.Table.acls[fmt.Sprint(i)], e.Table.users[fmt.Sprint(i%(MaxUsers-1))] = new(Entry), User{}
	}
	e.Table.mu.Unlock()
	must(t, errors.Join(e.CreateACLs(t.Context(), []ACL{a}), e.store(t, User{Name: "first", Super: true})))
	a.Deny = true
	for _, err := range []error{e.CreateACLs(t.Context(), []ACL{a}), e.store(t, User{Name: "second"})} {
		if !errors.Is(err, ErrLimit) {
			t.Errorf("got %v, want ErrLimit", err)
		}
	}
}
