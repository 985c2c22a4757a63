//go:build integration

package api_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry"
)

func tableOf(t testing.TB, acls ...access.ACL) *access.Table {
	var root registry.Root
	table := access.NewTable(root)
	for _, a := range acls {
		value, err := registry.Encode(struct {
			Version int `json:"version"`
			access.ACL
		}{1, a})
		if err != nil {
			t.Fatal(err)
		}
		table.Apply(registry.Event{KV: registry.KV{Key: a.Path(root), Value: value}})
	}
	return table
}

func serveWithACLs(t testing.TB, acls *access.Authorizer) (*wire.Server, reqtest.Target) {
	srv, c := serveEverything(t, func(o *api.Options) { o.Access = acls })
	return srv, reqtest.Target{Topic: "orders", Group: "g", ID: c.topic("orders").ID}
}

func do(t testing.TB, srv *wire.Server, req kmsg.Request) kmsg.Response {
	resp, err := srv.Do(t.Context(), anyreq.Frame(req, "test", 1), "127.0.0.1:1")
	if err != nil {
		t.Fatal(err)
	}
	return resp
}

func TestLogModeServesAndReportsWhatIsNeeded(t *testing.T) {
	reported := map[access.ACL]bool{}
	acls := &access.Authorizer{OnRefusal: func(_ access.Client, op access.Operation, r access.Resource, _ access.Decision) {
		reported[allow(op, r)] = true
	}}
	srv, existing := serveWithACLs(t, acls)
	for _, d := range reqtest.All() {
		at, needs, want := existing, d.Needs, map[access.ACL]bool{}
		switch {
		case d.Behind || d.Tag == private.TagObserved: // this server has neither
			continue
		case d.Creates:
			at.Topic = "new"
		case d.Omits && d.Tag == 0: // a list names nothing
			needs = needs[:len(needs)-1]
		}
		for _, need := range needs {
			want[need.ACL(at)] = true
		}
		for version := d.From; version <= d.Key.Request().MaxVersion() && d.Has(version); version++ {
			acls.Table = tableOf(t)
			resp := do(t, srv, d.Request(version, at))
			if !maps.Equal(reported, want) || slices.ContainsFunc(needs, func(n reqtest.Need) bool { return refuses(d, n, at, resp) }) {
				t.Errorf("%s %d reports %v, want %v; response %+v", d, version, reported, want, resp)
			}
			clear(reported)
			acls.Table = tableOf(t, slices.Collect(maps.Keys(want))...)
			do(t, srv, d.Request(version, at))
			if len(reported) > 0 {
				t.Fatalf("%s %d with its rights reports %v", d, version, reported)
			}
		}
	}
}

func TestNobodyPlantsAUserWithoutSecurity(t *testing.T) {
	srv, at := serveWithACLs(t, nil)
	for _, key := range []kmsg.Key{kmsg.DescribeACLs, kmsg.CreateACLs, kmsg.DeleteACLs, kmsg.DescribeUserSCRAMCredentials, kmsg.AlterUserSCRAMCredentials} {
		wantCodes(t, key.Name(), do(t, srv, reqtest.Usual(key, 0, at)), 54)
	}
}

// hotPaths returns a function for each frequent request, with 10,000 ACLs or with --acls off.
func hotPaths(t testing.TB, enforce bool) map[kmsg.Key]func() {
	var acls *access.Authorizer
	if enforce {
		all := []access.ACL{allow(access.All, access.Topic("orders")), allow(access.Read, access.Group("g"))}
		for i := len(all); i < 10_000; i++ {
			all = append(all, access.ACL{Principal: access.Anonymous, Host: "*", Operation: access.Read, Prefixed: i%3 == 0,
				Resource: access.Resource{Type: access.TypeTopic + access.ResourceType(i%2), Name: fmt.Sprint(i)}})
		}
		acls = &access.Authorizer{Table: tableOf(t, all...), Enforce: true}
	}
	paths := map[kmsg.Key]func(){}
	for _, key := range []kmsg.Key{kmsg.Produce, kmsg.Fetch, kmsg.OffsetCommit, kmsg.Heartbeat} {
		srv, at := serveWithACLs(t, acls)
		req := reqtest.Usual(key, key.Request().MaxVersion(), at)
		if produce, ok := req.(*kmsg.ProduceRequest); ok {
			produce.Acks = 0 // it waits for no disk, and a refusal ends the request with an error
		}
		paths[key] = func() {
			if resp := do(t, srv, req); resp != nil && reqtest.Codes(resp) != nil {
				t.Fatal(key.Name(), reqtest.Codes(resp))
			}
		}
	}
	return paths
}

