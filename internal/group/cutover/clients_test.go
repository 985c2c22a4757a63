package cutover

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

type clientRig struct {
	*testing.T
	st *memory.Store
}

// see stores clients, as seen now unless they have a time.
func (r clientRig) see(clients ...Client) {
	r.Helper()
	for i := range clients {
		if clients[i].LastSeen.IsZero() {
			clients[i].LastSeen = time.Now().UTC()
		}
	}
	ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
	defer cancel()
	if err := StoreClients(ctx, r.st, "", clients, RewriteAfter); err != nil {
		r.Fatal(err)
	}
}

func (r clientRig) stored() []Client {
	r.Helper()
	list, err := ReadClients(r.Context(), r.st, "")
	if err != nil {
		r.Fatal(err)
	}
	return list
}

func (r clientRig) record(name string) Client {
	r.Helper()
	list := r.stored()
	i := slices.IndexFunc(list, func(c Client) bool { return c.Name == name })
	if i < 0 {
		r.Fatalf("client %.80q has no record", name)
	}
	return list[i]
}

func (r clientRig) change(name string, edit func(*Client)) {
	r.Helper()
	c := r.record(name)
	edit(&c)
	if err := SetAccepted(r.Context(), r.st, []Client{c}); err != nil {
		r.Fatal(err)
	}
}

func withClients(t *testing.T, play func(clientRig)) {
	bubble.Test(t, func(t *testing.T) { play(clientRig{t, memory.New()}) })
}

func dropOf(topic string) Client {
	now := time.Now().UTC()
	return Client{Name: "a@h", LastSeen: now, Wrote: true, Drops: []Drop{{Topic: topic, Cause: "MESSAGE_TOO_LARGE", First: now, Last: now}}}
}

func TestBusyClientIsWrittenOnceAnHourAndCountsForEightDays(t *testing.T) {
	for name, busy := range map[string]func() Client{
		"a member": func() Client {
			return Client{Name: "a@h", Read: true, Groups: []string{"g", "\xff"}, LastInGroup: time.Now().UTC()}
		},
		"a dropper": func() Client { return dropOf("orders") },
	} {
		withClients(t, func(r clientRig) {
			before := r.st.Revision()
			for range 180 {
				time.Sleep(time.Minute)
				r.see(busy())
			}
			if writes := r.st.Revision() - before; writes != 3 {
				r.Errorf("%s: %d writes in three hours", name, writes)
			}
			const days = 8 * 24 * time.Hour
			if c := r.stored()[0]; !c.Counts(time.Now().Add(days)) || c.Counts(time.Now().Add(days+time.Hour)) {
				r.Errorf("%s does not count for eight days: %+v", name, c)
			}
		})
	}
}

func TestNewRoleIsWrittenAtOnceAndAddsToThoseOfOtherDaemons(t *testing.T) {
	withClients(t, func(r clientRig) {
		for _, c := range []Client{{Read: true}, {Groups: []string{"g"}}, {Old: true}, {Groups: []string{"f"}}, {Wrote: true}, dropOf("orders")} {
			before := r.st.Revision()
			c.Name = "a@h"
			r.see(c)
			if r.st.Revision() != before+1 {
				r.Errorf("%+v leads to %d writes", c, r.st.Revision()-before)
			}
		}
		if c := r.record("a@h"); !c.Read || !c.Old || !c.Wrote || fmt.Sprint(c.Groups) != "[f g]" || len(c.Drops) != 1 {
			r.Errorf("got %+v", c)
		}
	})
}

func TestDaemonsThatWriteTogetherLoseNoRole(t *testing.T) {
	withClients(t, func(r clientRig) {
		raced := false
		r.st.SetHooks(memory.Hooks{Before: func(_ context.Context, call string) error {
			if strings.EqualFold(call, "txn") && !raced {
				raced = true
				r.see(Client{Name: "a@h", Wrote: true})
			}
			return nil
		}})
		r.see(Client{Name: "a@h", Read: true})
		if c := r.record("a@h"); !raced || !c.Read || !c.Wrote {
			r.Errorf("got %+v; the other daemon has written: %v", c, raced)
		}
	})
}