func TestRightsAllocateNothing(t *testing.T) {
	if race.Enabled {
		t.Skip("the race detector allocates")
	}
	off := hotPaths(t, false)
	for key, enforced := range hotPaths(t, true) {
		if with, without := testing.AllocsPerRun(2000, enforced), testing.AllocsPerRun(2000, off[key]); with > without {
			t.Errorf("%s: %v allocations with ACLs, %v without", key.Name(), with, without)
		}
	}
}

func BenchmarkRights(b *testing.B) {
	for _, enforce := range []bool{false, true} {
		for key, request := range hotPaths(b, enforce) {
			b.Run(fmt.Sprintf("%s/enforce=%t", key.Name(), enforce), func(b *testing.B) {
				for b.Loop() {
					request()
				}
			})
		}
	}
}

func TestChangesOfUsersAndACLs(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, false)
	for name, stays := range map[string]bool{"admin": true, "alice": false} {
		set := reqtest.Usual(kmsg.AlterUserSCRAMCredentials, 0, g.at).(*kmsg.AlterUserSCRAMCredentialsRequest)
		set.Upsertions[0].Name = name
		wantCodes(t, "a new password", g.admin.Ask(set))
		set.Upsertions[0].SaltedPassword = nil
		wantCodes(t, "an empty password", g.admin.Ask(set), 93)
		drop := &kmsg.AlterUserSCRAMCredentialsRequest{Deletions: []kmsg.AlterUserSCRAMCredentialsRequestDeletion{{Name: name, Mechanism: 1}}}
		wantCodes(t, "its deletion", g.admin.Ask(drop))
		wantCodes(t, "the same again", g.admin.Ask(drop), 91)
		table, err := access.Load(t.Context(), g.Registry(), g.Config.Root)
		if err != nil {
			t.Fatal(err)
		}
		if u, exists := table.User(name); exists != stays || u.Super != stays {
			t.Errorf("without a password, %s is %+v", name, u)
		}
	}

	var acls []access.ACL
	for i := range 1001 {
		acls = append(acls, allow(access.Write, access.Topic(fmt.Sprint(i))))
	}
	g.admin.SetACLs(acls...)
	none := reqtest.AnyACL()
	none.Operation = kmsg.ACLOperationRead
	for n, filter := range map[int]kmsg.DeleteACLsRequestFilter{200: reqtest.AnyACL(), 100_000: none} {
		req := &kmsg.DeleteACLsRequest{Version: 3, Filters: slices.Repeat([]kmsg.DeleteACLsRequestFilter{filter}, n)}
		if codes := reqtest.Codes(g.admin.Ask(req)); len(codes) != n || codes[0] != 42 {
			t.Errorf("%d of %d filters are refused", len(codes), n)
		}
	}
	wantCodes(t, "a producer id with Write on a topic", g.user.Ask(reqtest.Usual(kmsg.InitProducerID, 0, g.at)))
}

func TestAReplacedPasswordStopsWorking(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, false)
	load := func() *access.Table {
		table, err := access.Load(t.Context(), g.Registry(), g.Config.Root)
		if err != nil {
			t.Fatal(err)
		}
		return table
	}
	// The salt and the iterations are like those of muster users.
	set := func(mechanism int8, size int) kmsg.Request {
		return &kmsg.AlterUserSCRAMCredentialsRequest{Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
			{Name: "billing", Mechanism: mechanism, Iterations: access.MinIterations, Salt: make([]byte, 24), SaltedPassword: make([]byte, size)}}}
	}
	drop := &kmsg.AlterUserSCRAMCredentialsRequest{Deletions: []kmsg.AlterUserSCRAMCredentialsRequestDeletion{{Name: "billing", Mechanism: 2}}}
	for i, c := range []struct {
		requests []kmsg.Request
		want     []access.Mechanism
	}{
		{[]kmsg.Request{set(2, 64)}, []access.Mechanism{access.ScramSHA512}},
		{[]kmsg.Request{set(1, 32)}, []access.Mechanism{access.ScramSHA256}},
		{[]kmsg.Request{set(1, 32), set(2, 64)}, []access.Mechanism{access.ScramSHA256, access.ScramSHA512}},
		{[]kmsg.Request{set(1, 32), set(2, 64), drop}, []access.Mechanism{access.ScramSHA256}},
		{[]kmsg.Request{drop}, nil},
	} {
		editor := access.Editor{Store: g.Registry(), Table: load()}
		if err := editor.ChangeUser(t.Context(), "billing", func(u *access.User, _ bool) (bool, error) { return true, u.SetPassword("old") }); err != nil {
			t.Fatal(err)
		}
		for _, req := range c.requests {
			wantCodes(t, "a change", g.admin.Ask(req))
		}
		u, _ := load().User("billing")
		if got := slices.Sorted(maps.Keys(u.Credentials)); !slices.Equal(got, c.want) {
			t.Errorf("case %d leaves credentials for %v, want %v", i, got, c.want)
		}
	}
}

func TestPasswordsAreGuardedInEveryMode(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, false)
	for i, mode := range []string{access.ModeLog, access.ModeOff} {
		if _, err := access.LowerMode(t.Context(), g.Registry(), ""); err != nil {
			t.Fatal(err)
		}
		cfg := g.Peer(t, int32(2+i))
		cfg.ACLs, cfg.Listeners = mode, []string{"SASL=SASL_PLAINTEXT://127.0.0.1:0"}
		other := &guarded{Daemon: upstreamtest.Start(t, cfg)}
		other.connect(t)
		set := reqtest.Usual(kmsg.AlterUserSCRAMCredentials, 0, g.at).(*kmsg.AlterUserSCRAMCredentialsRequest)
		wantCodes(t, mode+": an ordinary user's", other.user.Ask(set), 31)
		set.Upsertions[0].Name = "admin"
		wantCodes(t, mode+": a super user's", other.user.Ask(set), 31)
		wantCodes(t, mode+": its own", other.admin.Ask(set))
		drop := &kmsg.AlterUserSCRAMCredentialsRequest{Deletions: []kmsg.AlterUserSCRAMCredentialsRequestDeletion{{Name: "admin", Mechanism: 1}}}
		wantCodes(t, mode+": its deletion", other.user.Ask(drop), 31)
	}
}

func TestLastPasswordLeavesNoGrantWithoutItsUser(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, false)
	editor := access.Editor{Store: g.Registry(), Table: access.NewTable(g.Config.Root)}
	for name, deny := range map[string]bool{"granted": false, "denied": true} {
		acl := access.ACL{Principal: access.UserPrefix + name, Host: "*", Operation: access.Read, Resource: access.Topic("orders"), Deny: deny}
		if err := editor.CreateACLs(t.Context(), []access.ACL{acl}); err != nil {
			t.Fatal(err)
		}
		set := reqtest.Usual(kmsg.AlterUserSCRAMCredentials, 0, g.at).(*kmsg.AlterUserSCRAMCredentialsRequest)
		set.Upsertions[0].Name = name
		drop := &kmsg.AlterUserSCRAMCredentialsRequest{Deletions: []kmsg.AlterUserSCRAMCredentialsRequestDeletion{{Name: name, Mechanism: set.Upsertions[0].Mechanism}}}
		wantCodes(t, "a password", g.admin.Ask(set))
		wantCodes(t, "its deletion", g.admin.Ask(drop))
		table, err := access.Load(t.Context(), g.Registry(), g.Config.Root)
		if err != nil {
			t.Fatal(err)
		}
		u, exists := table.User(name)
		if kept := table.ACLs(func(a access.ACL) bool { return a == acl }); exists == deny || len(u.Credentials) > 0 || len(kept) != 1 {
			t.Errorf("user %s exists: %t, with %d credentials and %d ACLs", name, exists, len(u.Credentials), len(kept))
		}
	}
}