func TestReadersDisplaceNoProducerAndTheOverflowIsCounted(t *testing.T) {
	withClients(t, func(r clientRig) {
		many := func(n int, c Client) (list []Client) {
			for i := range n {
				list = append(list, c)
				list[i].Name = fmt.Sprint(c.Name, i, "@h")
			}
			return list
		}
		r.see(many(MaxClients+50, Client{Name: "reader", Read: true})...)
		r.see(Client{Name: "late@h", Wrote: true})
		if further := r.record(FurtherClients); further.Count != 50 || further.Wrote || !r.record("late@h").Wrote {
			r.Errorf("got %+v", further)
		}
		r.see(many(MaxClients+70, Client{Name: "producer", Wrote: true})...)
		if further := r.record(FurtherClients); further.Count < 70 || !further.Wrote || len(r.stored()) != 2*MaxClients {
			r.Errorf("got %+v among %d records", further, len(r.stored()))
		}
		time.Sleep(9 * 24 * time.Hour)
		r.see(Client{Name: "late@h", Read: true})
		if list := r.stored(); len(list) != 1 || list[0].Wrote || !list[0].Counts(time.Now()) {
			r.Errorf("after nine days, the registry has %d clients", len(list))
		}
	})
}

func TestRecordIsBounded(t *testing.T) {
	withClients(t, func(r clientRig) {
		for i := range 100 {
			time.Sleep(time.Hour)
			c := dropOf(fmt.Sprint("topic-", i))
			c.Groups = []string{fmt.Sprint(i, strings.Repeat("g", 1000))}
			r.see(c)
		}
		if c := r.record("a@h"); len(c.Groups) != 4 || !c.MoreGroups || len(c.Drops) != maxDrops || c.Drops[0].Topic != "topic-99" {
			r.Errorf("the record has %d groups, and the drops %v", len(c.Groups), c.Drops)
		}
	})
}

func TestDropsLastUntilTheyAreAcceptedOrEightDaysHavePassed(t *testing.T) {
	withClients(t, func(r clientRig) {
		open := func() (topics []string) {
			for _, d := range r.record("a@h").OpenDrops(time.Now()) {
				topics = append(topics, d.Topic)
			}
			return topics
		}
		first := dropOf("orders")
		r.see(first)
		r.change("a@h", func(c *Client) { c.DropsAccepted, c.AcceptedUntil = &Acceptance{}, c.LastSeen })
		time.Sleep(2 * time.Hour)
		first.LastSeen = time.Now().UTC() // the daemon still knows the drop, and the client writes with success
		r.see(first)
		if got := open(); len(got) > 0 {
			r.Errorf("after the acceptance: %q", got)
		}
		time.Sleep(time.Second)
		r.see(dropOf("clicks"))
		r.see(first)
		for range 8 {
			time.Sleep(24 * time.Hour)
			r.see(Client{Name: "a@h", Wrote: true})
		}
		if got := open(); !slices.Equal(got, []string{"clicks"}) {
			r.Errorf("eight days after another drop: %q", got)
		}
		time.Sleep(time.Hour)
		if got := open(); len(got) > 0 {
			r.Errorf("an hour later: %q", got)
		}
	})
}

func TestRecordsOfUnknownRoleMayBeProducers(t *testing.T) {
	withClients(t, func(r clientRig) {
		const released = "/cluster/cutover/clients/a@h"
		value := fmt.Appendf(nil, `{"version":1,"last_seen":%q}`, time.Now().UTC().Format(time.RFC3339))
		if err := WriteAll(r.Context(), r.st, []registry.Op{registry.Put(released, value, 0), registry.Put("/cluster/clients/b@h", []byte("{"), 0)}); err != nil {
			r.Fatal(err)
		}
		time.Sleep(2 * time.Hour)
		r.see(Client{Name: "a@h", Read: true})
		var got []string
		for _, c := range r.stored() {
			got = append(got, fmt.Sprint(c.Name, " ", c.MayHaveWritten))
		}
		if want := []string{"a@h false", "b@h true", "a@h true"}; !slices.Equal(got, want) {
			r.Errorf("got %q, want %q", got, want)
		}
		if kv, _, _ := registry.GetKey(r.Context(), r.st, released); string(kv.Value) != string(value) {
			r.Errorf("the record of Muster 0.10 has become %s", kv.Value)
		}
		time.Sleep(8 * 24 * time.Hour)
		r.see(Client{Name: "a@h", Read: true})
		if kv, _, _ := registry.GetKey(r.Context(), r.st, released); kv != nil {
			r.Error("the record of Muster 0.10 does not expire")
		}
	})
}

func TestAnyClientIDHasAPlainName(t *testing.T) {
	withClients(t, func(r clientRig) {
		for _, id := range []string{"", "a/b c,d", "%2F", "\x00\xff\n\x1b[2J", "..", strings.Repeat("é", 20_000)} {
			name := ClientName(id, "fe80::1%eth0")
			r.see(Client{Name: name})
			r.record(name)
			if len(name) > 1000 || strings.ContainsFunc(name, func(c rune) bool { return c <= ' ' || c > '~' }) {
				r.Errorf("id %.40q has the name %.80q", id, name)
			}
		}
	})
}
